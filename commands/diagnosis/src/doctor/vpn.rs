//! Whether a node that relies on a VPN for encryption keeps its traffic inside that VPN.

use node_api::config::Encryption;
use node_api::status::Status;
use overlay_daemon::inspect;

use super::context::Context;
use super::problem::NodeProblem;

/// Returns `None` unless the host's uplink is a VPN and Heddle may send unencrypted packets.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    // The `daemon` check reports a missing uplink.
    let uplink = inspect::uplink(&mut context.route, config).ok()?;
    let encrypts_everything = config.encryption == Encryption::Required
        || context
            .daemon_status()
            .is_some_and(Status::encrypts_everything);
    if !uplink.is_vpn || encrypts_everything || context.has_kubernetes() {
        return None;
    }
    if config.underlay.is_some() {
        return uplink
            .is_confined
            .then(|| past_drops(context, &uplink.name));
    }
    let name = &uplink.name;
    Some(vec![NodeProblem::warning(
        name,
        "\"underlay\" is not set, so if this VPN stops, container traffic takes the default route unencrypted",
        format!("if the nodes connect only through this VPN: heddle config set underlay {name}"),
    )])
}

/// Every VPN outage causes some drops, so old drops are not a problem. The `drops` check warns
/// about recent ones.
fn past_drops(context: &mut Context, interface: &str) -> Vec<NodeProblem> {
    match inspect::vpn_only_drops(&mut context.nft) {
        Ok(0) => Vec::new(),
        Ok(count) => vec![NodeProblem::ok(
            interface,
            format!("{count} packets that would have left the VPN were dropped"),
        )],
        Err(error) => vec![NodeProblem::unknown("dropped packets", error)],
    }
}
