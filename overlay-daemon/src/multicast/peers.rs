//! Which nodes can take part in multicast.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::same_family;

use crate::membership::Membership;
use crate::overlay::plan::Peers;

/// The peers that the overlay reaches.
#[derive(Debug, Default)]
pub(super) struct Reachable {
    /// The underlay address of each peer, by its address in the overlay.
    pub endpoints: BTreeMap<IpAddr, IpAddr>,
    /// The names of the peers without an underlay address of the device's family.
    pub other_family: Vec<String>,
    /// The names of the peers that need encryption. They are left out, because multicast is not
    /// encrypted.
    pub encrypted: Vec<String>,
    /// The underlay addresses of the peers in `encrypted`.
    pub encrypted_endpoints: BTreeSet<IpAddr>,
}

impl Reachable {
    /// Classifies the peers, given this node's pod CIDRs and the multicast device's underlay
    /// address `local`. For overlay addresses, both nodes use the first family that their pod CIDRs
    /// share; peers that share none are skipped.
    pub fn new(peers: &Peers, own_cidrs: &[IpNetwork], local: IpAddr) -> Self {
        let mut reachable = Self::default();
        for (name, peer) in peers {
            let mut endpoints = peer.endpoint.into_iter().chain(peer.other_endpoint);
            if peer.forbids_plain() {
                reachable.encrypted.push(name.to_string());
                reachable.encrypted_endpoints.extend(endpoints);
                continue;
            }
            let mut cidrs = peer.cidrs();
            let Some(cidr) = cidrs.find(|cidr| same_family(own_cidrs, **cidr).is_some()) else {
                continue;
            };
            match endpoints.find(|endpoint| endpoint.is_ipv4() == local.is_ipv4()) {
                Some(endpoint) => {
                    // A peer's VXLAN device has the first address of its pod CIDR.
                    reachable.endpoints.insert(cidr.network(), endpoint);
                }
                None => reachable.other_family.push(name.to_string()),
            }
        }
        reachable
    }
}

/// The underlay addresses of all other nodes, or `None` until they are known.
pub(super) fn members(membership: &Membership) -> Option<BTreeSet<IpAddr>> {
    if !membership.is_settled {
        return None;
    }
    let nodes = membership.nodes.iter();
    let endpoints = nodes.flat_map(|node| node.endpoints.iter().copied());
    Some(endpoints.collect())
}

#[cfg(test)]
mod tests {
    use node_api::status::PendingEncryption;
    use node_api::trust::EncryptionCause;

    use super::*;
    use crate::overlay::plan::{Path, PeerPaths};

    #[test]
    fn only_plain_pairs_take_part() {
        let endpoint = |n: u8| IpAddr::from([192, 168, 1, n]);
        let cidr = |n: u8| format!("10.32.{n}.0/24").parse().unwrap();
        let peer = |n: u8, encryption_cause, pending_encryption| {
            let paths = PeerPaths {
                paths: vec![(cidr(n), Path::Vxlan)],
                endpoint: Some(endpoint(n)),
                encryption_cause,
                pending_encryption,
                ..PeerPaths::default()
            };
            (format!("n{n}").into(), paths.into())
        };
        let cause = Some(EncryptionCause::PeerIsExposed);
        let peers = [
            peer(2, None, None),
            peer(3, cause, Some(PendingEncryption::Handshake)),
            peer(4, cause, None),
        ];
        let reachable = Reachable::new(&peers.into(), &[cidr(1)], endpoint(1));
        let plain = Vec::from_iter(reachable.endpoints.into_values());
        assert_eq!(plain, [2, 3].map(endpoint));
        assert_eq!(reachable.encrypted, ["n4"]);
        assert_eq!(reachable.encrypted_endpoints, [endpoint(4)].into());
    }
}
