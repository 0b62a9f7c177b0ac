//! Pods that have reached the limit of connections.

use std::net::IpAddr;

use node_host::leases;
use overlay_daemon::inspect;

use super::context::Context;
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let limit = context.config.connection_limit()?;
    let addresses = inspect::blocked_addresses(&mut context.nft).unwrap_or_default();
    let leases = leases::leases(&context.config.network).unwrap_or_default();
    let problem = |address: IpAddr| {
        let mut leases = leases.iter();
        let lease = leases.find(|lease| lease.address == address);
        let owner = lease.and_then(|lease| lease.owner.as_ref());
        let pod = owner.map_or_else(|| address.to_string(), |owner| owner.0.container_id.clone());
        Problem::error(
            format!("pod {pod}"),
            format!("it has reached the limit of {limit} connections, so new ones are dropped"),
            format!(
                "conntrack -L -s {address} shows them; \"max_connections_per_pod\" is the limit"
            ),
        )
    };
    Some(addresses.into_iter().map(problem).collect())
}
