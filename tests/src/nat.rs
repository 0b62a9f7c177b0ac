//! Sites behind a router with NAT. All have the range 192.168.1.0/24, and no router returns packets
//! to its own public address.

use crate::inspect::sh;
use crate::{Fabric, Need, Result, Space};

/// The requirements of a site.
pub const NEEDS: [Need; 3] = [
    Need::Program("ip"),
    Need::Program("nft"),
    Need::Program("conntrack"),
];
/// The number of the first host in each site.
pub const FIRST_HOST: u8 = 10;

/// What a router does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// The first two hosts have a public address each, as in a cloud.
    OneToOne,
    /// As [`Nat::Preserving`], and Heddle's ports lead to the first host.
    Forwarded,
    /// All hosts share an address, and keep their ports if possible.
    Preserving,
    /// Each flow gets a random port.
    Random,
}

/// A private network with switch 1, whose router is on switch 2 of the internet.
#[derive(Clone, Debug)]
pub struct Site {
    /// The private network.
    pub fabric: Fabric,
    /// A change takes effect with [`Site::renumber`].
    pub nat: Nat,
}

impl Site {
    /// A site with the public address 192.0.2.`number`. The next address is reserved too.
    pub fn new(internet: &Fabric, number: u8, nat: Nat) -> Result<Site> {
        let site = Site {
            fabric: Fabric::private()?,
            nat,
        };
        site.fabric.switch(1)?;
        internet
            .space()
            .connect(&format!("site{number}"), Some("sw2"), site.router(), "wan")?;
        site.renumber(number)?;
        Ok(site)
    }

    pub fn router(&self) -> &Space {
        self.fabric.space()
    }

    /// Gives the router another public address. It forgets all mappings, and drops what its
    /// neighbours still send to the former one.
    pub fn renumber(&self, number: u8) -> Result {
        let [first, second] = [number, number + 1].map(|host| format!("192.0.2.{host}"));
        let [a, b] = [FIRST_HOST, FIRST_HOST + 1].map(|host| format!("192.168.1.{host}"));
        let (inbound, outbound) = match self.nat {
            Nat::OneToOne => (
                format!("dnat to ip daddr map {{ {first} : {a}, {second} : {b} }}"),
                format!("snat to ip saddr map {{ {a} : {first}, {b} : {second} }}"),
            ),
            Nat::Forwarded => (
                format!("meta l4proto {{ tcp, udp }} th dport {{ 7946, 7950, 8472 }} dnat to {a}"),
                "masquerade".into(),
            ),
            Nat::Preserving => ("accept".into(), "masquerade".into()),
            Nat::Random => ("accept".into(), "masquerade fully-random".into()),
        };
        let script = format!(
            "ip -4 address flush dev wan; nft -f - <<END
            flush ruleset
            table ip nat {{
                chain former {{ type filter hook prerouting priority raw; iifname wan ip daddr != {{ {first}, {second} }} drop; }}
                chain inbound {{ type nat hook prerouting priority dstnat; iifname wan {inbound}; }}
                chain outbound {{ type nat hook postrouting priority srcnat; oifname wan {outbound}; }}
                chain input {{ type filter hook input priority filter; iifname wan drop; }}
                chain forward {{ type filter hook forward priority filter; iifname wan ct state new ct status ! dnat drop; }}
            }}\nEND
            conntrack -F"
        );
        sh(self.router(), &script)?;
        self.router()
            .configure("wan", &[&format!("{first}/24"), &format!("{second}/24")])?;
        self.router().route("0.0.0.0/0", "192.0.2.1")
    }
}
