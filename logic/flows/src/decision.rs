//! Converts a policy decision into a flow's [`Reason`], which names the deciding policies.

use std::sync::Arc;

use policy::{Decision, Direction};

use crate::flow::Reason;

impl From<&Decision> for Reason {
    fn from(decision: &Decision) -> Self {
        match decision {
            Decision::Allowed { egress, ingress } => Self {
                egress: egress.iter().map(|rule| rule.policy.clone()).collect(),
                ingress: ingress.iter().map(|rule| rule.policy.clone()).collect(),
                guard: None,
            },
            Decision::Refused {
                direction,
                rule,
                policies,
            } => match rule {
                Some(denying) => in_direction(*direction, vec![denying.policy.clone()]),
                // No rule allows the connection, so all policies that isolate the pod are the
                // reason.
                None => in_direction(*direction, policies.clone()),
            },
            Decision::Pending { direction, policy } => {
                in_direction(*direction, vec![policy.clone()])
            }
        }
    }
}

fn in_direction(direction: Direction, policies: Vec<Arc<str>>) -> Reason {
    let mut reason = Reason::default();
    match direction {
        Direction::Egress => reason.egress = policies,
        Direction::Ingress => reason.ingress = policies,
    }
    reason
}
