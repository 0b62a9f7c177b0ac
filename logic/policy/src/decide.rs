//! Evaluates a rule set as the kernel does.

use std::net::IpAddr;
use std::sync::Arc;

use crate::direction::Direction;
use crate::elements::Element;
use crate::names::SetBase;
use crate::object::Protocol;
use crate::rules::{Peer, Ports, Rule, RuleSet, Verdict};

/// Whether a connection is allowed, as far as the node of the rule set decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Both directions allow the connection.
    Allowed {
        /// The deciding rule for the source; `None` if it is no local pod or no policy restricts this connection.
        egress: Option<Rule>,
        /// The deciding rule for the destination; `None` if it is no local pod or no policy restricts this connection.
        ingress: Option<Rule>,
    },
    /// A rule denies the connection, or a NetworkPolicy isolates the pod and none allows the connection.
    Refused {
        /// `Egress` if the source is refused, `Ingress` if the destination is.
        direction: Direction,
        /// The rule of a ClusterNetworkPolicy that denies the connection.
        rule: Option<Rule>,
        /// Otherwise the policies that isolate the pod, as `namespace/name`.
        policies: Vec<Arc<str>>,
    },
    /// The result depends on a pod of another node that has not been listed yet: see [`Verdict::Pending`].
    Pending {
        /// `Egress` if the source is the local pod, `Ingress` if the destination is.
        direction: Direction,
        /// The policy that may select the peer.
        policy: Arc<str>,
    },
}

impl Decision {
    /// Whether the connection is allowed.
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed { .. })
    }

    /// Whether the connection is refused. A pending one is neither allowed nor refused.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

impl RuleSet {
    /// Decides about a new connection between two addresses. For a connection between nodes, both nodes must allow it.
    ///
    /// `protocol` is `None` for protocols without ports, such as ICMP. Without a port, only rules for all ports match.
    ///
    /// Equal addresses stand for a pod that reaches itself through a Service, which only ClusterNetworkPolicies can deny. Packets to a
    /// pod's own address never leave the pod.
    pub fn decide(
        &self,
        source: IpAddr,
        destination: IpAddr,
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> Decision {
        self.decide_named(source, destination, &[], protocol, port)
    }

    /// The same if the source has resolved these names to the destination.
    pub fn decide_named(
        &self,
        source: IpAddr,
        destination: IpAddr,
        names: &[Arc<str>],
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> Decision {
        let mut allowed_by = [None, None];
        let ends = [
            (Direction::Egress, &self.egress, source, destination),
            (Direction::Ingress, &self.ingress, destination, source),
        ];
        for (allowed_by, (direction, chains, pod, peer)) in allowed_by.iter_mut().zip(ends) {
            let matches = |rule: &&Rule| {
                self.matches_peer(&rule.peer, peer, names)
                    && self.matches_ports(&rule.ports, destination, protocol, port)
            };
            let mut next = chains.get(&pod);
            while let Some(chain) = next.and_then(|name| self.chains.get(name)) {
                let rule = chain.rules.iter().find(matches);
                next = match rule.map_or(&chain.otherwise, |rule| &rule.verdict) {
                    Verdict::Continue(next) => Some(next),
                    Verdict::Allow => {
                        *allowed_by = rule.cloned();
                        None
                    }
                    Verdict::Pending => {
                        let policy = rule.map(|rule| rule.policy.clone()).unwrap_or_default();
                        return Decision::Pending { direction, policy };
                    }
                    Verdict::Refuse if source == destination => None,
                    Verdict::Refuse | Verdict::Deny => {
                        return Decision::Refused {
                            direction,
                            rule: rule.cloned(),
                            policies: chain.policies.clone(),
                        };
                    }
                };
            }
        }
        let [egress, ingress] = allowed_by;
        Decision::Allowed { egress, ingress }
    }

    fn matches_peer(&self, peer: &Peer, address: IpAddr, names: &[Arc<str>]) -> bool {
        match peer {
            Peer::Any => true,
            Peer::Domains(domains) => domains.match_any(names),
            Peer::Set(base) => self.contains(base, address),
            Peer::Blocks {
                networks,
                nodes,
                all_nodes,
            } => {
                let is_node = self.contains(all_nodes, address);
                self.contains(if is_node { nodes } else { networks }, address)
            }
        }
    }

    fn contains(&self, base: &SetBase, address: IpAddr) -> bool {
        self.has_element(base, Element::Address(address))
    }

    fn matches_ports(
        &self,
        ports: &Ports,
        destination: IpAddr,
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> bool {
        match (ports, protocol) {
            (Ports::All, _) => true,
            (_, None) => false,
            (Ports::Ranges(ranges), Some(protocol)) => {
                ranges.iter().any(|range| range.contains(protocol, port))
            }
            (Ports::Services(base), Some(protocol)) => port.is_some_and(|port| {
                self.has_element(base, Element::Service((destination, protocol, port)))
            }),
        }
    }

    fn has_element(&self, base: &SetBase, element: Element) -> bool {
        let name = base.for_address(element.address());
        let set = name.and_then(|name| self.sets.get(name));
        set.is_some_and(|set| set.contains(base.number, element))
    }
}
