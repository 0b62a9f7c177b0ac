//! Checks that the kernel has the features that this configuration uses.

use installer::kernel::feature_remedy;
use local_node::kernel::uses;
use netlink::features;

use super::context::Context;
use super::problem::NodeProblem;

/// One problem for each feature that this configuration uses and the kernel lacks.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let uses = uses(context.config);
    let all: Vec<_> = uses.iter().map(|used| used.feature).collect();
    // `missing` probes the kernel, and returns `None` if we lack the privileges to do so.
    let Some(missing) = features::missing(&all) else {
        let reason = "this needs root with all capabilities";
        return Some(vec![NodeProblem::unknown("kernel features", reason)]);
    };
    let affected = uses.iter().filter(|used| missing.contains(&used.feature));
    let problems = affected.map(|used| NodeProblem {
        severity: used.severity,
        ..NodeProblem::error(
            used.feature.name,
            used.cause(),
            feature_remedy(&used.feature),
        )
    });
    Some(problems.collect())
}
