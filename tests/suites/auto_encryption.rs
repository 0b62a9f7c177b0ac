//! Tests `encryption = "auto"` with the default `trusted_networks`. Plain (unencrypted) packets may
//! only pass between private addresses. The exception is a pair of nodes that the previous release
//! set up: they stay plain until their first WireGuard handshake.
mod forgery;
mod mixed;
mod plain;
mod upgrade;
pub mod witness;

use lab::overlay::{Member, NEEDS};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, nat};

/// The options of `heddle init` that select [`lab::overlay::CLUSTER`].
pub const LAB_RANGES: &str = "--cidr 10.32.0.0/16 --cidr fd32::/48";

pub fn cases() -> Vec<Case> {
    let (wireguard, previous) = (Need::Link("wireguard"), Need::Release(PREVIOUS));
    cases![
        NEEDS;
        plain::private_cluster_has_no_trace_of_wireguard,
        plain::untrusted_peers_without_keys_have_no_path,
        plain::previous_pairs_outlast_a_reboot_but_not_a_move: [previous],
        mixed::only_the_lan_is_plain_whatever_fails: nat::NEEDS.into_iter().chain([wireguard]),
        upgrade::ends_encrypted_and_has_a_way_back: [wireguard, previous],
        upgrade::passes_stateful_firewalls: [wireguard, previous],
    ]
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
