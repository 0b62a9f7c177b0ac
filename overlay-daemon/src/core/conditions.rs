//! A snapshot of what is wrong with this node. The node is ready if and only if no feature reports
//! a problem.
//!
//! Faults on other nodes, and faults that don't affect new pods, are only warnings.

use node_api::Problem;
use node_api::status::Warning;

/// The effect of a problem. Each variant includes the effects of the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::enum_variant_names, reason = "each names what is lost")]
pub enum Impact {
    /// New pods should start elsewhere: the node is not ready, and its Node is
    /// `NetworkUnavailable`. CNI STATUS succeeds, because kubelet would otherwise report the Node
    /// as `NotReady`, which takes the running pods out of their Services.
    NoNewPods,
    /// The plugins must not assign addresses: STATUS and ADD fail.
    NoAddresses,
    /// Running pods are cut off: their routes are withdrawn.
    NoTraffic,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub impact: Impact,
    pub problem: Problem,
}

/// The reports of all features.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    pub(super) problems: Vec<Condition>,
    pub(super) warnings: Vec<Warning>,
    /// The worst impact that a starting feature cannot rule out yet.
    pub(super) unknown: Option<Impact>,
}

impl Conditions {
    pub fn fail(&mut self, impact: Impact, problems: impl IntoIterator<Item = Problem>) {
        let condition = |problem| Condition { impact, problem };
        self.problems.extend(problems.into_iter().map(condition));
    }

    /// Reports something that the operator should know but that doesn't affect readiness.
    pub fn warn(&mut self, warnings: impl IntoIterator<Item = Warning>) {
        self.warnings.extend(warnings);
    }

    /// Reports that a starting feature doesn't know yet whether it has a problem with this impact.
    /// The node isn't ready, but whatever the previous daemon published stays valid, so that a
    /// restart causes no disruption.
    pub fn wait(&mut self, impact: Impact) {
        self.unknown = self.unknown.max(Some(impact));
    }

    /// Whether new pods can start and running ones are connected.
    pub fn is_ready(&self) -> bool {
        self.problems.is_empty() && self.unknown.is_none()
    }

    /// The problems, in the order of the features.
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().map(|condition| &condition.problem)
    }
}
