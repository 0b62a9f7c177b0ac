//! Replaces this node's WireGuard key in place, on command or when it is `key_rotation_days` old.
//!
//! After one end of a tunnel switches to the new key, the tunnel is down until the other end
//! switches too. So we first test that a new key reaches all peers, and only then switch:
//!
//! 1. The new key is written to a temporary file.
//! 2. The node publishes the new key as its *next* key, which peers don't use yet, and asks each
//!    peer whether it has received that key. This tests both the membership source and the peers'
//!    daemons.
//! 3. The node publishes the new key as its current key. Our devices switch when the membership
//!    source reports the change, which is when the peers learn of it too. The devices can't switch
//!    earlier, because gossip with hidden peers needs the old tunnels.
//! 4. Once all peers that confirmed in step 2 answer again, the new key replaces the stored one.
//!
//! If any step fails, or the daemon restarts, the node goes back to the stored key.

use std::convert::Infallible;
use std::time::Duration;

use base::Backoff;
use itertools::Itertools;
use netlink::wireguard::PublicKey;
use node_api::config::{Config, MembershipKind};
use node_api::{Problem, Severity, TunnelKeys};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::counters::{self, TunnelCounters};
use super::devices::OwnKey;
use super::key_survey::{self, Respondent};
use super::keys::{self, StagedKey};
use crate::core::State;
use crate::membership::{Membership, OwnNode};
use crate::overlay::OverlayReport;
use crate::peers::Channel;

/// How long the membership source may take to publish the next key. This is longer than gossip
/// needs to learn all nodes after the daemon starts.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(12);
/// How long peers may take to confirm the next key. WireGuard answers a packet with a keepalive
/// within 10 s (`KEEPALIVE_TIMEOUT`, drivers/net/wireguard/messages.h). By waiting longer than
/// that, we can tell a host that is off from a connected host whose daemon is down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(12);
/// How long to wait for the membership source to report the new key. After this time the devices
/// switch anyway, because the key may have been published even though the report was lost.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the reconciler may take to set the new key on the devices.
const PASS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long peers may take to answer after the switch. A hidden peer that misses our new record
/// gets it from an elector within 10 s, and WireGuard repeats a lost handshake after 5 s.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The delays between checks of the key's age. The first delay gives the daemon time to learn its
/// peers. The delay then doubles, which also spaces out the attempts after a failed rotation.
const AGE_CHECKS: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(3600));
/// The maximum number of peers that an error message lists.
const MAX_NAMES: usize = 5;

/// A request from `heddle rotate-key`, which is answered with the new public key.
#[derive(Debug)]
pub(super) struct RotateKey(pub oneshot::Sender<Result<PublicKey, RotationError>>);

/// Why a rotation failed. The node keeps its old key.
#[derive(Debug, thiserror::Error)]
pub(super) enum RotationError {
    #[error("{0}")]
    Storage(#[from] Problem),
    #[error("the new key cannot be published: {0}")]
    Unpublished(String),
    #[error("the new key cannot be published, because no other node answers: run `heddle doctor`")]
    Alone,
    #[error("cannot read the WireGuard devices: {0}")]
    Devices(String),
    #[error(
        "the new key does not reach the daemon of {}, whose containers would be cut off: run `heddle doctor` there",
        names(.0)
    )]
    Uninformed(Vec<Respondent>),
    #[error(
        "the connection to {} did not work with the new key: run `heddle doctor` here and there",
        names(.0)
    )]
    Disconnected(Vec<Respondent>),
    #[error("the WireGuard devices did not get the new key: run `heddle doctor`")]
    NotApplied,
}

fn names(peers: &[Respondent]) -> String {
    let named = peers
        .iter()
        .take(MAX_NAMES)
        .map(|peer| &peer.name)
        .join(", ");
    match peers.len().saturating_sub(MAX_NAMES) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Replaces `key` on each command, and whenever it is too old.
pub(super) async fn run(
    config: Config,
    state: State,
    mut key: OwnKey,
    mut commands: mpsc::Receiver<RotateKey>,
) -> Infallible {
    let mut age_checks = AGE_CHECKS;
    loop {
        let command = tokio::select! {
            Some(command) = commands.recv() => Some(command),
            () = wait_until_expired(&config, &mut age_checks) => None,
        };
        let result = replace(&config, &state, &key).await;
        match &result {
            Ok(new) => {
                info!("the WireGuard key has been replaced");
                key = new.clone();
                age_checks.reset();
            }
            Err(error) => {
                warn!("the WireGuard key was not replaced: {error}");
                keys::publish(&state, &key);
            }
        }
        if let Some(RotateKey(reply)) = command {
            // The client may not be waiting.
            let _ = reply.send(result.map(|new| new.public()));
        }
    }
}

/// Waits until the key is `key_rotation_days` old. Never returns if that setting is 0, and keeps
/// waiting while the key's age is unknown.
async fn wait_until_expired(config: &Config, checks: &mut Backoff) {
    let limit = u64::from(config.key_rotation_days);
    if limit == 0 {
        return std::future::pending().await;
    }
    loop {
        sleep(checks.advance()).await;
        if keys::key_age_days(config).is_some_and(|age| age >= limit) {
            return;
        }
    }
}

/// Runs the steps listed at the top of this file, and returns the new key. After an error, the
/// caller must publish the old key again.
async fn replace(config: &Config, state: &State, old: &OwnKey) -> Result<OwnKey, RotationError> {
    let staged = StagedKey::create(config).await?;
    let new = staged.key.clone();
    let announcement = TunnelKeys::with_next(old.public(), new.public());
    info!("publishing the next WireGuard key");
    if !publish(state, announcement, PUBLISH_TIMEOUT).await {
        return Err(unpublished(&state.watch::<Membership>().borrow()));
    }
    let peers = informed_peers(config, state, &new.public()).await?;

    info!("switching to the new WireGuard key");
    publish(state, TunnelKeys::new(new.public()), SWITCH_TIMEOUT).await;
    apply(state, &new).await?;
    let channel = state.shared::<Channel>();
    let (_, lost) = key_survey::ask(&channel, peers, &new.public(), RECONNECT_TIMEOUT).await;
    if !lost.is_empty() {
        return Err(RotationError::Disconnected(lost));
    }
    staged.commit(config).await?;
    Ok(new)
}

/// Passes `keys` to the membership source, and returns whether the source reports them as published
/// within `limit`.
async fn publish(state: &State, keys: TunnelKeys, limit: Duration) -> bool {
    let mut membership = state.watch::<Membership>();
    state
        .shared::<OwnNode>()
        .tunnel_keys
        .send_replace(Some(keys));
    let reported = membership
        .wait_for(|membership| membership.is_settled && membership.own_tunnel_keys == Some(keys));
    matches!(timeout(limit, reported).await, Ok(Ok(_)))
}

/// Builds the error for a key that was not published. The cause is the membership source's first
/// problem, or else its first warning of severity `Error`.
fn unpublished(membership: &Membership) -> RotationError {
    let problems = membership.problems.iter().map(ToString::to_string);
    let errors = membership
        .warnings
        .iter()
        .filter(|warning| warning.verdict == Severity::Error)
        .map(|warning| warning.text.clone());
    let cause = problems.chain(errors).next();
    RotationError::Unpublished(
        cause.unwrap_or_else(|| "the membership source does not confirm it".into()),
    )
}

/// Returns the peers that have learned `key`. Fails if a peer is connected but has not learned it.
/// A peer from which no packet arrives is assumed to be down, and learns the key when it returns.
async fn informed_peers(
    config: &Config,
    state: &State,
    key: &PublicKey,
) -> Result<Vec<Respondent>, RotationError> {
    let channel = state.shared::<Channel>();
    let membership = state.watch::<Membership>();
    let peers = key_survey::respondents(&membership.borrow(), &channel, config.probe_port);
    let has_members = !peers.is_empty() || !membership.borrow().outages.is_empty();
    let before = read_counters().await?;
    let (informed, mut others) = key_survey::ask(&channel, peers, key, SURVEY_TIMEOUT).await;
    let after = read_counters().await?;
    others.retain(|peer| after.received_from(&peer.key) != before.received_from(&peer.key));
    if !others.is_empty() {
        return Err(RotationError::Uninformed(others));
    }
    // Gossip has no central server, so the key only counts as published once at least one peer has
    // received it.
    if config.membership == MembershipKind::Gossip && has_members && informed.is_empty() {
        return Err(RotationError::Alone);
    }
    Ok(informed)
}

async fn read_counters() -> Result<TunnelCounters, RotationError> {
    match spawn_blocking(counters::read).await {
        Ok(counters) => counters.map_err(|error| RotationError::Devices(error.to_string())),
        Err(error) => Err(RotationError::Devices(error.to_string())),
    }
}

/// Passes the key to the reconciler, and waits until the devices use it. Until then, a peer's
/// answer could still come through an old tunnel, and would not prove that the new key works.
async fn apply(state: &State, key: &OwnKey) -> Result<(), RotationError> {
    let mut reports = state.watch::<OverlayReport>();
    let public = key.public();
    keys::publish(state, key);
    let applied = reports.wait_for(|report| {
        let tunnels = report.tunnels.as_ref();
        tunnels.is_some_and(|tunnels| tunnels.own_key == public)
    });
    match timeout(PASS_TIMEOUT, applied).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(RotationError::NotApplied),
    }
}
