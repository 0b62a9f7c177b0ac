//! Evaluates a rule set as the kernel does.

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::direction::Direction;
use crate::elements::Element;
use crate::names::SetBase;
use crate::object::Protocol;
use crate::rules::{ChainRule, Peer, Ports, RuleSet, Verdict};

/// Whether a connection is allowed, as far as this rule set's node is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Both directions allow the connection.
    Allowed {
        /// The deciding rule for the source. `None` if the source isn't a local pod or no policy
        /// restricts this connection.
        egress: Option<ChainRule>,
        /// The deciding rule for the destination. `None` if the destination isn't a local pod or no
        /// policy restricts this connection.
        ingress: Option<ChainRule>,
    },
    /// Either a rule denies the connection, or the pod is isolated and no NetworkPolicy allows it.
    Refused {
        /// `Egress` if the source is refused, `Ingress` if the destination is.
        direction: Direction,
        /// The ClusterNetworkPolicy rule that denies the connection, if any.
        rule: Option<ChainRule>,
        /// The policies that select the pod, as `namespace/name`. Without `rule`, they are the
        /// reason for the refusal.
        policies: Vec<Arc<str>>,
    },
    /// The result depends on a pod of another node that has not been listed yet: see
    /// [`Verdict::Pending`].
    Pending {
        /// `Egress` if the source is the local pod, `Ingress` if the destination is.
        direction: Direction,
        /// The policy that may select the peer.
        policy: Arc<str>,
    },
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed { .. })
    }

    /// Whether the connection is refused. A pending one is neither allowed nor refused.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

/// The new connection that [`RuleSet::decide_named`] is evaluating.
struct Connection<'a> {
    source: IpAddr,
    destination: IpAddr,
    /// The names that the source has resolved to the destination.
    names: &'a [Arc<str>],
    protocol: Option<Protocol>,
    port: Option<u16>,
}

impl RuleSet {
    /// Evaluates a new connection between two addresses. A connection between nodes must be allowed
    /// by both nodes.
    ///
    /// `protocol` is `None` for protocols without ports, such as ICMP. Without a port, only rules
    /// for all ports match.
    ///
    /// Equal addresses stand for a pod that reaches itself through a Service, which only
    /// ClusterNetworkPolicies can deny. Packets to a pod's own address never leave the pod.
    pub fn decide(
        &self,
        source: IpAddr,
        destination: IpAddr,
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> Decision {
        self.decide_named(source, destination, &[], protocol, port)
    }

    /// Like [`Self::decide`], but for a source that resolved these domain names to the destination.
    pub fn decide_named(
        &self,
        source: IpAddr,
        destination: IpAddr,
        names: &[Arc<str>],
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> Decision {
        let connection = Connection {
            source,
            destination,
            names,
            protocol,
            port,
        };
        let egress = match self.follow_chains(Direction::Egress, &connection) {
            ControlFlow::Continue(allowing_rule) => allowing_rule,
            ControlFlow::Break(decision) => return decision,
        };
        let ingress = match self.follow_chains(Direction::Ingress, &connection) {
            ControlFlow::Continue(allowing_rule) => allowing_rule,
            ControlFlow::Break(decision) => return decision,
        };
        Decision::Allowed { egress, ingress }
    }

    /// Follows the chains for one direction. Returns `Break` with the decision if the connection is
    /// refused or pending. Otherwise returns `Continue` with the rule that allowed it, if any.
    fn follow_chains(
        &self,
        direction: Direction,
        connection: &Connection<'_>,
    ) -> ControlFlow<Decision, Option<ChainRule>> {
        let Connection {
            source,
            destination,
            names,
            protocol,
            port,
        } = *connection;
        let mut next = match direction {
            Direction::Egress => self.egress.get(&source),
            Direction::Ingress => self.ingress.get(&destination),
        };
        let peer = match direction {
            Direction::Egress => destination,
            Direction::Ingress => source,
        };
        while let Some(chain) = next.and_then(|name| self.chains.get(name)) {
            let rule = chain.rules.iter().find(|rule| {
                self.matches_peer(&rule.peer, peer, names)
                    && self.matches_ports(&rule.ports, destination, protocol, port)
            });
            let verdict = rule.map_or(&chain.otherwise, |rule| &rule.verdict);
            match verdict {
                Verdict::Continue(name) => next = Some(name),
                Verdict::Allow => return ControlFlow::Continue(rule.cloned()),
                Verdict::Pending => {
                    debug_assert!(rule.is_some(), "only a rule can be pending");
                    let policy = rule.map(|rule| rule.policy.clone()).unwrap_or_default();
                    return ControlFlow::Break(Decision::Pending { direction, policy });
                }
                // NetworkPolicies cannot keep a pod from reaching itself.
                Verdict::Refuse if source == destination => break,
                Verdict::Refuse | Verdict::Deny => {
                    return ControlFlow::Break(Decision::Refused {
                        direction,
                        rule: rule.cloned(),
                        policies: chain.policies.clone(),
                    });
                }
            }
        }
        ControlFlow::Continue(None)
    }

    /// Whether a rule's peer includes `address`, which the pod has resolved from `names`.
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
                // A node's overlay address matches a block if any of the node's other addresses
                // does.
                if self.contains(all_nodes, address) {
                    self.contains(nodes, address)
                } else {
                    self.contains(networks, address)
                }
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

    /// Whether the selector's set for the element's family contains the element.
    fn has_element(&self, base: &SetBase, element: Element) -> bool {
        let name = base.for_address(element.address());
        let set = name.and_then(|name| self.sets.get(name));
        set.is_some_and(|set| set.contains(base.number, element))
    }
}
