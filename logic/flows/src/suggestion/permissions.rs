//! What a workload needs in one direction, as the rules of a policy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use policy::{PolicyPeer, PolicyPort, PortValue, Protocol};

use super::blocks::Blocks;
use super::selector::Selector;
use crate::replay::NAMESPACE_NAME;

/// The minimum number of consecutive ports that are written as a range.
const MIN_RANGE: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    Any,
    Pods {
        namespace: Arc<str>,
        selector: Arc<Selector>,
    },
    Addresses(Arc<[IpAddr]>),
    /// All addresses outside of the pod network.
    Outside,
}

impl Peer {
    pub fn at(address: IpAddr) -> Self {
        Self::Addresses([address].into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    Listed(BTreeSet<(Protocol, u16)>),
    /// Only a rule without ports allows a protocol such as ICMP.
    All,
}

/// The allowed ports of each peer.
#[derive(Clone, Debug, Default)]
pub struct Permissions(BTreeMap<Peer, Ports>);

/// An ingress or egress rule. `None` allows all peers or all ports.
#[derive(Debug)]
pub struct SuggestedRule {
    pub peers: Option<Vec<PolicyPeer>>,
    pub ports: Option<Vec<PolicyPort>>,
    /// See [`Blocks::is_widened`].
    pub is_widened: bool,
}

impl Ports {
    /// A DNS port over both UDP and TCP. Resolvers retry over TCP when a response is truncated, so
    /// TCP is needed even if it has not been observed.
    pub fn dns(port: u16) -> Self {
        Self::Listed([(Protocol::Udp, port), (Protocol::Tcp, port)].into())
    }

    /// The `ports` of a rule; `None` for all. [`MIN_RANGE`] or more consecutive ports become a
    /// range.
    fn to_api(&self) -> Option<Vec<PolicyPort>> {
        let Self::Listed(ports) = self else {
            return None;
        };
        let sorted: Vec<(Protocol, u16)> = ports.iter().copied().collect();
        let runs = sorted.chunk_by(|(protocol, port), (next_protocol, next_port)| {
            protocol == next_protocol && port.checked_add(1) == Some(*next_port)
        });
        let mut listed = Vec::new();
        for run in runs {
            match run {
                [(protocol, first), .., (_, last)] if run.len() >= MIN_RANGE => {
                    listed.push(policy_port(*protocol, *first, Some(*last)));
                }
                _ => listed.extend(
                    run.iter()
                        .map(|(protocol, port)| policy_port(*protocol, *port, None)),
                ),
            }
        }
        Some(listed)
    }
}

fn policy_port(protocol: Protocol, port: u16, end_port: Option<u16>) -> PolicyPort {
    PolicyPort {
        protocol: Some(protocol.name().to_owned()),
        port: Some(PortValue::Number(port.into())),
        end_port: end_port.map(i64::from),
    }
}

impl Permissions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Allows additional ports for a peer.
    pub fn allow(&mut self, peer: Peer, ports: Ports) {
        let known = self.0.entry(peer).or_insert(Ports::Listed(BTreeSet::new()));
        match (known, ports) {
            (Ports::Listed(known), Ports::Listed(ports)) => known.extend(ports),
            (known, _) => *known = Ports::All,
        }
    }

    pub fn extend(&mut self, other: &Self) {
        for (peer, ports) in other.0.clone() {
            self.allow(peer, ports);
        }
    }

    /// Builds one rule for each group of peers with the same ports. `namespace` is the policy's
    /// namespace.
    pub fn rules(&self, namespace: &str, pod_cidrs: &[IpNetwork]) -> Vec<SuggestedRule> {
        let mut by_ports: BTreeMap<&Ports, Vec<&Peer>> = BTreeMap::new();
        for (peer, ports) in &self.0 {
            by_ports.entry(ports).or_default().push(peer);
        }
        let rules = by_ports.into_iter();
        rules
            .map(|(ports, peers)| rule(&peers, ports, namespace, pod_cidrs))
            // An empty list would allow all peers.
            .filter(|rule| rule.peers.as_ref().is_none_or(|peers| !peers.is_empty()))
            .collect()
    }
}

/// One rule for these peers and ports, in a policy of `own_namespace`. All addresses are combined
/// into blocks.
fn rule(
    peers: &[&Peer],
    ports: &Ports,
    own_namespace: &str,
    pod_cidrs: &[IpNetwork],
) -> SuggestedRule {
    let mut listed = Vec::new();
    let mut addresses = Vec::new();
    let ports = ports.to_api();
    for peer in peers {
        match peer {
            Peer::Any => {
                return SuggestedRule {
                    peers: None,
                    ports,
                    is_widened: false,
                };
            }
            Peer::Addresses(some) => addresses.extend_from_slice(some),
            // Handled below, where this peer's blocks replace the blocks for individual addresses.
            Peer::Outside => {}
            Peer::Pods {
                namespace,
                selector,
            } => {
                let is_other_namespace = **namespace != *own_namespace;
                let namespace_selector = is_other_namespace
                    .then(|| Selector::of_label(NAMESPACE_NAME, namespace).to_api());
                listed.push(PolicyPeer {
                    pod_selector: Some(selector.to_api()),
                    namespace_selector,
                    ip_block: None,
                });
            }
        }
    }
    addresses.sort();
    addresses.dedup();
    let Blocks { blocks, is_widened } = if peers.contains(&&Peer::Outside) {
        Blocks::outside(pod_cidrs)
    } else {
        Blocks::new(addresses, pod_cidrs)
    };
    listed.extend(blocks.into_iter().map(|block| PolicyPeer {
        ip_block: Some(block),
        ..PolicyPeer::default()
    }));
    SuggestedRule {
        peers: Some(listed),
        ports,
        is_widened,
    }
}
