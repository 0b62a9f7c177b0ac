//! Evaluates recorded flows with the same policy compiler that the daemons use.
//!
//! A single rule set stands in for all nodes, with every pod treated as local. Rules identify pods
//! by address, and addresses are reused, so each flow first makes its own ends the owners of their
//! addresses. If flows are replayed in time order, an address changes owner only as often as it did
//! in the cluster.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use policy::{Compiler, Decision, Direction, Labels, Namespace, Protocol};

use crate::end::{End, Pod};
use crate::flow::Flow;
use crate::objects::{CurrentPods, Objects};

/// The API server sets this label on every namespace to the namespace's name.
pub(crate) const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// The compiled rules for a set of policies, plus the pods of the most recently evaluated flows.
#[derive(Debug)]
pub(crate) struct Replay<'a> {
    compiler: Compiler,
    pods: &'a CurrentPods<'a>,
    /// The namespaces that the compiler has been given.
    namespaces: HashSet<String>,
    /// The pod that the compiler has for each address.
    owners: HashMap<IpAddr, &'a Pod>,
}

impl<'a> Replay<'a> {
    /// Compiles the policies without any pod. `decide` adds the pods of each flow.
    pub fn new(objects: &Objects, pods: &'a CurrentPods<'a>) -> Self {
        let mut compiler = Compiler::default();
        for namespace in &objects.namespaces {
            compiler.set_namespace(namespace.clone());
        }
        for policy in &objects.policies {
            compiler.set_policy(policy);
        }
        for policy in &objects.cluster_policies {
            compiler.set_cluster_policy(policy);
        }
        // Don't call `set_nodes`: flows contain the nodes' underlay addresses, which are what an
        // `ipBlock` is compared with.
        compiler.set_labeled_nodes(objects.nodes.clone());
        let names = objects.namespaces.iter().map(|found| found.name.clone());
        Self {
            compiler,
            pods,
            namespaces: names.collect(),
            owners: HashMap::new(),
        }
    }

    /// Evaluates a flow, after making its ends the owners of their addresses.
    pub fn decide(&mut self, flow: &'a Flow) -> Decision {
        for end in [&flow.client, &flow.server] {
            self.set_owner(end.address, self.pods.of(end).map(Arc::as_ref));
        }
        let direct = self.decide_from(&flow.client, flow);
        let Some(node) = flow.masqueraded_by.as_deref() else {
            return direct;
        };
        // The egress rules apply before masquerading.
        if matches!(
            direct,
            Decision::Refused {
                direction: Direction::Egress,
                ..
            }
        ) {
            return direct;
        }
        // The ingress rules see the node instead of the client.
        self.set_owner(node.address, None);
        self.decide_from(node, flow)
    }

    /// Evaluates a connection from `source` to the flow's server and port.
    fn decide_from(&self, source: &End, flow: &Flow) -> Decision {
        let protocol = Protocol::from_number(flow.protocol);
        // All recorded names and aliases count, even if their DNS answers had expired.
        let names = flow
            .dns
            .as_ref()
            .map(|dns| dns.all_names())
            .unwrap_or_default();
        self.compiler.rules().decide_named(
            source.address,
            flow.server.address,
            &names,
            protocol,
            flow.port,
        )
    }

    /// Makes `pod` the owner of an address in the rules; with `None`, the address belongs to no
    /// pod.
    fn set_owner(&mut self, address: IpAddr, pod: Option<&'a Pod>) {
        let is_unchanged = match (self.owners.get(&address), pod) {
            (Some(old), Some(new)) => {
                // These are the only pod properties that policies depend on.
                old.namespace == new.namespace && old.labels == new.labels && old.ports == new.ports
            }
            (old, new) => old.is_none() && new.is_none(),
        };
        if is_unchanged {
            return;
        }
        // Use the address as the UID, so that the pod replaces the previous owner.
        let uid = address.to_string();
        if let Some(pod) = pod {
            let namespace = pod.namespace.clone().unwrap_or_default();
            self.add_missing_namespace(&namespace);
            self.owners.insert(address, pod);
            self.compiler.set_pod(policy::Pod {
                uid: uid.into(),
                namespace,
                name: pod.name.clone(),
                labels: pod.labels.clone(),
                addresses: vec![address],
                is_host_network: false,
                is_local: true,
                has_ended: false,
                created: 0,
                ports: pod.ports.clone(),
            });
        } else {
            self.owners.remove(&address);
            self.compiler.remove_pod(&uid);
        }
        // Taking the changes updates the chains. The result is unused, since there is no kernel to
        // write it to.
        self.compiler.take_changes();
    }

    /// Adds a namespace that has been deleted since the flow was recorded. Its only known label is
    /// the name label.
    fn add_missing_namespace(&mut self, name: &str) {
        let is_missing = self.namespaces.insert(name.to_owned());
        if is_missing {
            self.compiler.set_namespace(Namespace {
                name: name.to_owned(),
                labels: Labels::from([(NAMESPACE_NAME.to_owned(), name.to_owned())]),
            });
        }
    }
}
