//! What a workload needs in one direction, as the rules of a policy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use policy::{PolicyPeer, PolicyPort, PortValue, Protocol};

use super::blocks::Blocks;
use super::selector::Selector;
use crate::replay::NAMESPACE_NAME;

/// Fewer consecutive ports are listed one by one.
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

#[derive(Clone, Debug, Default)]
pub struct Permissions(BTreeMap<Peer, Ports>);

/// An ingress or egress rule. `None` allows all.
#[derive(Debug)]
pub struct Rule {
    pub peers: Option<Vec<PolicyPeer>>,
    pub ports: Option<Vec<PolicyPort>>,
    /// See [`Blocks::is_widened`].
    pub is_widened: bool,
}

impl Ports {
    /// A resolver repeats a query by TCP if the response is truncated, which may not have happened yet.
    pub fn dns(port: u16) -> Self {
        Self::Listed([(Protocol::Udp, port), (Protocol::Tcp, port)].into())
    }

    fn to_api(&self) -> Option<Vec<PolicyPort>> {
        let Self::Listed(ports) = self else {
            return None;
        };
        let ports = Vec::from_iter(ports);
        let runs = ports.chunk_by(|a, b| a.0 == b.0 && a.1.checked_add(1) == Some(b.1));
        let ranges =
            runs.flat_map(|run| run.chunks(if run.len() < MIN_RANGE { 1 } else { run.len() }));
        let ports = ranges.filter_map(|range| {
            let ((protocol, first), (_, last)) = (range.first()?, range.last()?);
            Some(PolicyPort {
                protocol: Some(protocol.name().to_owned()),
                port: Some(PortValue::Number((*first).into())),
                end_port: (last > first).then(|| (*last).into()),
            })
        });
        Some(ports.collect())
    }
}

impl Permissions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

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

    /// One rule for the peers with the same ports. `namespace` is that of the policy.
    pub fn rules(&self, namespace: &str, pod_cidrs: &[IpNetwork]) -> Vec<Rule> {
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

fn rule(peers: &[&Peer], ports: &Ports, own_namespace: &str, pod_cidrs: &[IpNetwork]) -> Rule {
    let (mut listed, mut addresses) = (Vec::new(), Vec::new());
    let ports = ports.to_api();
    for peer in peers {
        match peer {
            Peer::Any => {
                return Rule {
                    peers: None,
                    ports,
                    is_widened: false,
                };
            }
            Peer::Addresses(some) => addresses.extend_from_slice(some),
            Peer::Outside => {}
            Peer::Pods {
                namespace,
                selector,
            } => listed.push(PolicyPeer {
                pod_selector: Some(selector.to_api()),
                namespace_selector: (**namespace != *own_namespace)
                    .then(|| Selector::of_label(NAMESPACE_NAME, namespace).to_api()),
                ip_block: None,
            }),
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
    Rule {
        peers: Some(listed),
        ports,
        is_widened,
    }
}
