//! Suggests NetworkPolicies that allow a namespace's observed traffic, plus DNS.
//!
//! Each workload gets one policy with everything it needs. The last policy isolates all remaining
//! pods, so creating the policies in order interrupts no traffic.
//!
//! The `Learner` in `needs` turns each allowed flow into a workload's permission. `catalog` chooses
//! each workload's selector, and `hosts` chooses the peers for ends that are not pods. The `Writer`
//! then names and assembles the policies.
//!
//! - A *peer* is an element of `from` or `to` in a suggested rule.
//! - A *note* tells the user where a rule allows more than was observed.
//! - A label is *stable* if a replacement of the pod has it too, and *lasting* if the next release
//!   keeps it as well.

mod blocks;
mod catalog;
mod domains;
mod hosts;
mod labels;
mod needs;
mod permissions;
mod selector;
mod writer;

use std::sync::Arc;

use policy::ClusterNetworkPolicy;

use self::catalog::Catalog;
use self::hosts::Hosts;
use self::needs::{DNS_LABEL, DNS_NAMESPACE, Learner, is_dns_server};
pub use self::writer::SuggestedPolicy;
use self::writer::Writer;
use crate::basis::{Basis, MIN_PERIOD};
use crate::cluster_facts::ClusterFacts;
use crate::end::{End, Pod};
use crate::flow::{Flow, Verdict};
use crate::listing::Listing;
use crate::objects::{CurrentPods, Objects};
use crate::wording::count;

/// The policies for one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    /// The policies for flows with domain names. Create these first.
    pub cluster_policies: Vec<SuggestedPolicy<ClusterNetworkPolicy>>,
    /// The NetworkPolicies, in the order in which to create them.
    pub policies: Vec<SuggestedPolicy>,
    /// The number of allowed flows of the namespace.
    pub flows: usize,
    /// Where the policies allow more or less than was observed.
    pub notes: Vec<String>,
    pub basis: Basis,
}

impl Suggestion {
    /// Suggests policies for a namespace from the flows in `listing`. `pods` are the pods that
    /// currently exist.
    pub fn new(
        namespace: &str,
        objects: &Objects,
        pods: &[Arc<Pod>],
        listing: &Listing,
        facts: &ClusterFacts,
    ) -> Self {
        let current = CurrentPods::new(pods);
        let is_own = |end: &End| {
            end.pod
                .as_ref()
                .is_some_and(|pod| pod.namespace.as_deref() == Some(namespace))
        };
        let flows = listing
            .flows
            .iter()
            .filter(|flow| is_own(&flow.client) || is_own(&flow.server));
        let (allowed, left_out): (Vec<&Flow>, Vec<_>) =
            flows.partition(|flow| flow.verdict == Verdict::Allowed && !flow.unanswered);

        // Consider both current and recorded pods: a selector must also exclude idle workloads, and
        // workloads that run only occasionally.
        let ends = listing
            .flows
            .iter()
            .flat_map(|flow| [&flow.client, &flow.server]);
        let known_pods = || {
            pods.iter()
                .chain(ends.clone().filter_map(|end| current.of(end)))
        };
        let mut learner = Learner::new(
            namespace,
            &current,
            Hosts::new(objects, facts),
            Catalog::new(known_pods(), facts),
        );
        for flow in &allowed {
            learner.learn(flow);
        }
        for server in known_pods().filter(|pod| is_dns_server(pod)) {
            learner.learn_dns_server(server);
        }
        let (needs, mut notes) = learner.finish();

        let mut writer = Writer::new(
            namespace,
            objects,
            needs::dns(&facts.dns_caches),
            &mut notes,
        );
        // The policies are listed by the names of their workloads.
        let mut needs = Vec::from_iter(needs);
        needs.sort_by_cached_key(|(_, needs)| {
            needs
                .workloads
                .first()
                .map(|first| (first.name.clone(), first.kind.clone()))
        });
        let mut cluster_policies = Vec::new();
        for (selector, needs) in needs {
            let for_domains = writer.add_workload(selector.to_api(), needs);
            cluster_policies.extend(for_domains);
        }
        let policies = writer.finish();
        if !known_pods().any(|pod| is_dns_server(pod)) {
            let (key, value) = DNS_LABEL;
            notes.push(format!(
                "no pod in {DNS_NAMESPACE} has the label {key}={value}: adapt the rules for port 53 to the cluster's DNS server"
            ));
        }
        if !left_out.is_empty() {
            notes.push(format!(
                "left out: {}",
                count(left_out.len() as u64, "refused or unanswered flow")
            ));
        }
        let mut basis = Basis::new(objects, listing, MIN_PERIOD);
        basis.problems.extend_from_slice(&facts.problems);
        Self {
            cluster_policies,
            policies,
            flows: allowed.len(),
            notes,
            basis,
        }
    }
}
