//! Handles SIGHUP by deciding whether the daemon can safely switch to a changed configuration.
//! `heddle config check` and `heddle config set` ask for the same decision.

mod changes;
mod usage;

use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router, extract};
use nix::sys::signal::{SigSet, Signal, raise};
use node_api::Problem;
use node_api::config::Config;
use node_api::host::access;
use node_api::socket::reload::{CHECK_PROPOSAL, CHECK_RELOAD, ProposalVerdict, ReloadVerdict};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info};

use self::usage::Usage;
use super::kept_config::{self, ConfigFile};
use crate::core::{Context, Error, Feature, State, produces, settings_table};
use crate::overlay::wireguard::demand::SwitchTunnels;

const MAX_QUEUED_CHECKS: usize = 8;

produces!(Reload: CheckRequest, SwitchTunnels);

/// Provides the HTTP routes for `heddle config`. [`requested`] answers the requests.
#[derive(Debug)]
pub struct Reload;

struct CheckRequest {
    /// Proposed configuration text to check instead of the file.
    proposal: Option<String>,
    result: oneshot::Sender<ProposalVerdict>,
}

impl Feature for Reload {
    fn start(&self, _: &mut Context) -> Result<(), Error> {
        Ok(())
    }

    fn routes(&self) -> Router<State> {
        Router::new()
            .route(CHECK_RELOAD, post(check_file))
            .route(CHECK_PROPOSAL, post(check_proposal))
    }
}

/// The configuration with which the daemon continues after a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextConfig {
    OnDisk,
    InForce,
}

/// The SIGHUPs that this process receives. The calls on the signal mask fail only for an invalid
/// argument.
pub(super) struct Hangups(unix::Signal);

impl Hangups {
    pub fn listen() -> std::io::Result<Self> {
        let signals = unix::signal(SignalKind::hangup())?;
        // After a reload, the signal is still blocked from the previous daemon.
        let _ = SigSet::from(Signal::SIGHUP).thread_unblock();
        Ok(Self(signals))
    }

    /// Blocks SIGHUP, which would kill the next process until it listens. If one has arrived during
    /// the reload, leaves it pending for that process. Both survive execve(2).
    pub async fn pass_on(mut self) {
        // The runtime needs one turn to deliver a signal.
        const DELIVERY_TIME: Duration = Duration::from_millis(1);
        let _ = SigSet::from(Signal::SIGHUP).thread_block();
        if timeout(DELIVERY_TIME, self.0.recv()).await.is_ok() {
            let _ = raise(Signal::SIGHUP);
        }
    }
}

/// Waits until the daemon should reload.
///
/// On SIGHUP, reads the file, and returns if the configuration has changed and is safe to restart
/// with. If the change isn't safe, logs the reason and keeps waiting. The daemon's own requests,
/// such as [`SwitchTunnels`], don't read the file.
pub(super) async fn requested(
    current: &Config,
    file: &ConfigFile,
    parse: impl Fn(&str) -> Result<Config, Problem>,
    state: &State,
    hangups: &mut Hangups,
) -> NextConfig {
    let mut checks = state.open_queue(MAX_QUEUED_CHECKS);
    let mut switches = state.open_queue(1);
    let load = || parse(&kept_config::read(&file.path)?);
    let check_change =
        |new: &Config| changes::check(current, new, &Usage::read(current, new, state));
    loop {
        tokio::select! {
            _ = hangups.0.recv() => match load().and_then(|new| check_change(&new).map(|()| new)) {
                Err(problem) => error!("the configuration was not reloaded: {problem}"),
                Ok(new) if new == *current => info!("the configuration has not changed"),
                Ok(_) => {
                    info!("reloading the configuration; containers keep their connectivity");
                    return NextConfig::OnDisk;
                }
            },
            () = state.reload_requested() => return NextConfig::InForce,
            Some(SwitchTunnels(refusal)) = switches.recv() => {
                // The same text can fail now, for example if a credentials file has become
                // unreadable. The next process would then exit.
                let Err(problem) = parse(&file.text).and_then(|new| check_change(&new)) else {
                    let change = if state.encryption().has_tunnels() { "without" } else { "with" };
                    info!("reloading {change} WireGuard; containers keep their connectivity");
                    return NextConfig::InForce;
                };
                // Sending only fails if the requesting task is gone, which only happens when the
                // daemon is exiting.
                let _ = refusal.send(problem);
            }
            Some(CheckRequest { proposal, result }) = checks.recv() => {
                let new = match &proposal {
                    Some(text) => access::check_configuration(&file.path).and_then(|()| parse(text)),
                    None => load(),
                };
                let refusal = match (&new, proposal) {
                    (Ok(new), None) => check_change(new).err(),
                    (Ok(new), Some(_)) => check_change(new).err().map(changes::for_proposal),
                    // The CLI reports an invalid file itself.
                    (Err(_), None) => None,
                    (Err(problem), Some(_)) => Some(problem.clone()),
                };
                let verdict = verdict(current, &file.path, new.as_ref().ok(), refusal);
                // Ignore the error if the client has disconnected.
                let _ = result.send(verdict);
            }
        }
    }
}

fn verdict(
    current: &Config,
    file: &Path,
    new: Option<&Config>,
    refusal: Option<Problem>,
) -> ProposalVerdict {
    ProposalVerdict {
        reload: ReloadVerdict {
            // If the file has disappeared, report the path that the daemon was started with.
            file: file.canonicalize().unwrap_or_else(|_| file.to_owned()),
            refusal: refusal.map(|problem| problem.to_string()),
        },
        is_in_force: new == Some(current),
        settings: settings_table(current),
    }
}

/// Checks a proposed change while the daemon is stopped, as far as that is possible without knowing
/// the peers.
pub fn check_change_offline(old: &Config, new: &Config) -> Result<(), Problem> {
    changes::check(old, new, &Usage::offline(old, new)).map_err(changes::for_proposal)
}

async fn check_file(
    extract::State(state): extract::State<State>,
) -> Result<Json<ReloadVerdict>, StatusCode> {
    Ok(Json(ask(&state, None).await?.reload))
}

async fn check_proposal(
    extract::State(state): extract::State<State>,
    Json(text): Json<String>,
) -> Result<Json<ProposalVerdict>, StatusCode> {
    ask(&state, Some(text)).await.map(Json)
}

/// Asks [`requested`] whether a reload would be refused. Responds with 503 while the daemon is
/// starting or exiting.
async fn ask(state: &State, proposal: Option<String>) -> Result<ProposalVerdict, StatusCode> {
    let verdict = state.ask(|result| CheckRequest { proposal, result }).await;
    verdict.ok_or(StatusCode::SERVICE_UNAVAILABLE)
}
