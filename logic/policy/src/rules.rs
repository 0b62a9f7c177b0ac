//! The rule set of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::domains::Domains;
use crate::elements::Elements;
use crate::names::{ChainName, SetBase, SetName};
use crate::ports::PortRange;

/// The rules for the pods of one node. The same objects always result in the same rule set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSet {
    /// Addresses of the local pods.
    pub known: BTreeSet<IpAddr>,
    /// The chain for connections to each local pod that is isolated for ingress.
    pub ingress: BTreeMap<IpAddr, ChainName>,
    /// The chain for connections from each local pod that is isolated for egress.
    pub egress: BTreeMap<IpAddr, ChainName>,
    /// All chains that `ingress`, `egress` or other chains refer to. Pods share a chain if the same
    /// policies select them and they resolve named ports to the same numbers.
    pub chains: BTreeMap<ChainName, Chain>,
    /// All sets that a rule uses. Policies share a set if they contain the same selector.
    pub sets: BTreeMap<SetName, Elements>,
}

impl RuleSet {
    /// The domain name lists in a local pod's egress rules. Only the `Admin` tier has such rules,
    /// and its chain is always the pod's first.
    pub fn domains_of(&self, pod: IpAddr) -> Vec<Arc<Domains>> {
        let Some(chain) = self.egress.get(&pod).and_then(|name| self.chains.get(name)) else {
            return Vec::new();
        };
        // A chain that refuses by default comes from NetworkPolicies, which have no domain names.
        if chain.otherwise == Verdict::Refuse {
            return Vec::new();
        }
        chain
            .rules
            .iter()
            .filter_map(|rule| match &rule.peer {
                Peer::Domains(domains) => Some(Arc::clone(domains)),
                _ => None,
            })
            .collect()
    }
}

/// What the policies of a class of pods decide in one direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The policies that select the pods, as `namespace/name` or `ClusterNetworkPolicy/name`.
    pub policies: Vec<Arc<str>>,
    /// The first matching rule decides.
    pub rules: Vec<ChainRule>,
    /// Applies if no rule matches.
    pub otherwise: Verdict,
}

/// What happens to a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The connection is allowed, as far as this direction is concerned.
    Allow,
    /// The connection is rejected: no NetworkPolicy allows it.
    Refuse,
    /// The connection is silently dropped, as the ClusterNetworkPolicy API specifies.
    Deny,
    /// The peer may be a pod that has not been listed yet. An existing connection continues; a new
    /// one is dropped without a response, so that the client retransmits.
    Pending,
    /// Another chain decides.
    Continue(ChainName),
}

/// Matches connections that match both `peer` and `ports`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainRule {
    /// The source for ingress, the destination for egress.
    pub peer: Peer,
    pub ports: Ports,
    pub verdict: Verdict,
    /// The policy that contains the rule, as `namespace/name` or `ClusterNetworkPolicy/name`.
    pub policy: Arc<str>,
}

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Peer {
    Any,
    /// The addresses in the sets.
    Set(SetBase),
    /// The addresses that the pod received in DNS answers for these names.
    Domains(Arc<Domains>),
    Blocks {
        /// The blocks. They do not apply to the addresses in `all_nodes`.
        networks: SetBase,
        /// Overlay addresses of the nodes whose other addresses are in the blocks.
        nodes: SetBase,
        /// Overlay addresses of all nodes.
        all_nodes: SetBase,
    },
}

/// Destination ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ports {
    /// All ports and all protocols, including protocols without ports.
    All,
    /// Disjoint ranges in ascending order; at least one.
    Ranges(Vec<PortRange>),
    /// The (destination address, protocol, port) tuples in the sets. These are the allowed peers'
    /// named ports, so the rule's peer is [`Peer::Any`].
    Services(SetBase),
}
