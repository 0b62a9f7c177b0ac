//! Heddle's systemd units.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use cli_common::output::{Failure, Result};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use tokio::time::sleep;

use crate::process::output_of;
use crate::settings::{Settings, UNIT_CONFIG};

pub const UNIT_DIRECTORY: &str = "/etc/systemd/system";
pub const DOCKER_DRIVER: &str = "heddle-docker.service";
/// Heddle's units, in the order in which they are stopped.
const UNITS: [&str; 3] = [DOCKER_DRIVER, "heddle.service", "heddle-early.service"];
/// systemd's default limit for starting or stopping a service.
const JOB_TIMEOUT: Duration = Duration::from_secs(90);
/// If a service has run for this long, we assume that it is not in a crash loop.
const STABLE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a systemd unit. A unit that does not exist counts as stopped.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unit {
    /// Whether the service is running, or systemd is trying to start it.
    pub is_started: bool,
    pub process: Option<Pid>,
    /// Whether the unit file exists but is not enabled.
    pub is_disabled: bool,
    pub is_masked: bool,
    /// How many times systemd has restarted the service after an exit; 0 if the latest start was
    /// more than `STABLE` ago.
    pub recent_restarts: u32,
    /// Whether a start, stop or reload is queued or in progress.
    has_job: bool,
}

impl Unit {
    pub fn find(name: &str) -> Result<Self> {
        let mut unit = Self::default();
        if !installer::has_systemd() {
            return Ok(unit);
        }
        let properties = "--property=ActiveState,MainPID,Job,UnitFileState,NRestarts,ExecMainStartTimestampMonotonic";
        let mut started = Duration::ZERO;
        for line in query(&["show", properties, name])?.lines() {
            match line.split_once('=') {
                Some(("ActiveState", "active" | "activating" | "reloading")) => {
                    unit.is_started = true;
                }
                Some(("MainPID", id)) if id != "0" => {
                    unit.process = Some(Pid::from_raw(id.parse()?));
                }
                Some(("UnitFileState", "disabled")) => unit.is_disabled = true,
                Some(("UnitFileState", "masked" | "masked-runtime")) => unit.is_masked = true,
                Some(("NRestarts", count)) => unit.recent_restarts = count.parse()?,
                Some(("ExecMainStartTimestampMonotonic", time)) => {
                    started = Duration::from_micros(time.parse()?);
                }
                Some(("Job", id)) => unit.has_job = !id.is_empty(),
                _ => {}
            }
        }
        if Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?) > started + STABLE {
            unit.recent_restarts = 0;
        }
        Ok(unit)
    }

    /// Like [`Self::find`], but first waits for the unit's jobs to finish. A job keeps running even
    /// if the command that started it, such as an earlier upgrade, was killed.
    pub async fn find_when_idle(name: &str) -> Result<Self> {
        let deadline = Instant::now() + JOB_TIMEOUT;
        loop {
            let unit = Self::find(name)?;
            if !unit.has_job || Instant::now() >= deadline {
                return Ok(unit);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Stops and disables the units that Heddle has installed.
pub fn disable_units() -> Result<()> {
    if !installer::has_systemd() {
        return Ok(());
    }
    for unit in UNITS {
        if Path::new(UNIT_DIRECTORY).join(unit).is_file() {
            systemctl(&["disable", "--now", unit])?;
        }
    }
    Ok(())
}

pub fn stop_docker_driver(settings: &Settings) {
    if has_unit(settings) && installer::has_docker() {
        // The command fails if Docker was installed after Heddle. The unit is then missing, and
        // there is no driver to stop.
        let _ = systemctl(&["stop", DOCKER_DRIVER]);
    }
}

/// Whether this host runs systemd, and `settings` selects the configuration file that
/// heddle.service uses.
pub fn has_unit(settings: &Settings) -> bool {
    installer::has_systemd() && settings.config == Path::new(UNIT_CONFIG)
}

/// Whether systemd sets this environment variable for all services.
pub fn sets_variable(name: &str) -> bool {
    let prefix = format!("{name}=");
    query(&["show-environment"]).is_ok_and(|all| all.lines().any(|line| line.starts_with(&prefix)))
}

/// The journal entries for heddle.service since `start`. `options` are further arguments for
/// journalctl. Returns an empty string if the journal cannot be read.
#[allow(
    clippy::disallowed_methods,
    reason = "only journalctl reads the journal"
)]
pub fn daemon_log(start: SystemTime, options: &[&str]) -> String {
    let since = start.duration_since(SystemTime::UNIX_EPOCH);
    let since = format!("--since=@{:.6}", since.unwrap_or_default().as_secs_f64());
    let mut journalctl = Command::new("journalctl");
    journalctl.args(["--unit=heddle", "--quiet", "--output=cat", &since]);
    output_of(journalctl.args(options)).unwrap_or_default()
}

pub fn systemctl(arguments: &[&str]) -> Result<()> {
    query(arguments).map(drop)
}

/// Runs systemctl, and returns its output.
#[allow(
    clippy::disallowed_methods,
    reason = "systemctl is the interface of systemd that needs no D-Bus daemon"
)]
fn query(arguments: &[&str]) -> Result<String> {
    output_of(Command::new("systemctl").args(arguments)).map_err(|cause| {
        Failure::new(format!(
            "`systemctl {}` failed ({cause}): see `journalctl -u heddle`, then repeat this command",
            arguments.join(" ")
        ))
    })
}
