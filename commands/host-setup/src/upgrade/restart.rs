//! Restarts heddle.service with the new binaries, and rolls back to the previous binaries if the
//! new daemon does not work.

use std::time::{Duration, Instant, SystemTime};

use cli_common::output::{Failure, Result, print, print_error};
use local_node::api;
use node_api::config::Config;
use tokio::time::sleep;

use super::baseline::Baseline;
use super::previous::Previous;
use crate::cleanup::remove_guard;
use crate::systemd::{Unit, daemon_log, systemctl};

/// How long a new daemon must stay up to count as working. Many faults appear only once the daemon
/// handles packets.
const PROBATION: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Restart<'a> {
    pub config: &'a Config,
    pub previous: &'a Previous,
    /// Whether the node was ready before the upgrade.
    pub was_ready: bool,
    pub timeout: Duration,
}

impl Restart<'_> {
    /// Restarts the daemon. The new daemon must stay up, and must become ready if the old daemon
    /// was ready. Otherwise, this rolls back to the previous binaries if they were saved, and
    /// returns an error that says what went wrong.
    pub async fn run(&self) -> Result<()> {
        let start = SystemTime::now();
        let Err(symptom) = self.start_daemon().await else {
            return print("restarted the daemon");
        };
        // Reinstall the previous binaries before reading the log, which gives journald time to
        // store the daemon's last messages.
        let installed = self.previous.exists().then(|| self.previous.install());
        for line in daemon_log(start, &["--lines=15"]).lines() {
            print_error(&format!("log: {line}"));
        }
        let errors = daemon_log(start, &["--identifier=heddle", "--priority=err"]);
        let cause = match errors.lines().last() {
            Some(error) => format!("the new daemon {symptom} ({error})"),
            None => format!("the new daemon {symptom}"),
        };
        let outcome = match installed {
            Some(Ok(())) => self.start_previous().await,
            Some(Err(failure)) => Err(failure),
            None => {
                return Err(Failure::new(format!(
                    "{cause}: fix the cause in `journalctl -u heddle`, or upgrade to a build that works"
                )));
            }
        };
        Err(Failure::new(match outcome {
            Ok(()) => format!("cannot upgrade: {cause}, so the previous binaries run again"),
            Err(failure) => format!(
                "{cause}, and the return to the previous binaries failed too ({failure}): fix the cause in `journalctl -u heddle`, and upgrade again"
            ),
        }))
    }

    /// Restarts heddle.service, and watches the daemon for at least [`PROBATION`]. The caller puts
    /// a subject such as "the new daemon" before the error message, so the messages read like "does
    /// not start".
    async fn start_daemon(&self) -> Result<()> {
        // systemd keeps the daemon's DNS sockets open across `restart`, but would close them on
        // `stop`.
        systemctl(&["restart", "heddle"]).map_err(|_| Failure::new("does not start"))?;
        let start = Instant::now();
        // Reset systemd's restart counter, so that it counts only this daemon's crashes. A reload
        // keeps the PID, so a different PID below means that the daemon has exited.
        systemctl(&["reset-failed", "heddle"])?;
        let process = Unit::find("heddle")?.process;
        loop {
            sleep(POLL_INTERVAL).await;
            let symptom = self.symptom().await;
            if process.is_none() || Unit::find("heddle")?.process != process {
                return Err(Failure::new("exits after its start"));
            }
            match symptom {
                None if start.elapsed() >= PROBATION => return Ok(()),
                Some(symptom) if start.elapsed() >= self.timeout.max(PROBATION) => {
                    return Err(Failure::new(symptom));
                }
                _ => {}
            }
        }
    }

    async fn symptom(&self) -> Option<String> {
        let Ok(status) = api::status(self.config).await else {
            return Some("does not respond".to_owned());
        };
        if status.ready || !self.was_ready {
            return None;
        }
        Some(match status.problems.first() {
            Some(problem) => format!("is not ready ({problem})"),
            None => "is not ready".to_owned(),
        })
    }

    /// Rolls back: reinstalls the previous binaries, and restarts the daemon.
    pub async fn go_back(&self) -> Result<()> {
        self.previous.install()?;
        self.start_previous().await
    }

    async fn start_previous(&self) -> Result<()> {
        systemctl(&["daemon-reload"])?;
        // A daemon that has crashed has not removed it.
        let removed = remove_guard(self.config);
        let started = self.start_daemon().await;
        started.map_err(|symptom| Failure::new(format!("their daemon {symptom}")))?;
        self.previous.remove();
        removed?;
        Baseline::remove(self.config)
    }
}
