//! Finds leases without a pod, pods without a lease, and an exhausted address range.

use super::context::Context;
use super::disks;
use super::problem::NodeProblem;
use crate::inventory::Inventory;

/// The maximum number of addresses or interfaces to list by name.
const LISTED: usize = 5;

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let mut problems: Vec<_> = disks::of_leases(context).into_iter().collect();
    let inventory = match Inventory::read(&mut context.route, context.config) {
        Ok(inventory) => inventory,
        Err(error) => {
            problems.push(NodeProblem::unknown("leases", error));
            return Some(problems);
        }
    };
    problems.extend(full_range(context, &inventory));
    let unused: Vec<_> = inventory
        .unused()
        .iter()
        .map(|lease| lease.address.to_string())
        .collect();
    if !unused.is_empty() {
        problems.push(NodeProblem::error(
            "leases",
            format!(
                "{} of {} belong to no {workload} on this node: {}",
                unused.len(),
                inventory.leases.len(),
                list(&unused)
            ),
            "heddle gc --dry-run, then heddle gc",
        ));
    }
    let unleased = inventory.unleased();
    if !unleased.is_empty() {
        let remedy = if context.has_kubernetes() {
            "delete these pods, so that they are recreated"
        } else {
            "recreate these containers"
        };
        problems.push(NodeProblem::error(
            "leases",
            format!(
                "{} {workload}s have no lease, so another {workload} may get their address: {}",
                unleased.len(),
                list(&unleased)
            ),
            remedy,
        ));
    }
    Some(problems)
}

/// An error if all IPv4 addresses of this node are leased. IPv6 ranges cannot be exhausted.
fn full_range(context: &Context, inventory: &Inventory) -> Option<NodeProblem> {
    let workload = context.workload();
    let size = context.daemon_status()?.ipv4_capacity();
    let leases = inventory.leases.iter();
    let used = leases.filter(|lease| lease.address.is_ipv4()).count() as u64;
    let relief = if context.has_kubernetes() {
        "move pods to other nodes: kubectl cordon NODE"
    } else {
        "start new containers on other nodes"
    };
    // The size is 0 on a node without an IPv4 pod CIDR.
    (size > 0 && used >= size).then(|| {
        NodeProblem::error(
            "leases",
            format!("all {size} IPv4 addresses of this node are leased, so the next {workload} gets none"),
            format!("heddle gc removes leases of deleted {workload}s; if there are none, {relief}"),
        )
    })
}

/// The first [`LISTED`] names, with an ellipsis if there are more.
fn list(names: &[impl AsRef<str>]) -> String {
    let listed: Vec<_> = names.iter().take(LISTED).map(AsRef::as_ref).collect();
    let more = if names.len() > LISTED { " …" } else { "" };
    format!("{}{more}", listed.join(" "))
}
