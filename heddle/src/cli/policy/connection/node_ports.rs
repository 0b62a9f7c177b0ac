//! Verdicts about NodePorts. A node masquerades their clients, so the address that an endpoint's
//! policies see is not always known.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use itertools::Itertools;
use policy::{Decision, Protocol};

use super::{ExplainedVerdict, Tracer};

const USUAL_NODE_PORTS: RangeInclusive<u16> = 30000..=32767;

impl Tracer<'_> {
    /// Every node serves the same NodePorts, so this node's rules tell.
    pub(super) fn is_node_port_of_other_node(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> bool {
        // We know only one address of each node, so the usual range counts at any address.
        let is_usual = port.is_some_and(|(_, number)| USUAL_NODE_PORTS.contains(&number));
        let is_elsewhere = !self.is_pod(destination) && !self.local.all.contains(&destination);
        if !(self.other_nodes.contains(&destination) || is_usual && is_elsewhere) {
            return false;
        }
        let own = self.local.all.iter();
        own.filter(|own| own.is_ipv4() == destination.is_ipv4())
            .flat_map(|own| self.service_ports(source, *own))
            .any(|served| port == Some((served.protocol, served.port)))
    }

    /// The verdict for one endpoint of a NodePort on this node. Policies here see the client before
    /// this node masquerades it, but those of other nodes afterwards.
    pub(super) fn node_port_verdict(
        &self,
        source: IpAddr,
        endpoint: IpAddr,
        port: (Protocol, u16),
    ) -> ExplainedVerdict {
        let verdict = self.verdict(source, endpoint, Some(port));
        if self.is_remote_pod(endpoint) {
            return verdict.with_unknown_ingress(
                "the endpoint's node can see an address of this node instead of the client's: trace from that address there",
            );
        }
        let rules = &self.description.rules;
        let (protocol, number) = port;
        let decision = rules.decide_named(source, endpoint, &[], Some(protocol), Some(number));
        let is_unrestricted = matches!(decision, Decision::Allowed { ingress: None, .. });
        if self.is_remote_pod(source) && !is_unrestricted {
            return ExplainedVerdict {
                is_allowed: false,
                explanation: format!(
                    "unknown: the client's node can masquerade it, so also trace from that node's address; with its own address: {}",
                    verdict.explanation
                ),
            };
        }
        verdict
    }

    fn is_remote_pod(&self, address: IpAddr) -> bool {
        let mut local_pods = self.description.pods.values().flatten();
        self.is_pod(address) && !self.local.all.contains(&address) && !local_pods.contains(&address)
    }
}

impl ExplainedVerdict {
    /// Withdraws a verdict that allows the connection, because a part of it cannot be known.
    pub(super) fn with_unknown_ingress(self, reason: &str) -> Self {
        if !self.is_allowed {
            return self;
        }
        Self {
            is_allowed: false,
            explanation: format!("unknown: egress is not refused here, but {reason}"),
        }
    }
}
