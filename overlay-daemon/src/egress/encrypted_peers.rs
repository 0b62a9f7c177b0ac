//! Tracks the peers that need encryption. This node cannot share an egress address with such a
//! peer, because egress traffic travels unencrypted from the pod's node to the node that holds the
//! address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::load_balancer::holders::Holder;
use crate::overlay::OverlayReport;

#[derive(Debug, Default)]
pub(super) struct EncryptedPeers {
    names: BTreeSet<String>,
    subnets: Vec<IpNetwork>,
    /// Whether one of these peers is on the uplink's LAN.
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

    /// Whether `holder` may be a peer that needs encryption. If the holder is unknown, returns true
    /// if any such peer is on the uplink's LAN.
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
