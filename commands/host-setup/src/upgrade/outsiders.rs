//! Finds *outsiders*: machines outside the cluster that connect to unpublished container ports.
//! Unless `direct_access` is set, the previous release allows these connections, but the new daemon
//! refuses them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip::transit;
use ipnetwork::IpNetwork;
use netlink::conntrack::{self, Addresses};
use node_api::Guard;
use node_api::config::Config;
use node_api::status::Status;
use node_host::host_addresses;
use provision::UnlistedClients;

/// The outsiders that have open connections and would be locked out, if any. `status` comes from
/// the running daemon, and supplies the peers' addresses.
pub fn find(config: &Config, status: &Status) -> Option<UnlistedClients> {
    if !is_closing(config) {
        return None;
    }
    let own = BTreeSet::from_iter(host_addresses());
    let nodes: BTreeSet<IpAddr> = status.peer_addresses().chain(own.clone()).collect();
    let mut ranges = config.cluster_cidrs.clone();
    if ranges.is_empty() {
        let of_peers = status.peers.values().flat_map(|peer| &peer.pod_cidrs);
        ranges.extend(status.pod_cidrs.iter().chain(of_peers));
    }
    let is_wanted = |addresses: &Addresses| {
        !own.contains(&addresses.destination) && enters_directly(addresses, &ranges, &nodes)
    };
    let mut clients = BTreeSet::new();
    // If conntrack is unavailable, there are no connections to report.
    let mut handle = conntrack::Handle::new().ok()?;
    let visited = handle.visit_open(is_wanted, |connection| {
        // Ignore protocols without ports, such as ICMP. A ping doesn't show that an application
        // depends on reaching the container.
        if connection.ports.is_some() {
            clients.insert(connection.addresses.initiator);
        }
    });
    visited.ok()?;
    (!clients.is_empty()).then(|| UnlistedClients {
        addresses: clients.into_iter().collect(),
        cluster_cidrs: ranges,
    })
}

/// Whether the new daemon will refuse outsiders merely by default, without the operator having
/// chosen that in `direct_access`.
pub fn is_closing(config: &Config) -> bool {
    config.leaves_access_unstated()
        && config.admitted_networks().is_some()
        && !config.disabled_guards.contains(&Guard::DirectAccess)
}

/// Whether a connection comes from outside the cluster and goes directly to a container's address,
/// rather than through a published port (DNAT).
fn enters_directly(addresses: &Addresses, ranges: &[IpNetwork], nodes: &BTreeSet<IpAddr>) -> bool {
    let is_in_cluster = |address| {
        let mut ranges = ranges.iter().chain([&transit::PREFIX]);
        ranges.any(|range| range.contains(address))
    };
    addresses.destination == addresses.responder
        && is_in_cluster(addresses.destination)
        && !is_in_cluster(addresses.initiator)
        && !nodes.contains(&addresses.initiator)
}

#[cfg(test)]
mod tests {
    use node_api::config::{MembershipKind, Routing};

    use super::*;

    #[test]
    fn only_unpublished_ports_of_containers_count() {
        let ranges = ["10.32.0.0/12".parse().unwrap()];
        let nodes = BTreeSet::from(["192.168.1.2".parse().unwrap()]);
        for (initiator, destination, responder, expected) in [
            ("192.168.1.9", "10.32.0.5", "10.32.0.5", true),
            ("192.168.1.9", "192.168.1.1", "10.32.0.5", false),
            ("192.168.1.9", "192.168.1.1", "192.168.1.1", false),
            ("192.168.1.2", "10.32.0.5", "10.32.0.5", false),
            ("10.32.1.7", "10.32.0.5", "10.32.0.5", false),
        ] {
            let addresses = Addresses {
                initiator: initiator.parse().unwrap(),
                destination: destination.parse().unwrap(),
                responder: responder.parse().unwrap(),
                reply_destination: initiator.parse().unwrap(),
                is_closed: false,
                is_unanswered: false,
                port: None,
            };
            let found = enters_directly(&addresses, &ranges, &nodes);
            assert_eq!(found, expected, "{initiator} to {destination}");
        }
    }

    #[test]
    fn stated_access_needs_no_check() {
        let closes = |list: Option<&[&str]>, routing, membership| {
            let parse = |list: &[&str]| list.iter().map(|it| it.parse().unwrap()).collect();
            is_closing(&Config {
                direct_access: list.map(parse),
                routing,
                membership,
                ..Config::default()
            })
        };
        use MembershipKind::{Gossip, Kubernetes};
        assert!(closes(None, Routing::Auto, Gossip));
        assert!(closes(Some(&[]), Routing::Native, Gossip));
        assert!(!closes(Some(&[]), Routing::Auto, Gossip));
        assert!(!closes(Some(&["10.32.0.0/12"]), Routing::Native, Gossip));
        assert!(!closes(None, Routing::Auto, Kubernetes));
    }
}
