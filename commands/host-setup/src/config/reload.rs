//! Asks the running daemon to check a new configuration, and then to load it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, print_error};
use hyper::StatusCode;
use local_node::client;
use nix::sys::signal::{Signal, kill};
use node_api::config::{Config, ConfigText};
use node_api::socket::reload::{CHECK_PROPOSAL, ProposalVerdict};
use node_api::status::Status;
use tokio::time::sleep;
use toml::Table;

use super::check::is_daemons_file;
use crate::settings::Settings;
use crate::systemd::{has_unit, systemctl};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the socket may refuse connections during a reload. A stopped daemon's stale socket also
/// refuses them, so after this long we assume that no daemon is running.
const RELOAD_GAP: Duration = Duration::from_secs(2);
/// How long a node may take to become ready again after a change before we print a warning. Also
/// how long we retry a request that a reloading daemon fails or rejects.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The daemon that uses the file being changed.
pub struct RunningDaemon {
    run_dir: PathBuf,
    has_unit: bool,
    verdict: ProposalVerdict,
}

impl RunningDaemon {
    /// Asks the daemon to check `text`. Returns `None` if no daemon uses the file.
    pub async fn find(
        settings: &Settings,
        old: &Config,
        text: &ConfigText,
    ) -> Result<Option<Self>> {
        let verdict = match ask_across_reload(&old.run_dir, text).await {
            Ok(verdict) if is_daemons_file(&settings.config, &verdict.reload) => verdict,
            Ok(_) | Err(client::Error::Connect { .. }) => return Ok(None),
            Err(error) => {
                return Err(Failure::unavailable(format!(
                    "nothing was changed: {error}"
                )));
            }
        };
        Ok(Some(Self {
            run_dir: old.run_dir.clone(),
            has_unit: has_unit(settings),
            verdict,
        }))
    }

    /// The settings with which the daemon runs.
    pub fn settings(&self) -> &Table {
        &self.verdict.settings
    }

    pub fn is_up_to_date(&self) -> bool {
        self.verdict.is_in_force
    }

    /// Fails if the daemon would refuse to reload the text.
    pub fn check_reload_allowed(&self) -> Result<()> {
        match &self.verdict.reload.refusal {
            Some(refusal) => Err(Failure::configuration(refusal)),
            None => Ok(()),
        }
    }

    /// Makes the daemon load the file, which contains `text`. Returns the daemon's settings, or
    /// `None` if the operator has to restart it.
    pub async fn apply(self, new: &Config, text: &ConfigText) -> Result<Option<Table>> {
        if self.verdict.is_in_force {
            return Ok(Some(self.verdict.settings));
        }
        let was_ready = status(&self.run_dir)
            .await
            .is_some_and(|status| status.ready);
        let process = client::daemon_process(&self.run_dir).await;
        let run_dir = match (&self.verdict.reload.refusal, process) {
            (None, Some(process)) => {
                kill(process, Signal::SIGHUP)?;
                &self.run_dir
            }
            _ if self.has_unit => {
                // A daemon that fails to start is handled below.
                let _ = systemctl(&["restart", "heddle"]);
                &new.run_dir
            }
            _ => return Ok(None),
        };
        match await_start(run_dir, text, was_ready).await {
            Some(settings) => Ok(Some(settings)),
            None => Err(Failure::unavailable(
                "the daemon does not run with the change, so the file is as before: see its log (`journalctl -u heddle`) and `heddle status`",
            )),
        }
    }
}

/// Like [`ask`], but retries while the daemon is reloading. A reload may still be in progress after
/// `systemctl reload` has returned.
async fn ask_across_reload(
    run_dir: &Path,
    text: &ConfigText,
) -> std::result::Result<ProposalVerdict, client::Error> {
    let start = Instant::now();
    let mut patience = RELOAD_GAP;
    loop {
        let answer = ask(run_dir, text).await;
        match &answer {
            Err(client::Error::Request(_) | client::Error::Rejected(_)) => patience = READY_TIMEOUT,
            Err(client::Error::Connect { source, .. })
                if source.kind() == ErrorKind::ConnectionRefused => {}
            _ => return answer,
        }
        if start.elapsed() > patience {
            return answer;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn ask(
    run_dir: &Path,
    text: &ConfigText,
) -> std::result::Result<ProposalVerdict, client::Error> {
    match client::post(run_dir, CHECK_PROPOSAL, &text.reveal().into()).await? {
        (StatusCode::OK, body) => client::decode(run_dir, &body).await,
        (status @ StatusCode::NOT_FOUND, _) => Err(client::unexplained(run_dir, status).await),
        (status, _) => Err(client::Error::Rejected(format!(
            "the daemon responded {status}: try again"
        ))),
    }
}

async fn status(run_dir: &Path) -> Option<Status> {
    client::get(run_dir, "/status").await.ok()
}

/// Waits until the daemon has applied `text`, and returns the daemon's settings. Returns `None` if
/// that takes longer than [`START_TIMEOUT`]. If the node was ready before the change, also waits up
/// to [`READY_TIMEOUT`] for the node to be ready again, and warns if it isn't.
async fn await_start(run_dir: &Path, text: &ConfigText, was_ready: bool) -> Option<Table> {
    let start = Instant::now();
    while start.elapsed() < START_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let (Ok(verdict), Some(status)) = (ask(run_dir, text).await, status(run_dir).await) else {
            continue;
        };
        let is_unready = was_ready && !status.ready;
        if !verdict.is_in_force || (is_unready && start.elapsed() < READY_TIMEOUT) {
            continue;
        }
        if is_unready {
            print_error(&format!(
                "warning: this node is not ready: {}",
                status.problems.join("; ")
            ));
        }
        return Some(verdict.settings);
    }
    None
}
