//! Encrypts the overlay with WireGuard: manages the devices and keys, and blocks unencrypted
//! packets.
//!
//! The *barriers* are the routes and the nftables table that drop unencrypted packets when
//! encryption is required. When it isn't, applying the barriers removes any that an earlier
//! configuration left behind.

pub(super) mod counters;
pub mod devices;
pub(super) mod encryption;
pub mod fail_closed;
mod first_handshakes;
pub(super) mod ingress_record;
pub mod keys;
pub mod pairs;
mod removals;
mod silent_peers;
pub mod state;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Router, extract};
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::status::Status;
use tokio::sync::mpsc::error::TrySendError;
use tracing::warn;

use self::keys::RotateKey;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Metrics, State};

produces!(super::Overlay: Option<Encryption>, Option<devices::OwnKeys>, Option<encryption::TunnelSummary>, counters::TunnelCounters, RotateKey);

/// Sets up the barriers first. Then, if encryption is on, publishes the keys and starts the tasks
/// for counters, silent peers and key rotation.
pub(super) fn start(context: &mut Context) -> Result<(), Error> {
    if let Err(error) = fail_closed::apply_at_start(&context.config) {
        if context.config.encryption == Encryption::Required {
            return Err(Error::Host(error.into()));
        }
        warn!(%error, "cannot remove the rules that block unencrypted packets");
    }
    check_kernel(&mut context.config).map_err(Error::Configuration)?;
    let config = context.config.clone();
    let state = context.state.clone();
    let Some(own) = keys::load_keys(&config)? else {
        return Ok(());
    };
    keys::publish(&state, &own);
    state.output().send_replace(Some(config.encryption));
    context.spawn_endless(counters::run(state.output()));
    // This task watches hidden nodes, which only exist in clusters with relays.
    if config.relayed_ports().is_some() {
        context.spawn_endless(silent_peers::run(state.clone()));
    }
    // With a static `nodes_file`, peers cannot learn a new key from this node.
    if config.membership != MembershipKind::Static {
        let commands = state.open_queue(1);
        context.spawn_endless(keys::replace_keys(config, state, own, commands));
    }
    Ok(())
}

/// Checks that the kernel supports WireGuard. Without it, `encryption = "preferred"` is changed to
/// `"off"`.
///
/// # Errors
/// If encryption is required, but not supported.
fn check_kernel(config: &mut Config) -> Result<(), Problem> {
    if config.encryption == Encryption::Off {
        return Ok(());
    }
    let supported = Handle::new().and_then(|mut handle| handle.supports_link_kind("wireguard"));
    if supported? {
        return Ok(());
    }
    let problem = Problem::new("\"encryption\"", "this kernel has no WireGuard").with_remedy(
        "run `modprobe wireguard`, or use a kernel with CONFIG_WIREGUARD (Linux 5.6 or later)",
    );
    if config.encryption == Encryption::Required {
        return Err(problem);
    }
    warn!("{problem}: packets are not encrypted");
    config.encryption = Encryption::Off;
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

/// Starts a key rotation. A full queue means that one was already requested. Responds with 501 if
/// this node can't rotate its key.
async fn rotate_key(extract::State(state): extract::State<State>) -> StatusCode {
    match state.queue().try_send(RotateKey) {
        Ok(()) | Err(TrySendError::Full(_)) => StatusCode::ACCEPTED,
        Err(TrySendError::Closed(_)) => StatusCode::NOT_IMPLEMENTED,
    }
}

/// Deletes the devices, and then the barriers, so that no packet is sent unencrypted in between.
pub(super) fn cleanup(config: &Config, cleanup: &mut Cleanup) {
    let devices = Handle::new().and_then(|mut handle| devices::delete(&mut handle));
    cleanup.record("WireGuard devices", devices);
    let open = Config {
        encryption: Encryption::Off,
        ..config.clone()
    };
    cleanup.record(
        "barriers for unencrypted packets",
        fail_closed::apply_at_start(&open),
    );
}
