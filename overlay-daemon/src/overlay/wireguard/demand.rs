//! Starts and stops WireGuard on demand.
//!
//! Several features are set up differently when the node has tunnels, so that a node without
//! tunnels pays nothing for encryption. Whether the node has tunnels is therefore fixed for the
//! life of the process. To switch, the daemon creates or deletes a marker file, and reloads itself
//! with the configuration in force.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::time::Duration;

use async_util::ticks;
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::state_files::WIREGUARD_IN_USE;
use node_api::trust::Trust;
use node_api::tunnels::EncryptionMode;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use crate::core::{State, publish, state_files};
use crate::membership::Membership;
use crate::overlay::OverlayReport;
use crate::overlay::underlay::Underlay;

/// How long the tunnels stay after the last peer has stopped needing them.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// How often a node that cannot start WireGuard tries again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const NO_WIREGUARD: &str = "this kernel has no WireGuard";

/// The reason why this node doesn't run WireGuard although it needs to, if that is the case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingTunnels(pub Option<String>);

/// Asks the daemon to reload itself in order to start or stop WireGuard. The daemon only replies if
/// it refuses, because the next process could not start.
#[derive(Debug)]
pub struct SwitchTunnels(pub oneshot::Sender<Problem>);

/// Decides whether this process has tunnels. Must run before any feature starts.
pub fn decide(config: &Config) -> EncryptionMode {
    let mode = match EncryptionMode::at_start(config, &early_trust(config)) {
        EncryptionMode::Preferred if !has_wireguard() => EncryptionMode::Off,
        mode => mode,
    };
    if let Err(error) = write_marker(config, mode.has_tunnels()) {
        warn!("{error}");
    }
    mode
}

/// What we know of this node's trust at startup. Only gossip membership can tell the uplink this
/// early. With other sources, it is not selected until the node's own entry has been read.
fn early_trust(config: &Config) -> Trust {
    if config.membership == MembershipKind::Gossip
        && let Ok(mut handle) = Handle::new()
        && let Ok(underlay) = Underlay::find(&mut handle, config)
    {
        return underlay.trust;
    }
    // Without an uplink, `run` decides later.
    Trust::of_settings(config)
}

/// Whether the kernel is known to support WireGuard. The check loads the kernel module as a side
/// effect.
pub fn has_wireguard() -> bool {
    let supported = Handle::new().and_then(|mut handle| handle.supports_link_kind("wireguard"));
    supported.unwrap_or_else(|error| {
        warn!(%error, "cannot find out whether the kernel has WireGuard");
        false
    })
}

/// Creates or deletes the marker file that tells the next daemon to start with tunnels.
pub fn write_marker(config: &Config, exists: bool) -> Result<(), String> {
    let path = WIREGUARD_IN_USE.path(&config.state_dir);
    let written = if exists {
        if path.exists() {
            return Ok(());
        }
        state_files::write_blocking(&path, &[])
    } else {
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    };
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Reloads the daemon when its need for tunnels has changed.
pub(super) async fn run(config: Config, state: State) -> Infallible {
    let mut reports = state.watch::<OverlayReport>();
    let membership = state.watch::<Membership>();
    let missing = state.output::<MissingTunnels>();
    let has_tunnels = state.encryption().has_tunnels();
    let delay = if has_tunnels {
        IDLE_TIME
    } else {
        Duration::ZERO
    };
    let mut next_attempt = None;
    loop {
        tokio::select! {
            Ok(()) = reports.changed() => {}
            () = ticks::until(next_attempt) => {}
        }
        let need = Need::of(&reports.borrow_and_update(), &membership.borrow());
        let is_trusting = match need {
            Need::Tunnels { is_trusting } if !has_tunnels => is_trusting,
            Need::Nothing if has_tunnels => true,
            _ => {
                next_attempt = None;
                publish(&missing, MissingTunnels(None));
                continue;
            }
        };
        let now = Instant::now();
        if now < *next_attempt.get_or_insert(now + delay) {
            continue;
        }
        next_attempt = Some(now + RETRY_INTERVAL);
        let current = config.clone();
        let switched = spawn_blocking(move || {
            if has_tunnels {
                write_marker(&current, false)
            } else {
                prepare_tunnels(&current, is_trusting)
            }
        });
        let obstacle = match switched
            .await
            .unwrap_or_else(|error| Err(error.to_string()))
        {
            Ok(()) => match state.ask(SwitchTunnels).await {
                Some(problem) => format!("the daemon cannot reload its configuration: {problem}"),
                None => continue,
            },
            Err(obstacle) => obstacle,
        };
        if has_tunnels {
            warn!("WireGuard stays on: {obstacle}");
        } else {
            publish(&missing, MissingTunnels(Some(obstacle)));
        }
    }
}

/// Checks that WireGuard can start, and makes the next daemon start it.
fn prepare_tunnels(config: &Config, is_trusting: bool) -> Result<(), String> {
    if let Some(obstacle) = config.tunnel_obstacle(is_trusting) {
        return Err(obstacle.to_string());
    }
    if !has_wireguard() {
        return Err(NO_WIREGUARD.to_owned());
    }
    write_marker(config, true)
}

enum Need {
    Unknown,
    Nothing,
    Tunnels { is_trusting: bool },
}

impl Need {
    fn of(report: &OverlayReport, membership: &Membership) -> Self {
        // The choice of uplink is not final until a pass has used the membership source's current
        // `known_addresses`.
        let is_selected =
            membership.is_known && report.known_addresses == membership.known_addresses;
        let Some(underlay) = report.underlay.as_ref().filter(|_| is_selected) else {
            return Self::Unknown;
        };
        let is_trusting = underlay.trust.is_trusting();
        // The plan has asked the same question for each peer.
        if underlay.trust.tunnel_need([]).is_some() || report.has_untrusted_peers {
            Self::Tunnels { is_trusting }
        } else if membership.is_settled {
            Self::Nothing
        } else {
            Self::Unknown
        }
    }
}
