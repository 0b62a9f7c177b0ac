//! Adds the rules that a node needs to ufw and firewalld, and removes them again. Both firewalls
//! keep the rules across reloads and reboots. We mark our rules, with a comment in ufw and with a
//! priority in firewalld. So we need no state of our own, and never change an administrator's rule.
//!
//! An *opening* describes packets that the firewall has to accept: either packets to this host's
//! ports, or packets forwarded from or to a cluster CIDR.
//!
//! If the cluster runs over a VPN, we open the ports only on the VPN. But if we have already opened
//! them to everyone, they stay open, because another node may depend on that.

mod firewalld;
mod ufw;

use cli_common::output::{Failure, Result, print};
use local_node::api;
use local_node::firewall::{blockades, blockades_in_use, openings, vpn_interfaces};
use netlink::Handle;
use node_api::config::Config;
use node_api::status::Status;
use node_api::tunnels::EncryptionMode;

use crate::tunnels::expected_mode;

/// A callback that gets the firewall's name and a description of each new rule.
type Report<'a> = &'a dyn Fn(&str, &str) -> Result<()>;

/// Updates our rules in each active firewall, and prints the changes.
pub async fn open(config: &Config, mode: EncryptionMode) -> Result<()> {
    open_and_report(config, mode, &print_rule).await
}

/// Like [`open`], but passes the new rules to `report`.
pub async fn open_and_report(
    config: &Config,
    mode: EncryptionMode,
    report: Report<'_>,
) -> Result<()> {
    // Only a running daemon knows the node's CIDRs and its peers.
    let status = api::status(config).await.ok();
    let vpn = vpn_interfaces(&mut Handle::new()?, config, status.as_ref())?;
    let own_cidrs = status.map(|it| it.pod_cidrs).unwrap_or_default();
    let needed = openings(config, mode);
    ufw::open(&needed, vpn.as_deref(), report).map_err(with_remedy)?;
    ufw::close_unneeded_routes(&needed, vpn.as_deref()).map_err(with_remedy)?;
    firewalld::restrict_trusted_zone(config, mode, &own_cidrs, report).map_err(with_remedy)?;
    firewalld::open(config, &needed, vpn.as_deref(), report).map_err(with_remedy)
}

fn print_rule(firewall: &str, rule: &str) -> Result<()> {
    print(&format!("opened in {firewall}: {rule}"))
}

fn with_remedy(error: Failure) -> Failure {
    Failure::new(format!(
        "{error}: fix that, or open the ports yourself and use --no-firewall"
    ))
}

/// Returns the name of the firewall if it blocks the cluster's traffic because our rules are
/// missing. If a firewall has none of our rules, we assume that the administrator manages it. Such
/// a firewall is reported only if it is certain to block traffic between nodes or between
/// containers.
pub fn closed_firewall(config: &Config, status: Option<&Status>) -> Result<Option<&'static str>> {
    let mut found = blockades(config, status)?;
    if !found.is_empty() && !has_rules()? {
        found = blockades_in_use(config, status)?;
        found.retain(|it| it.is_certain && (it.separates_nodes() || it.separates_containers()));
        // Ignore the policy of iptables' FORWARD chain, which the daemon overrides itself.
        found.retain(|it| !it.is_opened_by_daemon(config));
    }
    if found.iter().any(|it| it.is_certain && it.is_of_firewalld()) {
        return Ok(Some("firewalld"));
    }
    let vpn = vpn_interfaces(&mut Handle::new()?, config, status)?;
    let needed = openings(config, EncryptionMode::stored(config));
    let is_closed = !found.is_empty() && ufw::lacks_rules(&needed, vpn.as_deref())?;
    Ok(is_closed.then_some("ufw"))
}

/// Whether a configuration change requires different rules.
pub fn needs_update(old: &Config, new: &Config) -> bool {
    // If the firewall cannot be inspected, return true, so that `open` runs and reports the error.
    if openings(old, expected_mode(old)) != openings(new, expected_mode(new)) {
        // Setting `public_address` may add WireGuard's port. That is no reason to take over a
        // firewall that the administrator manages, so update it only if it has our rules.
        return old.public_address == new.public_address || has_rules().unwrap_or(true);
    }
    leaves_vpn_rules_behind(old, new).unwrap_or(true)
}

fn leaves_vpn_rules_behind(old: &Config, new: &Config) -> Result<bool> {
    let mut route = Handle::new()?;
    let old_vpn = vpn_interfaces(&mut route, old, None)?;
    let leaves_vpn = old_vpn.is_some() && old_vpn != vpn_interfaces(&mut route, new, None)?;
    // Leaving the VPN affects only the rules that we restricted to that VPN. If we have no such
    // rules, either the ports are open on all interfaces, or the administrator manages them.
    Ok(leaves_vpn && has_vpn_rules()?)
}

/// Whether we have any rule in an active firewall.
pub fn has_rules() -> Result<bool> {
    Ok(ufw::has_rule(|_| true)? || firewalld::has_rule(|_| true)?)
}

/// Whether one of our rules in an active firewall is restricted to a VPN.
fn has_vpn_rules() -> Result<bool> {
    Ok(ufw::has_vpn_rules()? || firewalld::has_vpn_rules()?)
}

/// Removes our rules, and returns what was removed.
pub fn close(config: &Config) -> Result<Vec<String>> {
    let mut closed = Vec::new();
    let had_ufw_rules = ufw::close()?;
    if had_ufw_rules {
        closed.push("the rules in ufw".to_owned());
    }
    // Assume tunnels, because the node may have had them when the rules were written.
    let needed = openings(config, EncryptionMode::new(config, true));
    let had_firewalld_rules = firewalld::close(&needed)?;
    if had_firewalld_rules {
        closed.push("the rules in firewalld".to_owned());
    }
    Ok(closed)
}
