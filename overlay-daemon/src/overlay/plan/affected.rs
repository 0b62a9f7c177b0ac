//! Tracks which objects can differ between two plans.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::Mac;
use node_api::Node;
use node_api::names::vtep_gateway;

use super::Desired;

/// The keys of all objects that belong to changed peers. Everything else is the same in both plans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedKeys {
    /// MAC addresses in the FDBs of all devices.
    pub fdb: BTreeSet<Mac>,
    /// Addresses of neighbours on all devices.
    pub neighbours: BTreeSet<IpAddr>,
    /// Keys of [`Desired::nexthops`].
    pub nexthops: BTreeSet<u32>,
    /// Keys of [`Desired::routes`].
    pub routes: BTreeSet<IpNetwork>,
    /// Underlay addresses that the firewall accepts in one plan but not the other.
    pub endpoints: BTreeSet<IpAddr>,
}

impl AffectedKeys {
    /// Adds the keys of every object that `plan` may contain for `peer`. For a changed peer, call
    /// this twice: before removing the old node from the plan, and after adding the new one.
    pub(super) fn add(&mut self, peer: &Node, plan: &Desired) {
        for endpoint in peer.endpoints.iter().filter(|ip| plan.firewall.accepts(ip)) {
            // An address that both plans accept hasn't changed, so the second call removes it
            // again.
            let is_in_both_plans = self.endpoints.remove(endpoint);
            if !is_in_both_plans {
                self.endpoints.insert(*endpoint);
            }
        }
        let mac = Mac::from(peer.vtep_mac);
        self.fdb.insert(mac);
        self.neighbours.insert(vtep_gateway(mac).into());
        // Without IPv6 on the VXLAN device, the gateway is the first address of the IPv4 CIDR.
        self.neighbours
            .extend(peer.pod_cidrs.iter().map(IpNetwork::network));
        self.routes.extend(&peer.pod_cidrs);
        let addresses = peer.endpoints.iter();
        let encrypted = addresses.filter(|ip| plan.firewall.encrypted_nodes.contains(ip));
        self.routes.extend(encrypted.map(|ip| IpNetwork::from(*ip)));
        let cidrs = peer.pod_cidrs.iter();
        let routes = cidrs.filter_map(|cidr| plan.routes.get(cidr));
        self.nexthops.extend(routes.map(|route| route.nexthop));
    }
}
