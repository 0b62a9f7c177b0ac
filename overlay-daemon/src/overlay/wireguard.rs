//! Encrypts the overlay with WireGuard: manages the devices and keys, and blocks unencrypted
//! packets.
//!
//! [`node_api::trust`] decides which peers need encryption; the others are *plain*. The *barriers*
//! are the routes and the nftables table that drop unencrypted packets to and from the peers that
//! need encryption.

pub(super) mod counters;
pub mod demand;
pub mod devices;
pub(super) mod encryption;
pub mod fail_closed;
mod first_handshakes;
pub mod handovers;
mod key_survey;
pub mod keys;
pub(super) mod node_routes;
mod rotation;
mod silent_peers;
pub mod state;
pub mod tunnel_device;

use axum::http::{StatusCode, Uri};
use axum::routing::post;
use axum::{Router, extract};
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Encryption, MembershipKind};
use node_api::status::Status;
use node_api::tunnel_keys::encode_key;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;
use tracing::warn;

use self::rotation::RotateKey;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Metrics, State};

produces!(super::Overlay: Option<devices::OwnKey>, counters::TunnelCounters, demand::MissingTunnels, RotateKey);

/// Sets up the barriers first. Then, if the node has tunnels, publishes the key and starts the
/// tasks for counters, silent peers and key rotation.
pub(super) fn start(context: &mut Context) -> Result<(), Error> {
    let config = context.config.clone();
    let state = context.state.clone();
    let mode = state.encryption();
    let is_required = config.encryption == Encryption::Required;
    if let Err(error) = fail_closed::apply_at_start(&config, mode) {
        if is_required {
            return Err(Error::Host(error.into()));
        }
        // The reconciler tries again, and reports a failure that persists.
        warn!(%error, "cannot update the rules that block unencrypted packets");
    }
    if !is_required {
        context.spawn_endless(demand::run(config.clone(), state.clone()));
    } else if !demand::has_wireguard() {
        let problem = Problem::new("\"encryption\"", demand::NO_WIREGUARD).with_remedy(
            "run `modprobe wireguard`, or use a kernel with CONFIG_WIREGUARD (Linux 5.6 or later)",
        );
        return Err(Error::Configuration(problem));
    }
    if !mode.has_tunnels() {
        return Ok(());
    }
    let key = keys::load_key(&config)?;
    keys::publish(&state, &key);
    context.spawn_endless(counters::run(state.output()));
    // This task watches hidden nodes, which only exist in clusters with relays.
    if mode.possible_relayed_port(&config).is_some() {
        context.spawn_endless(silent_peers::run(state.clone()));
    }
    // With a static `nodes_file`, peers cannot learn a new key from this node.
    if config.membership != MembershipKind::Static {
        let commands = state.open_queue(1);
        context.spawn_endless(rotation::run(config, state, key, commands));
    }
    Ok(())
}

pub(super) fn metrics(status: &Status, metrics: &mut Metrics) {
    if let Some(state) = &status.encryption {
        let help = "Bytes that were sent to and received from peers through WireGuard";
        metrics.counters_by_direction(
            "encrypted_bytes",
            help,
            state.sent_bytes,
            state.received_bytes,
        );
        let help = "Unencrypted packets that were dropped, because encryption is required";
        metrics.counters_by_direction(
            "unencrypted_dropped_packets",
            help,
            state.dropped_sent,
            state.dropped_received,
        );
    }
}

pub(super) fn routes() -> Router<State> {
    Router::new().route("/rotate-key", post(rotate_key))
}

/// Starts a key rotation, and responds with 202 at once. With `?wait`, the response is sent when
/// the rotation has ended: 200 with the new public key, or 409 with the cause of the failure.
/// Responds with 501 if this node can't rotate its key.
async fn rotate_key(
    extract::State(state): extract::State<State>,
    uri: Uri,
) -> (StatusCode, String) {
    let waits = uri.query() == Some("wait");
    let (sender, reply) = oneshot::channel();
    match state.queue().try_send(RotateKey(sender)) {
        Err(TrySendError::Closed(_)) => (StatusCode::NOT_IMPLEMENTED, String::new()),
        Ok(()) if waits => match reply.await {
            Ok(Ok(key)) => (StatusCode::OK, encode_key(&key)),
            Ok(Err(error)) => (StatusCode::CONFLICT, error.to_string()),
            Err(_) => (StatusCode::SERVICE_UNAVAILABLE, String::new()),
        },
        // A full queue means that a rotation was already requested.
        Ok(()) | Err(TrySendError::Full(_)) => (StatusCode::ACCEPTED, String::new()),
    }
}

/// Deletes the devices, and then the barriers, so that no packet is sent unencrypted in between.
pub(super) fn cleanup(cleanup: &mut Cleanup) {
    let devices = Handle::new().and_then(|mut handle| devices::delete_all(&mut handle));
    cleanup.record("WireGuard devices", devices);
    let rules = Handle::new().and_then(|mut handle| node_routes::delete_rules(&mut handle));
    cleanup.record("routing rules for encrypted nodes", rules);
    cleanup.record("barriers for unencrypted packets", fail_closed::remove());
}
