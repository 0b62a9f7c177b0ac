//! Tests `encryption = "auto"` with the default `trusted_networks`. Plain (unencrypted) packets may
//! only pass between private addresses. The exception is a pair of nodes that used to trust each
//! other's addresses: they stay plain until their first WireGuard handshake.
pub mod forgery;
mod handover;
mod mixed;
mod plain;
mod reload;
mod upgrade;
pub mod witness;

use lab::inspect::sh;
use lab::overlay::{Member, NEEDS};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, nat};

/// The options of `heddle init` that select [`lab::overlay::CLUSTER`].
pub const LAB_RANGES: &str = "--cidr 10.32.0.0/16 --cidr fd32::/48";

/// A setting that keeps a node from starting WireGuard, so that it has no key. The port is the
/// default of `probe_port`.
pub const NO_TUNNELS: &str = "wireguard_port = 7947";

pub fn cases() -> Vec<Case> {
    let (wireguard, previous) = (Need::Link("wireguard"), Need::Release(PREVIOUS));
    cases![
        NEEDS;
        plain::private_cluster_has_no_trace_of_wireguard,
        plain::untrusted_peers_without_keys_have_no_path,
        plain::pending_pairs_outlast_an_upgrade_and_a_reboot_but_not_a_move: [previous],
        mixed::only_the_lan_is_plain_whatever_fails: nat::NEEDS.into_iter().chain([wireguard]),
        handover::ends_encrypted_for_good: [wireguard],
        handover::passes_stateful_firewalls: [wireguard],
        reload::discovering_ranges_ignores_edits_on_disk,
        reload::starting_wireguard_ignores_edits_on_disk: [wireguard],
        upgrade::stays_encrypted_and_has_a_way_back: [wireguard, previous],
    ]
}

/// Runs a sed script on the node's configuration file, without a reload.
pub fn edit_config(member: &Member, script: &str) -> Result {
    let command = format!("sed -i '{script}' /etc/heddle/heddle.toml");
    sh(member.node.space(), &command).map(drop)
}

/// Waits until each peer in `paths` is established and uses the path given for it.
fn wait_for_paths(member: &Member, paths: &[(&str, &str)]) -> Result {
    member.wait_for(&format!("paths {paths:?}"), |status| {
        paths.iter().all(|(name, path)| {
            let peer = &status["peers"][name];
            peer["state"] == "established" && peer["path"] == *path
        })
    })?;
    Ok(())
}
