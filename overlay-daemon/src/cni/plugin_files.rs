//! Keeps the installed plugins intact. If a damaged one cannot be restored, the node is not ready.
//!
//! The files are compared with their manifest at the start, and whenever a directory or its program has changed.
//!
//! Damage is *essential* if it concerns the program or a plugin name with Heddle's prefix, which Heddle's own conflists
//! use. Damage to a plugin with a standard name, such as `bridge`, leaves the node ready.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_util::ticks;
use installer::upkeep::{self, Damage};
use node_api::config::{Config, MembershipKind};
use node_api::{Problem, Severity};
use tokio::task::spawn_blocking;
use tracing::debug;

use crate::core::events::{EventDetails, EventKind};
use crate::core::{State, publish};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Why the runtime cannot call the plugins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PluginFiles {
    pub problems: Vec<Problem>,
}

/// What changes when a file is replaced or written.
#[derive(PartialEq, Eq)]
struct Stamp {
    inode: u64,
    ctime_seconds: i64,
    ctime_nanoseconds: i64,
}

/// Repairs the plugins whenever their files have changed, and publishes the damage that remains.
pub(super) async fn run(config: Config, state: State) -> Infallible {
    let remedy = if config.membership == MembershipKind::Kubernetes {
        upkeep::REMEDY_ON_KUBERNETES
    } else {
        upkeep::REMEDY_ON_HOSTS
    };
    let directories = upkeep::directories();
    let mut interval = ticks::every(CHECK_INTERVAL);
    // These stamps are `None` while there is a problem, so that the repair is tried again at each tick.
    let mut stamps_when_intact = None;
    let mut last_program = None;
    loop {
        interval.tick().await;
        let stamps = stamps(&directories);
        if stamps_when_intact.as_ref() == Some(&stamps) {
            continue;
        }
        let mut problems = restore_all(&directories, &state).await;
        // The manifest may have been removed with the program. A host that never had the program uses a directory that is not known here.
        let mut programs = directories.iter().map(|bin| upkeep::program_in(bin));
        match (programs.find(|program| program.exists()), &last_program) {
            (Some(program), _) => last_program = Some(program),
            (None, Some(last)) if problems.is_empty() => {
                problems.push(Problem::new(
                    last.display(),
                    "it is missing, so no pod can start",
                ));
            }
            (None, _) => {}
        }
        stamps_when_intact = problems.is_empty().then_some(stamps);
        let problems = problems
            .into_iter()
            .map(|problem| problem.with_remedy(remedy));
        let problems = problems.collect();
        publish(&state.output(), PluginFiles { problems });
    }
}

/// Repairs each directory on another thread. Returns the essential damage that remains.
async fn restore_all(directories: &BTreeSet<PathBuf>, state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for bin in directories {
        let bin = bin.clone();
        let state = state.clone();
        match spawn_blocking(move || restore(&bin, &state)).await {
            Ok(Ok(())) => {}
            Ok(Err(problem)) => problems.push(problem),
            Err(panic) => problems.push(Problem::new("the repair of the plugins", panic)),
        }
    }
    problems
}

/// The stamps of each directory and of the program in it. A changed link changes its directory, but a program
/// that is overwritten in place does not.
fn stamps(directories: &BTreeSet<PathBuf>) -> Vec<Option<Stamp>> {
    let files = directories
        .iter()
        .flat_map(|bin| [bin.clone(), upkeep::program_in(bin)]);
    files.map(|file| stamp(&file)).collect()
}

/// `None` if the file is missing or inaccessible. That differs from every stamp, so the change causes a
/// comparison.
fn stamp(file: &Path) -> Option<Stamp> {
    let metadata = file.metadata().ok()?;
    Some(Stamp {
        inode: metadata.ino(),
        ctime_seconds: metadata.ctime(),
        ctime_nanoseconds: metadata.ctime_nsec(),
    })
}

/// Repairs a directory. Fails if essential damage remains.
fn restore(bin: &Path, state: &State) -> Result<(), Problem> {
    if examine(bin).is_empty() {
        return Ok(());
    }
    let reason = match upkeep::repair(bin) {
        Ok(repaired) => {
            record_repair(&repaired, state);
            return Ok(());
        }
        // The running installation writes the files, and the removal of its lock causes the next comparison.
        Err(installer::Error::Locked(_)) => return Ok(()),
        Err(installer::Error::File { source, .. }) => source.to_string(),
        Err(error) => error.to_string(),
    };
    match examine(bin).into_iter().find(Damage::is_essential) {
        Some(Damage { path, kind }) => Err(Problem::new(
            path.display(),
            format!("{kind}, and the daemon cannot restore it: {reason}"),
        )),
        None => {
            debug!(reason, "cannot restore a plugin with a standard name");
            Ok(())
        }
    }
}

/// The differences between a directory and its manifest. There are none if the daemon may not read the directory:
/// that says nothing about the runtime, which runs with all rights.
fn examine(bin: &Path) -> Vec<Damage> {
    upkeep::examine(bin)
        .inspect_err(|error| debug!(%error, "cannot compare the plugins with their manifest"))
        .unwrap_or_default()
}

/// Records one event for all repaired plugins of a directory.
fn record_repair(repaired: &[Damage], state: &State) {
    let Some((first, others)) = repaired.split_first() else {
        return;
    };
    let text = match others.len() {
        0 => "restored, because another program had removed or changed it".to_owned(),
        count => format!(
            "restored with {count} further plugins, because another program had removed or changed them"
        ),
    };
    state.events().record(EventDetails {
        kind: EventKind::Problem,
        severity: Severity::Warning,
        object: first.path.display().to_string(),
        text,
        remedy: None,
    });
}
