//! The address range of pods that the compiler has not been given.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;

use crate::definition::Definition;
use crate::network;

/// Where pods of other nodes can be, while the list of these pods is incomplete.
#[derive(Clone, Copy, Debug)]
pub struct UnlistedPods<'a> {
    /// The pod network. If it is empty, any address can belong to a pod.
    pub cluster_cidrs: &'a [IpNetwork],
    /// The pod CIDRs of this node, whose pods are all known.
    pub local_cidrs: &'a [IpNetwork],
}

impl UnlistedPods<'_> {
    pub(crate) fn definition(self) -> Definition {
        let unspecified: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let mut cidrs = self.cluster_cidrs.to_vec();
        if cidrs.is_empty() {
            cidrs.extend(
                unspecified
                    .into_iter()
                    .flat_map(|any| IpNetwork::new(any, 0)),
            );
        }
        let blocks: Vec<_> = cidrs
            .into_iter()
            .map(|cidr| (cidr, self.local_cidrs.to_vec()))
            .collect();
        Definition::Networks(network::union(&blocks).into())
    }
}
