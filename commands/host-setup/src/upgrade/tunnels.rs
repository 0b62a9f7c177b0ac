//! Checks that a node can start the tunnels that it will need after the upgrade.

use cli_common::output::{Failure, Result};
use netlink::Handle;
use node_api::config::Config;
use node_api::names::TUNNEL;
use node_api::status::Status;
use overlay_daemon::{commands, inspect};
use provision::MissingTunnels;

use crate::tunnels::trust;

/// Returns whether a node with this configuration needs tunnels. `status` comes from the running
/// daemon, and supplies the peers' addresses.
///
/// # Errors
/// Fails if the node needs tunnels but could not start them, or if a netlink request fails.
pub fn check(config: &Config, status: Option<&Status>) -> Result<bool> {
    let mut handle = Handle::new()?;
    // Skip the check if there is no uplink. The daemon reports that problem itself.
    let Ok(uplink) = inspect::uplink(&mut handle, config) else {
        return Ok(false);
    };
    let trust = trust(config, &uplink);
    let peers = status.into_iter().flat_map(Status::peer_addresses);
    let Some(cause) = trust.cause_among(&uplink.endpoints, peers) else {
        return Ok(false);
    };
    let has_wireguard = handle.supports_link_kind("wireguard")?;
    let obstacle = local_obstacle(&mut handle, config)?;
    MissingTunnels::check(cause, config, &trust, has_wireguard, obstacle)
        .map_err(|missing| Failure::new(format!("cannot upgrade: {missing}")))?;
    Ok(true)
}

/// Checks whether a setting, a port in use or a small MTU would keep this node from starting
/// WireGuard, and returns a description of the problem. It does not check whether the kernel
/// supports WireGuard.
pub fn local_obstacle(handle: &mut Handle, config: &Config) -> Result<Option<String>> {
    if handle
        .links()?
        .iter()
        .any(|link| link.name.starts_with(TUNNEL))
    {
        return Ok(None);
    }
    if let Some(setting) = config.tunnel_obstacle(true) {
        return Ok(Some(setting.to_string()));
    }
    if let Err(problem) = commands::check_tunnel_port(config) {
        return Ok(Some(format!(
            "WireGuard {}: stop that program, or run `heddle config set wireguard_port PORT` on all nodes",
            problem.cause
        )));
    }
    // Check the MTU as if the node were exposed. That is the worst case, because an exposed node's
    // containers get the tunnels' smaller MTU.
    let exposed = Config {
        has_automatic_tunnels: true,
        trusted_networks: Some(Vec::new()),
        ..config.clone()
    };
    let uplink = inspect::uplink(handle, &exposed).ok();
    let small_mtu = uplink.and_then(|uplink| uplink.small_mtu);
    Ok(small_mtu.map(|problem| format!("WireGuard has too little room on the {problem}")))
}
