//! The peers that take no part in this node's egress addresses, because packets travel between a
//! pod's node and the holder unencrypted.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::load_balancer::holders::Holder;
use crate::overlay::OverlayReport;

#[derive(Debug, Default)]
pub(super) struct EncryptedPeers {
    names: BTreeSet<String>,
    subnets: Vec<IpNetwork>,
    /// Whether one of them is in the uplink's LAN.
    has_neighbour: bool,
}

impl EncryptedPeers {
    pub fn of(report: &OverlayReport) -> Self {
        let mut peers = Self::default();
        for (name, paths) in report.peers.iter().filter(|(_, it)| it.forbids_plain()) {
            peers.names.insert(name.to_string());
            peers.subnets.extend(paths.cidrs());
            let uplink = report.underlay.as_ref().zip(paths.endpoint);
            peers.has_neighbour |= uplink.is_some_and(|(underlay, ip)| underlay.is_on_link(ip));
        }
        peers
    }

    /// Whether one of them holds an address, or may do so while its holder is not known.
    pub fn may_be(&self, holder: Option<&Holder>) -> bool {
        match holder {
            Some(Holder::Node(name)) => self.names.contains(name),
            _ => self.has_neighbour,
        }
    }

    pub fn has_pod(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(address))
    }
}
