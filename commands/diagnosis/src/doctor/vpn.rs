//! Whether a node that relies on a VPN for encryption has had to keep packets inside that VPN.

use node_api::config::Encryption;
use node_api::status::Status;
use overlay_daemon::inspect;

use super::context::Context;
use super::problem::NodeProblem;

/// Returns `None` unless the host's uplink is a VPN and Heddle may send unencrypted packets.
///
/// Every VPN outage causes some drops, so old drops are not a problem. The `drops` check warns
/// about recent ones.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    // The `daemon` check reports a missing uplink.
    let uplink = inspect::uplink(&mut context.route, config).ok()?;
    let encrypts_everything = config.encryption == Encryption::Required
        || context
            .daemon_status()
            .is_some_and(Status::encrypts_everything);
    if !uplink.is_vpn || encrypts_everything {
        return None;
    }
    Some(match inspect::vpn_only_drops(&mut context.nft) {
        Ok(0) => Vec::new(),
        Ok(count) => vec![NodeProblem::ok(
            uplink.name,
            format!("{count} packets that would have left the VPN were dropped"),
        )],
        Err(error) => vec![NodeProblem::unknown("dropped packets", error)],
    })
}
