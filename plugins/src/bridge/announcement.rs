//! The MAC of the container interface, and the announcement of its addresses to neighbours that may
//! know them with another one.
//!
//! An *announcement* is a gratuitous ARP or an unsolicited neighbour advertisement. With
//! `macFromAddress`, the MAC is derived from an address, so the next pod with that address has the
//! same one and needs none.

use std::net::IpAddr;

use cni::{Call, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Mac, link};

use super::conf::BridgeConf;
use crate::shared::error::kernel;
use crate::shared::links;
use crate::shared::reuse::neighbours;

/// What the neighbours of a new pod have to learn.
#[derive(Debug)]
pub struct Announcement {
    /// The MAC that is derived from an address; `None` if the interface keeps the one with which it
    /// was created.
    pub derived_mac: Option<Mac>,
    /// The addresses that neighbours may know with another MAC.
    stale: Vec<IpAddr>,
}

impl Announcement {
    /// Chooses the MAC of a pod with these addresses on the bridge with this index, records it for
    /// the next pod with one of the addresses, and finds the addresses that need an announcement.
    /// `keeps_mac` overrides `macFromAddress`.
    pub fn prepare(
        host: &mut Handle,
        call: &Call,
        conf: &BridgeConf,
        bridge: u32,
        addresses: &[IpAddr],
        keeps_mac: bool,
    ) -> Self {
        // The address from which the MAC is derived. An IPv4 range is small, so its addresses are
        // the ones that are reused.
        let origin = if conf.mac_from_address && !keeps_mac {
            let ipv4 = addresses.iter().find(|address| address.is_ipv4());
            ipv4.or(addresses.first()).copied()
        } else {
            None
        };
        let derived_mac =
            origin.map(|address| Mac::from(identity::mac_of_address(&call.conf.name, address)));
        // A pod that may change its MAC is recorded as one whose MAC is not derived.
        let lasting_origin = if conf.exemption.allows_other_macs() {
            None
        } else {
            origin
        };
        let had_other_mac = neighbours::record(addresses, lasting_origin);
        let is_stale = |address: &IpAddr| {
            // A MAC that is not derived from an address is most likely not that of the previous
            // pod.
            let Some(mac) = derived_mac else {
                return true;
            };
            if had_other_mac.contains(address) {
                return true;
            }
            // The host also knows pods of other plugins, and those that have changed their MAC.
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

    /// Sends gratuitous ARP and unsolicited neighbour advertisements, as far as necessary, from the
    /// container interface, which has `name`, `index` and `mac`. The port must be forwarding, the
    /// interface operational and the addresses usable.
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
        // The kernel also announces an unchanged MAC (`inetdev_event`, net/ipv4/devinet.c;
        // `ndisc_netdev_event`, net/ipv6/ndisc.c).
        requests.push(link::set_mac(index, mac));
        pod.execute(requests).map_err(kernel)
    }
}
