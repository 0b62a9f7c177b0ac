//! The policies in a decision of the rules.

use policy::{Decision, Direction, Rule};

use crate::flow::Reason;

impl From<&Decision> for Reason {
    fn from(decision: &Decision) -> Self {
        let policy_of = |rule: &Option<Rule>| rule.as_ref().map(|rule| vec![rule.policy.clone()]);
        let (direction, policies) = match decision {
            Decision::Allowed { egress, ingress } => {
                return Self {
                    egress: policy_of(egress).unwrap_or_default(),
                    ingress: policy_of(ingress).unwrap_or_default(),
                    guard: None,
                };
            }
            Decision::Refused {
                direction,
                rule,
                policies,
            } => (
                direction,
                policy_of(rule).unwrap_or_else(|| policies.clone()),
            ),
            Decision::Pending { direction, policy } => (direction, vec![policy.clone()]),
        };
        let mut reason = Self::default();
        match direction {
            Direction::Egress => reason.egress = policies,
            Direction::Ingress => reason.ingress = policies,
        }
        reason
    }
}
