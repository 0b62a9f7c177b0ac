//! Finds pods that have reached the connection limit.

use std::net::IpAddr;

use node_host::leases;
use overlay_daemon::inspect;

use super::context::Context;
use super::problem::NodeProblem;
use crate::inventory::owner;

/// `None` if the node has no limit.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let limit = context.config.connection_limit()?;
    let addresses = match inspect::blocked_addresses(&mut context.nft) {
        Ok(addresses) => addresses,
        Err(error) => return Some(vec![NodeProblem::unknown("connections", error)]),
    };
    // Without the leases, we identify pods by address. The `leases` check reports the error.
    let leases = leases::leases(&context.config.network).unwrap_or_default();
    let problem = |address: IpAddr| {
        let lease = leases.iter().find(|lease| lease.address == address);
        let pod = match lease.and_then(owner) {
            Some(owner) => owner.container_id.clone(),
            None => address.to_string(),
        };
        NodeProblem::error(
            format!("{workload} {pod}"),
            format!("it has reached the limit of {limit} connections, so new ones are dropped"),
            format!(
                "conntrack -L -s {address} lists the connections; \"max_connections_per_pod\" sets the limit"
            ),
        )
    };
    Some(addresses.into_iter().map(problem).collect())
}
