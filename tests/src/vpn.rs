//! An imitated VPN. Each host has a tun device, and a hub routes between them. Its packets never
//! cross the fabric, so all that a capture finds there has bypassed the VPN.

use std::net::IpAddr;
use std::os::fd::AsRawFd;

use crate::inspect::sh;
use crate::probe::Packet;
use crate::{Daemon, Need, Result, Space, wait};

pub const NEEDS: [Need; 2] = [Need::Program("socat"), Need::Program("iptables")];

/// As in Tailscale's source: `baseIPRules` in wgengine/router, and util/linuxfw/iptables_runner.go.
/// The chains and rules stay when the device is deleted, as after a crash.
const TAILSCALE: &str = "
ip link set tailscale0 mtu 1280 up
ip address add 100.64.0.$own/32 dev tailscale0
ip address add fd7a:115c:a1e0::$own/128 dev tailscale0
for peer in 1 2 3; do ip route add 100.64.0.$peer dev tailscale0 table 52; done
ip route add fd7a:115c:a1e0::/48 dev tailscale0 table 52
iptables -N ts-input || exit 0
for family in -4 -6; do
    ip $family rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
    ip $family rule add pref 5230 fwmark 0x80000/0xff0000 lookup default
    ip $family rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
    ip $family rule add pref 5270 lookup 52
done
iptables -A ts-input -i lo -s 100.64.0.$own -j ACCEPT
iptables -A ts-input -i tailscale0 -j ACCEPT
iptables -A ts-input ! -i tailscale0 -s 100.115.92.0/23 -j RETURN
iptables -A ts-input ! -i tailscale0 -s 100.64.0.0/10 -j DROP
iptables -I INPUT -j ts-input
iptables -N ts-forward
iptables -A ts-forward -o tailscale0 -s 100.64.0.0/10 -j DROP
ip6tables -N ts-forward
for tables in iptables ip6tables; do
    $tables -I ts-forward 1 -i tailscale0 -j MARK --set-mark 0x40000/0xff0000
    $tables -I ts-forward 2 -m mark --mark 0x40000/0xff0000 -j ACCEPT
    $tables -A ts-forward -o tailscale0 -j ACCEPT
    $tables -I FORWARD -j ts-forward
    $tables -t nat -I POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE
    $tables -t mangle -I OUTPUT -m conntrack --ctstate NEW -m mark ! --mark 0/0xff0000 \
        -j CONNMARK --save-mark --mask 0xff0000
    $tables -t mangle -I PREROUTING -m conntrack --ctstate ESTABLISHED,RELATED \
        -m connmark ! --mark 0/0xff0000 -j CONNMARK --restore-mark --mask 0xff0000
done
sysctl -qw net.ipv4.conf.all.src_valid_mark=1";
const WG_QUICK: &str = "ip link set wg0 mtu 1420 up; ip address add 10.8.0.$own/24 dev wg0";
const SINGLE_ADDRESS: &str = "
ip link set wg0 mtu 1420 up
ip address add 10.8.0.$own/32 dev wg0
ip route add 10.8.0.0/24 dev wg0";

/// The program whose setup a host gets.
#[derive(Clone, Copy, Debug)]
pub enum Client {
    /// `tailscale0`, with single addresses, a routing table and firewall rules.
    Tailscale,
    /// `wg0`, with a subnet.
    WgQuick,
    /// `wg0`, with a single address and a route.
    SingleAddress,
}

#[derive(Debug)]
pub struct Vpn {
    pub hub: Space,
    client: Client,
}

impl Vpn {
    pub fn new(client: Client) -> Result<Vpn> {
        let hub = Space::bare("vpn")?;
        sh(
            &hub,
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        )?;
        Ok(Vpn { hub, client })
    }

    /// Gives a host the address 10.8.0.`number`, or with Tailscale 100.64.0.`number`, from 1 to 3.
    /// Dropping the result deletes its device.
    pub fn connect(&self, host: &Space, number: u8) -> Result<Daemon> {
        let (device, setup) = match self.client {
            Client::Tailscale => ("tailscale0", TAILSCALE),
            Client::WgQuick => ("wg0", WG_QUICK),
            Client::SingleAddress => ("wg0", SINGLE_ADDRESS),
        };
        let hub_end = format!("TUN,tun-name=host{number},iff-no-pi,up");
        let host_end = format!("TUN,tun-name={device},iff-no-pi");
        let tunnel = Daemon::start(&self.hub, &["socat", "-s", &hub_end, &host_end])?;
        let netns = format!("/proc/{}/fd/{}", std::process::id(), host.net().as_raw_fd());
        wait::until(wait::TIMEOUT, "the tun device", || {
            sh(&self.hub, &format!("ip link set {device} netns {netns}"))
        })?;
        for prefix in ["10.8.0.", "100.64.0.", "fd7a:115c:a1e0::"] {
            sh(
                &self.hub,
                &format!("ip route add {prefix}{number} dev host{number}"),
            )?;
        }
        sh(host, &format!("own={number}\n{setup}"))?;
        Ok(tunnel)
    }
}

/// Whether a packet is encapsulated, or is for a container in the default ranges of `heddle init`.
pub fn is_for_container(packet: &Packet) -> bool {
    let is_in_cluster = |address| match address {
        IpAddr::V4(address) => matches!(address.octets(), [10, 32..48, ..]),
        IpAddr::V6(address) => matches!(address.segments(), [0xfd00, 0x32, ..]),
    };
    packet.vxlan.is_some() || packet.ips.is_some_and(|(_, to)| is_in_cluster(to))
}
