//! Turns sightings into flows, with the names of pods, nodes and policies.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use flows::{End, Flow, Outcome, Service, Sighting, Verdict};
use jiff::Timestamp;
use node_api::config::Config;
use policy::Protocol;
use policy::isolation::{NO_COMMON_NETWORK, PORT_NOT_ALLOWED};
use tokio::time::timeout;
use tracing::debug;

use super::containers::Containers;
use super::nodes::NodeIndex;
use crate::core::State;
use crate::policy::{Explainer, Explanation, Owner};

/// How long sightings wait for the policies after startup. The policies fall back to their cache
/// after three seconds.
const POLICY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Naming {
    nodes: NodeIndex,
    containers: Containers,
    policies: Option<Explainer>,
}

impl Naming {
    pub fn new(config: &Config, state: &State) -> Self {
        Self {
            nodes: NodeIndex::new(&config.node_name, state),
            containers: Containers::new(config, state),
            policies: Explainer::of(state),
        }
    }

    /// Returns one flow per sighting. Service names are not filled in yet, and the flow for an
    /// answer (a SYN-ACK) has a count of 0.
    pub async fn flows(&mut self, sightings: Arc<[Sighting]>) -> Vec<Flow> {
        let mut explanations = self.explain(&sightings).await.into_iter();
        self.nodes.update();
        self.containers.refresh();
        let mut flows = Vec::with_capacity(sightings.len());
        for sighting in sightings.iter() {
            // Without policies, there are no explanations.
            let explanation = explanations.next().unwrap_or_default();
            flows.push(self.flow(sighting, explanation));
        }
        flows.retain_mut(|flow| {
            if flow.reason.guard.as_deref() != Some(NO_COMMON_NETWORK) {
                return true;
            }
            let is_allowed = self.containers.allows_port(flow);
            if is_allowed == Some(false) {
                flow.reason.guard = Some(PORT_NOT_ALLOWED.into());
            }
            // When the bridge floods a frame of an allowed connection, the rules refuse the copies
            // for the other bridge ports. Don't report those copies as refused flows.
            is_allowed != Some(true)
        });
        flows
    }

    /// This node's current pods, one entry per address, with the time of its lease.
    pub async fn local_pods(&mut self) -> Vec<(End, Timestamp)> {
        let time = Timestamp::now();
        // Reuse the naming of flow clients by making up a sighting for each address.
        let to_itself = |address| Sighting {
            time,
            client: address,
            server: address,
            protocol: 0,
            port: None,
            original: None,
            outcome: Outcome::Allowed,
            count: 0,
        };
        let sightings = self
            .containers
            .addresses()
            .into_iter()
            .map(to_itself)
            .collect();
        let flows = self.flows(sightings).await;
        let with_lease = |flow: Flow| {
            let leased = self.containers.lease_time(flow.client.address)?;
            Some((flow.client, leased))
        };
        flows.into_iter().filter_map(with_lease).collect()
    }

    /// Whether a policy refused a client that is a remote pod unknown to this node.
    pub fn lacks_remote_client(&self, flow: &Flow) -> bool {
        let Flow {
            client,
            verdict,
            reason,
            ..
        } = flow;
        *verdict == Verdict::Refused
            && reason.guard.is_none()
            && client.pod.is_none()
            && !client.is_node
            && client
                .node
                .as_ref()
                .is_some_and(|node| !self.nodes.is_own(node))
    }

    /// One explanation for each sighting. Empty without policies, or if they do not answer: the
    /// flows then lack reasons and names.
    async fn explain(&self, sightings: &Arc<[Sighting]>) -> Vec<Explanation> {
        let Some(policies) = &self.policies else {
            return Vec::new();
        };
        let explanations = timeout(POLICY_TIMEOUT, policies.explain(sightings.clone())).await;
        let Ok(Some(explanations)) = explanations else {
            debug!("the policies have not explained the latest flows");
            return Vec::new();
        };
        explanations
    }

    fn flow(&mut self, sighting: &Sighting, explanation: Explanation) -> Flow {
        let Explanation {
            client,
            server,
            mut reason,
            dns,
            ..
        } = explanation;
        let verdict = match sighting.outcome {
            Outcome::Allowed | Outcome::Accepted => Verdict::Allowed,
            Outcome::Policy => Verdict::Refused,
            Outcome::Guard(name) => {
                reason.guard = Some(name.into());
                Verdict::Refused
            }
        };
        let server = self.end(sighting.server, sighting.time, server);
        Flow {
            client: self.end(sighting.client, sighting.time, client),
            // Domain names are shown only for servers outside the cluster.
            dns: dns.filter(|_| server.node.is_none()),
            server,
            protocol: sighting.protocol,
            port: sighting.port,
            service: sighting.original.map(|original| Service {
                address: original.ip(),
                port: original.port(),
                name: None,
            }),
            masqueraded_by: None,
            verdict,
            reason,
            // A TCP attempt counts as unanswered until its SYN-ACK is recorded. The records
            // recognise a SYN-ACK by its count of 0.
            unanswered: sighting.outcome == Outcome::Allowed
                && sighting.protocol == Protocol::Tcp.number(),
            count: if sighting.outcome == Outcome::Accepted {
                0
            } else {
                sighting.count
            },
            first: sighting.time,
            last: sighting.time,
        }
    }

    /// One end of a flow, with its node and pod. `owner` is what the policies know about the
    /// address.
    fn end(&mut self, address: IpAddr, time: Timestamp, owner: Owner) -> End {
        let end = self.nodes.end(address);
        let pod = match (owner, &end.node) {
            _ if end.is_node => None,
            (Owner::Pod(pod), _) => Some(pod),
            (Owner::Container, _) => self.containers.local(address, time),
            // With policies enabled, they are the only source of pod names.
            (Owner::Unknown, Some(_)) if self.policies.is_some() => None,
            (Owner::Unknown, Some(node)) if self.nodes.is_own(node) => {
                self.containers.local(address, time)
            }
            (Owner::Unknown, Some(node)) => self.containers.remote(node, address),
            (Owner::Unknown, None) => None,
        };
        End { pod, ..end }
    }
}
