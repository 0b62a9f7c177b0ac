//! The address range of pods that haven't been passed to the compiler yet.

use ipnetwork::IpNetwork;

use crate::definition::Definition;
use crate::network;

/// Where other nodes' pods might be, while the pod list is incomplete.
#[derive(Clone, Copy, Debug)]
pub struct UnlistedPods<'a> {
    /// The pod network. If it is empty, any address can belong to a pod.
    pub cluster_cidrs: &'a [IpNetwork],
    /// The pod CIDRs of this node, whose pods are all known.
    pub local_cidrs: &'a [IpNetwork],
}

impl UnlistedPods<'_> {
    /// The addresses that may belong to an unlisted pod: the pod network without the CIDRs of this
    /// node.
    pub(crate) fn definition(self) -> Definition {
        let pod_network: Vec<IpNetwork> = if self.cluster_cidrs.is_empty() {
            network::all_addresses().collect()
        } else {
            self.cluster_cidrs.to_vec()
        };
        let blocks: Vec<_> = pod_network
            .into_iter()
            .map(|cidr| (cidr, self.local_cidrs.to_vec()))
            .collect();
        Definition::Networks(network::union(&blocks).into())
    }
}
