//! Expresses "a container reaches only the addresses in its networks" as pods and
//! ClusterNetworkPolicies for the [`Compiler`].
//!
//! An address only becomes a pod if its container is in a non-default network. Such an address is
//! called a *resident*. All other addresses in the cluster CIDRs are in the default network, even
//! those that no daemon has seen.
//!
//! Remote pods that are outside the default network share one chain, which blocks connections to
//! them from local non-residents. Both nodes therefore check each connection, and the number of
//! chains depends only on the local containers.
//!
//! The *topology* holds the cluster's address ranges and its nodes' addresses.

mod classes;
pub(crate) mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use base::{PortList, Protocol};

use self::classes::Classes;
pub use self::classes::{Class, DEFAULT_CLASS, PairChanges};
pub use self::objects::{
    INTERNAL_NETWORK, NO_COMMON_NETWORK, PORT_NOT_ALLOWED, Resident, Topology, UNACKNOWLEDGED,
    is_network_rule,
};
use crate::changes::Changes;
use crate::cluster_spec::ClusterNetworkPolicy;
use crate::compiler::Compiler;
use crate::decide::Decision;
use crate::object::LabeledNode;
use crate::policy::cluster_policy_name;
use crate::rules::RuleSet;

/// The rules of one node.
#[derive(Debug, Default)]
pub struct Isolation {
    compiler: Compiler,
    /// The residents on this node.
    local: BTreeMap<IpAddr, Resident>,
    /// Whether the local residents or the topology changed since the policies were derived.
    is_outdated: bool,
    /// Keyed by the policy name that appears in their rules.
    policies: BTreeMap<Arc<str>, ClusterNetworkPolicy>,
    topology: Topology,
    classes: Classes,
}

impl Isolation {
    /// Adds, replaces or removes the resident at `address`, which doubles as its pod's UID. The
    /// policies depend only on the local residents, and are rederived by the next `take_changes`.
    pub fn set_resident(&mut self, address: IpAddr, resident: Option<Resident>) {
        self.classes.set_resident(address, resident.as_ref());
        match &resident {
            Some(resident) => self.compiler.set_pod(objects::pod(address, resident)),
            None => self.compiler.remove_pod(&address.to_string()),
        }
        let local = resident.filter(|resident| resident.is_local);
        let previous = self.local.remove(&address);
        if previous != local {
            self.is_outdated = true;
        }
        if let Some(resident) = local {
            self.local.insert(address, resident);
        }
    }

    /// Updates the rules. Returns the difference since the last call.
    pub fn take_changes(&mut self, topology: Topology) -> Changes {
        if self.topology != topology {
            // A single unlabeled node represents all hosts. The policies select it with an empty
            // `nodes` selector.
            let hosts = LabeledNode {
                addresses: topology.hosts.clone().into(),
                ..LabeledNode::default()
            };
            self.compiler.set_labeled_nodes([Arc::new(hosts)].into());
            self.topology = topology;
            self.is_outdated = true;
        }
        if self.is_outdated {
            self.update_policies();
            self.is_outdated = false;
        }
        self.compiler.take_changes()
    }

    /// How the open pairs have changed since the last call. Call it after [`Self::take_changes`].
    pub fn take_pair_changes(&mut self) -> PairChanges {
        let residents = self.local.values();
        let unaware: BTreeSet<&String> = residents
            .flat_map(|resident| &resident.unaware_nodes)
            .collect();
        let cidrs = unaware
            .into_iter()
            .filter_map(|node| self.topology.node_cidrs.get(node));
        PairChanges {
            unaware_subnets: cidrs.flatten().copied().collect(),
            ..self.classes.take_changes(&self.port_lists())
        }
    }

    /// Derives the policies from the topology and the local residents, and passes the changed ones
    /// to the compiler.
    fn update_policies(&mut self) {
        let mut obsolete = mem::take(&mut self.policies);
        for policy in objects::policies(&self.topology, self.local.values()) {
            let name = cluster_policy_name(&policy.name);
            let previous = obsolete.remove(&name);
            if previous.as_ref() != Some(&policy) {
                self.compiler.set_cluster_policy(&policy);
            }
            self.policies.insert(name, policy);
        }
        for policy in obsolete.values() {
            self.compiler.remove_cluster_policy(&policy.name);
        }
    }

    /// The result of the last update.
    pub fn rules(&self) -> &RuleSet {
        self.compiler.rules()
    }

    /// The allowed ports, by network. Only includes networks that restrict their ports and have a
    /// local resident.
    pub fn port_lists(&self) -> BTreeMap<String, PortList> {
        objects::port_lists(self.local.values())
    }

    /// Like [`Self::port_refusal`], for a protocol without ports, such as ICMP. A network that is
    /// limited to certain ports does not allow such protocols.
    pub fn refusal(&self, source: IpAddr, destination: IpAddr) -> Option<&'static str> {
        self.port_refusal(source, destination, None)
    }

    /// Why this node refuses a connection: [`NO_COMMON_NETWORK`], [`PORT_NOT_ALLOWED`],
    /// [`INTERNAL_NETWORK`] or [`UNACKNOWLEDGED`].
    pub fn port_refusal(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Option<&'static str> {
        let (protocol, port) = port.unzip();
        let decision = self.rules().decide(source, destination, protocol, port);
        let Decision::Refused { rule, .. } = decision else {
            return None;
        };
        // All policies are ClusterNetworkPolicies, so a refusal always has a rule.
        self.policies.get(&rule?.policy).map(objects::reason)
    }
}
