//! `heddle join` on a host that is not in a cluster, or whose previous `join` did not finish.

use cli_common::output::{Failure, Result, print, print_error};
use local_node::kernel::check_kernel_usable;
use node_api::Problem;
use node_api::config::{Config, ConfigText, PublicAddress};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::commands::{
    Admission, Introduction, Token, TunnelNeed, end_installation, find_public_address,
    preview_admission, request_admission, resolve_reach, vpn_to_issuer,
};

use super::admission::{accept_name, check_tunnels, is_host_name, keep_encryption};
use crate::draft::{Draft, check_ports_free, set_public_address};
use crate::launch::{Launcher, NewConfig};
use crate::readiness::Role;
use crate::systemd::has_unit;
use crate::{firewall, service};

/// `heddle join` waits until the node knows this many peers, or all running nodes if there are
/// fewer.
const AWAITED_PEERS: usize = 2;

/// Joins this host to the cluster as a new node. `attempt` is the configuration from an earlier,
/// unfinished `join`, if any. Returns false if this call changed nothing, which happens if the new
/// configuration equals `attempt` and heddle.service does not run the daemon.
pub async fn join_as_new(
    token: &Token,
    text: ConfigText,
    launcher: &Launcher<'_>,
    attempt: Option<&Config>,
) -> Result<bool> {
    let settings = launcher.settings;
    let is_host_name = is_host_name(&text, settings);
    let has_suffix = text.has_generated_name();
    let mut draft = Draft::new(text, settings, launcher.options)?;
    // Admission consumes one use of the token, so first check for the kernel features that every
    // cluster needs.
    let minimal = Config {
        masquerade: false,
        ..Config::default()
    };
    check_kernel_usable(&minimal).map_err(unsuitable)?;
    let host = Introduction {
        node_name: draft.node_name.clone(),
        is_host_name,
        has_suffix,
        needs_tunnel: preview_tunnels(token, draft.clone()).await?,
        ..Introduction::default()
    };
    let mut admission = request_admission(token, &host).await?;
    accept_name(&host, &mut admission)?;
    if let Some(attempt) = attempt {
        keep_encryption(attempt, &mut admission);
    }
    if let Some(vpn) = vpn_to_issuer(token, &admission)?
        && let Some(remark) = draft.consider_vpn(&vpn)?
    {
        print(&remark)?;
    }
    let (predicted, uplink) = draft.predict(&admission.settings).map_err(unsuitable)?;
    let need = check_tunnels(&predicted, &uplink, &admission).map_err(unsuitable)?;
    // If systemd starts the daemon, the daemon reports this problem itself.
    if let Some(problem) = uplink.small_mtu
        && !has_unit(settings)
    {
        print_error(&format!("warning: {problem}"));
    }
    let (mut text, config) = draft.complete(&admission.settings).map_err(unsuitable)?;
    let mode = EncryptionMode::new(&config, need.is_some());
    if is_host_name {
        text.mark_name_as_generated();
    }
    // Check that a DNS name in `public_address` resolves. We discard the address, so we pass no
    // preferred one.
    resolve_reach(&config, None).await.map_err(unsuitable)?;
    match attempt {
        // The configuration is unchanged, so don't stop the daemon: without the unit, nothing would
        // start it again.
        Some(attempt)
            if !has_unit(settings)
                && *attempt == config
                && EncryptionMode::stored(attempt) == mode =>
        {
            return Ok(false);
        }
        Some(attempt) => service::stop_daemon(settings, attempt).await?,
        None => check_ports_free(&config, mode).await.map_err(unsuitable)?,
    }
    let test_ports = async {
        // Open the firewall first, or a closed port would make this host appear to be behind NAT.
        launcher.open_firewall(&config, mode).await?;
        Result::Ok(find_public_address(token, &admission, &config, mode).await?)
    };
    let public_address = test_ports.await.inspect_err(|_| close_firewall(&config))?;
    set_public_address(&mut text, public_address.as_ref())?;
    if let Some(attempt) = attempt {
        end_installation(attempt)?;
    }
    if let Some(address) = &public_address
        && let Some(remark) = reachability_remark(address, &admission)
    {
        print(remark)?;
    }
    let role = Role::Joining(admission.nodes.min(AWAITED_PEERS));
    let has_tunnels = mode.has_tunnels();
    let new = NewConfig { text, has_tunnels };
    launcher.run(Some(&new), role).await?;
    Ok(true)
}

/// Whether the traffic to the issuer needs WireGuard. To find out, this requests a preview of the
/// admission, which doesn't count as a use of the token. Fails if this host would need WireGuard
/// but cannot start it.
async fn preview_tunnels(token: &Token, mut draft: Draft) -> Result<bool> {
    let Some(preview) = preview_admission(token).await? else {
        return Ok(false);
    };
    if let Some(vpn) = vpn_to_issuer(token, &preview)? {
        draft.consider_vpn(&vpn)?;
    }
    let (config, uplink) = draft.predict(&preview.settings).map_err(unsuitable)?;
    let need = check_tunnels(&config, &uplink, &preview).map_err(unsuitable)?;
    Ok(matches!(need, Some(TunnelNeed::Issuer(_))))
}

/// A message that tells the operator how other nodes reach this host, according to the detected
/// `address`.
fn reachability_remark(address: &PublicAddress, admission: &Admission) -> Option<&'static str> {
    let is_by_ipv6 = admission.is_by_global_ipv6();
    match address {
        PublicAddress::Auto if is_by_ipv6 => Some("the other nodes reach this host over IPv6"),
        PublicAddress::Hidden if is_by_ipv6 => Some(
            "this host accepts no incoming connections over IPv6\n\
             it connects out to the other nodes, or reaches them through an elector",
        ),
        PublicAddress::Auto => Some("this host is behind NAT, and its router forwards the ports"),
        PublicAddress::Hidden => Some(
            "this host is behind NAT, and accepts no incoming connections\n\
             it connects out to the other nodes, or reaches them through an elector",
        ),
        _ => None,
    }
}

/// Removes our firewall rules. Called if the join fails before the configuration is written, so
/// that no ports stay open.
fn close_firewall(config: &Config) {
    if let Err(error) = firewall::close(config) {
        print_error(&format!("warning: {error}"));
    }
}

/// Builds the error for a host that can't run with the cluster's configuration. A joining host
/// cannot change `cluster_cidrs`, so a problem with that setting gets a different remedy than
/// usual.
fn unsuitable(mut problem: Problem) -> Failure {
    if problem.subject == "\"cluster_cidrs\"" {
        problem.remedy = Some(
            "renumber that network, or create the cluster with `heddle init --cidr CIDR`".into(),
        );
    }
    Failure::configuration(format!("cannot join: {problem}"))
}
