//! Chooses the container interface's MAC, and announces its addresses to neighbours that may have
//! cached a different MAC for them.
//!
//! An *announcement* is a gratuitous ARP or an unsolicited neighbour advertisement. With
//! `macFromAddress`, the MAC is derived from an IP address, so the next pod with that address gets
//! the same MAC and needs no announcement.

use std::net::IpAddr;

use cni::{Call, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Mac, link};

use super::conf::BridgeConf;
use crate::shared::error::kernel;
use crate::shared::links;
use crate::shared::reuse::neighbours;

/// What a new pod's neighbours need to be told.
#[derive(Debug)]
pub struct Announcement {
    /// The MAC derived from an IP address, or `None` if the interface keeps its original MAC.
    pub derived_mac: Option<Mac>,
    /// The addresses for which neighbours may have cached a different MAC.
    stale: Vec<IpAddr>,
}

impl Announcement {
    /// Chooses the pod's MAC, records the choice for the next pod that gets one of `addresses`, and
    /// works out which addresses need an announcement. `bridge` is the bridge's interface index.
    /// `keeps_mac` overrides `macFromAddress`.
    pub fn prepare(
        host: &mut Handle,
        call: &Call,
        conf: &BridgeConf,
        bridge: u32,
        addresses: &[IpAddr],
        keeps_mac: bool,
    ) -> Self {
        // The address to derive the MAC from. Prefer IPv4: its ranges are small, so those are the
        // addresses that get reused.
        let origin = if conf.mac_from_address && !keeps_mac {
            let ipv4 = addresses.iter().find(|address| address.is_ipv4());
            ipv4.or(addresses.first()).copied()
        } else {
            None
        };
        let derived_mac =
            origin.map(|address| Mac::from(identity::mac_of_address(&call.conf.name, address)));
        // If the pod is allowed to change its MAC, record the MAC as not derived.
        let lasting_origin = if conf.exemption.allows_other_macs() {
            None
        } else {
            origin
        };
        let had_other_mac = neighbours::record(addresses, lasting_origin);
        let is_stale = |address: &IpAddr| {
            // A MAC that isn't derived from an address almost certainly differs from the previous
            // pod's.
            let Some(mac) = derived_mac else {
                return true;
            };
            if had_other_mac.contains(address) {
                return true;
            }
            // The host's neighbour table also covers other plugins' pods, and pods that changed
            // their MAC.
            match host.neighbour_mac(bridge, *address) {
                Ok(known) => known.is_some_and(|known| known != mac),
                // A needless announcement does no harm.
                Err(_) => true,
            }
        };
        Self {
            derived_mac,
            stale: addresses.iter().copied().filter(is_stale).collect(),
        }
    }

    /// Sends any necessary gratuitous ARPs and unsolicited neighbour advertisements from the
    /// container interface, which `name`, `index` and `mac` describe. The port must be forwarding,
    /// the interface operational and the addresses usable.
    pub fn send(
        &self,
        pod: &mut Handle,
        netns: &Netns,
        name: &str,
        index: u32,
        mac: Mac,
    ) -> Result<()> {
        if self.stale.is_empty() {
            return Ok(());
        }
        let mut requests = Vec::new();
        if self.stale.iter().any(IpAddr::is_ipv4) {
            requests.push(link::enable_arp_notify(index));
        }
        if self.stale.iter().any(IpAddr::is_ipv6) {
            let enable = || links::try_set_ipv6(name, "ndisc_notify", "1");
            netns.run(enable).map_err(kernel)?;
        }
        // Setting the MAC triggers the announcements, even if it doesn't change (`inetdev_event`,
        // net/ipv4/devinet.c; `ndisc_netdev_event`, net/ipv6/ndisc.c).
        requests.push(link::set_mac(index, mac));
        pod.execute(requests).map_err(kernel)
    }
}
