//! What the operator learns about the policies: conditions and events.

use node_api::status::{PolicyState, Warning};
use node_api::{Problem, Severity};

use super::ABOUT;
use crate::core::State;
use crate::core::conditions::{Conditions, Impact};

/// We warn above this many sets, because for each change the kernel searches all of the table's
/// sets to find the right one.
const MAX_POLICY_SETS: usize = 500;

pub(super) fn conditions(state: &State, conditions: &mut Conditions) {
    let policies = state.watch::<Option<PolicyState>>();
    let Some(policies) = &*policies.borrow() else {
        return;
    };
    let problem = |cause: &str| Problem::new("NetworkPolicy", cause);
    conditions.fail(Impact::NoNewPods, policies.problem.as_deref().map(problem));
    conditions.warn(warnings(policies));
}

fn warnings(state: &PolicyState) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let mut warn = |text: String, remedy: &str| {
        warnings.push(Warning::new(ABOUT, Severity::Warning, text, remedy));
    };
    for invalid in &state.invalid {
        warn(
            format!("policy {invalid}"),
            "correct the policy; until then, this rule allows nothing",
        );
    }
    if let Some(cause) = &state.domain_problem {
        warn(
            format!("rules with domainNames allow nothing new: {cause}"),
            "they need the modules nfnetlink_queue and nft_queue, a \"domain_queue\" that no other program uses, and a DNS Service or \"trusted_resolvers\"",
        );
    }
    if let Some(cause) = &state.outdated {
        let effect = if state.provisional {
            "new connections that depend on the labels of pods of other nodes are dropped, because these pods have not been listed"
        } else {
            "changes of NetworkPolicies and pods do not arrive"
        };
        warn(
            format!("{effect}: {cause}"),
            "check that the API server is reachable and that the daemon may list and watch namespaces, pods, networkpolicies and clusternetworkpolicies",
        );
    }
    if state.unprotected_pods > 0 {
        warn(
            format!(
                "pods that bypass the policies within this node, because they were created before \"network_policy\" was enabled: {}",
                state.unprotected_pods
            ),
            "create them again, or set net.bridge.bridge-nf-call-iptables to 1",
        );
    }
    for pod in &state.pods_without_labels {
        warn(
            format!(
                "the static pod {pod} has no mirror pod, so its labels are unknown: each policy that may select it isolates it, and no rule that depends on its labels allows it"
            ),
            "see kubelet's log for why the API server does not accept the mirror pod",
        );
    }
    if state.sets > MAX_POLICY_SETS {
        warn(
            format!(
                "the policies for the pods of this node require {} sets of addresses, so that each change takes longer",
                state.sets
            ),
            &format!(
                "use fewer different ipBlocks and networks, so that there are at most {MAX_POLICY_SETS} sets"
            ),
        );
    }
    warnings
}
