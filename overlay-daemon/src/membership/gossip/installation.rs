//! Determines this host's cluster status from `state_dir`, and creates a new installation's initial
//! state.
//!
//! A missing state file means a first start only if nothing else shows that the host was a node.

use std::io;
use std::path::Path;

use cni::files;
use gossip::election::Election;
use gossip::{Arrival, PersistentState, PrivateKey, PublicKey};
use node_api::Problem;
use node_api::config::Config;
use node_api::state_files::{GOSSIP, NODE, NODE_KEY};
use node_host::leases::leases;

use super::state_file;
use crate::core::state_files;
use crate::system::random::random;

/// A configured host's status in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallationState {
    /// The host has not met the cluster yet.
    New,
    /// The host was admitted by a token, but has never had a CIDR, so it has nothing to lose.
    Joining,
    /// As far as the host knows, it is the member with this key.
    Joined(PublicKey),
    /// The host was removed, or its state is damaged.
    Ended,
    /// The host lost its state and has not been granted a CIDR since.
    Lost,
}

pub fn installation_state(config: &Config) -> InstallationState {
    let state = match state_file::load(&GOSSIP.path(&config.state_dir)) {
        Ok(Some(state)) => state,
        Ok(None) if was_node(config) => return InstallationState::Lost,
        Ok(None) => return InstallationState::New,
        // The daemon won't start with this file either, and reports the cause.
        Err(_) => return InstallationState::Ended,
    };
    match state.private_key.as_ref().map(PrivateKey::public) {
        Some(key) if state.removals.iter().any(|removal| removal.key == key) => {
            InstallationState::Ended
        }
        _ if state.claim.is_none() && state.arrival == Arrival::Lost => InstallationState::Lost,
        _ if state.arrival == Arrival::Joined && !state.is_claim_kept && !was_node(config) => {
            InstallationState::Joining
        }
        // A host that has a claim or knows another node has met the cluster.
        Some(key) if state.claim.is_some() || !state.known.is_empty() => {
            InstallationState::Joined(key)
        }
        _ => InstallationState::New,
    }
}

/// Writes the initial state for `heddle init` or `heddle join`, unless a state file exists.
pub fn begin_installation(config: &Config, arrival: Arrival) -> Result<(), Problem> {
    let path = GOSSIP.path(&config.state_dir);
    if path.exists() {
        return Ok(());
    }
    let state = first_state(config, arrival)?;
    serde_json::to_vec(&state)
        .map_err(io::Error::from)
        .and_then(|bytes| state_files::write_blocking(&path, &bytes))
        .map_err(|error| Problem::new(path.display(), format!("cannot write it: {error}")))
}

/// Discards this node's identity. The daemon must not be running. A damaged file is renamed rather
/// than deleted.
pub fn end_installation(config: &Config) -> Result<(), Problem> {
    let path = GOSSIP.path(&config.state_dir);
    let removed = if state_file::load(&path).is_ok() {
        std::fs::remove_file(&path)
    } else {
        // `set_aside` leaves an empty file in place, so remove it.
        files::set_aside(&path).and_then(|_| std::fs::remove_file(&path))
    };
    match removed {
        Err(error) if !files::is_missing(&error) => {
            let cause = format!("cannot remove it: {error}");
            Err(Problem::new(path.display(), cause))
        }
        _ => Ok(()),
    }
}

/// The state with which the daemon starts if there is no file; `None` at a first start.
pub(super) fn replace_missing_state(config: &Config) -> Result<Option<PersistentState>, Problem> {
    if !was_node(config) {
        return Ok(None);
    }
    tracing::warn!(
        "{} is missing, although this host was a node: it returns as a new one",
        GOSSIP.path(&config.state_dir).display()
    );
    first_state(config, Arrival::Lost).map(Some)
}

/// Deletes the key left by another membership source, which would mask a later loss of the state.
pub(super) fn forget_other_source(config: &Config) {
    let path = NODE_KEY.path(&config.state_dir);
    if let Err(error) = std::fs::remove_file(&path)
        && !files::is_missing(&error)
    {
        tracing::warn!(file = %path.display(), %error, "cannot delete this node's outdated key");
    }
}

/// Whether this host ever got a CIDR through gossip. The conflist survives even the loss of the
/// whole `state_dir`. Only the other membership sources create `NODE_KEY`, so if that file exists,
/// the traces came from one of them.
fn was_node(config: &Config) -> bool {
    // A path that cannot be examined counts as missing.
    let is_file = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|metadata| metadata.is_file())
    };
    let traces = [NODE.path(&config.state_dir), config.conflist_path()];
    traces.iter().any(|path| is_file(path)) && !is_file(&NODE_KEY.path(&config.state_dir))
}

/// The state of a new installation, with a random instance number.
fn first_state(config: &Config, arrival: Arrival) -> Result<PersistentState, Problem> {
    Ok(PersistentState {
        instance: u64::from_be_bytes(random()?),
        election: Election {
            written: config.electors.clone(),
            ..Election::default()
        },
        arrival,
        former_slot: slot_with_pods(config),
        ..PersistentState::default()
    })
}

/// The slot that contains this host's leases. If they are unreadable, the node gets a new slot.
fn slot_with_pods(config: &Config) -> Option<u32> {
    let leases = leases(&config.network)
        .inspect_err(|problem| {
            tracing::warn!("cannot look for this host's former subnet: {problem}")
        })
        .ok()?;
    let address = leases.first()?.address;
    (0..config.slots()).find(|slot| {
        let cidrs = config.cidrs_of_slot(*slot);
        cidrs.iter().any(|cidr| cidr.contains(address))
    })
}
