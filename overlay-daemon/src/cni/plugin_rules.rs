//! Restores the rules that the plugins wrote for running pods: published ports, masquerading, the
//! source check and ingress policies.
//!
//! A thread runs the plugins' own repair code at startup, and whenever another program changes one
//! of their tables or the host's firewall.

use std::convert::Infallible;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use async_util::ticks;
use base::Backoff;
use cni_plugins::repair::{self, Outcome};
use netlink::nft::{Family, Table};
use node_api::config::Config;
use node_api::status::{About, Warning};
use node_api::{Problem, Severity};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use crate::core::State;
use crate::fast_path::SharedFlowTable;
use crate::nft::{IPTABLES, Monitor, without_held_packets};

const ABOUT: About = About::new("plugins");
/// firewalld rewrites this chain on reload, which is also when it forgets its zones' sources.
const FIREWALLD: (Table, &str) = (Table::new(Family::Inet, "firewalld"), "filter_FORWARD");
/// How long to wait before repairing the host's firewall. Scripts often start with `iptables -F`
/// and `iptables -X`, and the second command would fail if we restored the jump to our chain in
/// between.
const FIREWALL_DELAY: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How often to poll IPVS, which sends no events for its Services.
const IPVS_INTERVAL: Duration = Duration::from_secs(2);
/// After this many failed repairs in a row, the tables count as restored as far as possible.
const PATIENCE: u32 = 3;
const RECORDS: &str = "/run/heddle-cni";
/// Caps the per-pod warnings, so that they don't crowd out the others.
const MAX_WARNINGS: usize = 5;

/// The result of the last repair.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PluginRules {
    /// Whether the first repair is running.
    pub is_pending: bool,
    failures: Vec<String>,
    /// Whether the daemon runs in a pod that doesn't mount the plugins' records, and so cannot
    /// restore their rules.
    lacks_mounts: bool,
    /// How often the tables may have changed, and how many of these changes have been repaired.
    changes: u64,
    repaired_changes: u64,
}

/// What another program changed. Repairing `Tables` also repairs `HostFirewall`, so taking the
/// minimum of several changes covers them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Tables,
    HostFirewall,
}

impl PluginRules {
    /// Whether the plugins' tables have been repaired since their last change.
    pub fn are_restored(&self) -> bool {
        self.repaired_changes == self.changes
    }

    pub fn warnings(&self) -> impl Iterator<Item = Warning> {
        let mounts = self.lacks_mounts.then(|| {
            Warning::new(
                ABOUT,
                Severity::Warning,
                format!("the daemon's pod does not mount {RECORDS}, so it cannot restore host ports and the source check after a firewall reload"),
                "apply this release's manifests or chart, or add the mount to your own",
            )
        });
        let failures = self.failures.iter().take(MAX_WARNINGS).map(|failure| {
            Warning::new(
                ABOUT,
                Severity::Error,
                format!("cannot restore the rules of a container: {failure}"),
                "recreate the container; the daemon also keeps trying",
            )
        });
        failures.chain(mounts)
    }
}

/// Subscribes to changes in the plugins' tables and the host's firewall, and starts the repair
/// thread.
pub fn start(config: &Config, state: &State) -> Result<(), Problem> {
    let monitor = state.shared::<Monitor>();
    let (sender, changes) = mpsc::channel();
    let report = |change: Change| {
        let sender = sender.clone();
        move || {
            // Sending only fails once the thread has exited, which only happens when the daemon
            // exits.
            let _ = sender.send(change);
        }
    };
    let output = state.output::<PluginRules>();
    output.send_modify(|rules| {
        rules.is_pending = true;
        rules.changes += 1;
        rules.lacks_mounts = config.is_in_pod() && !Path::new(RECORDS).exists();
    });
    for table in repair::TABLES {
        let (output, report) = (output.clone(), report(Change::Tables));
        monitor.watch_table(table, move || {
            output.send_modify(|rules| rules.changes += 1);
            report();
        })?;
    }
    let iptables_chains = IPTABLES.map(|table| (table, "FORWARD"));
    for (table, chain) in iptables_chains.into_iter().chain([FIREWALLD]) {
        monitor.watch_chain(table, chain, report(Change::HostFirewall))?;
    }
    let paths = state.shared::<SharedFlowTable>();
    base::spawn_thread("plugin-rules", move || run(&changes, &paths, &output)).map_err(
        |error| {
            Problem::new(
                "the repair of the plugins' rules",
                format!("cannot start: {error}"),
            )
        },
    )?;
    Ok(())
}

/// Keeps Services exempt from host port rules when kube-proxy runs in `ipvs` mode.
pub async fn follow_ipvs() -> Infallible {
    let mut interval = ticks::every(IPVS_INTERVAL);
    let mut last_failure = None;
    loop {
        interval.tick().await;
        let failure = match spawn_blocking(repair::exempt_ipvs_services).await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(panic) => Some(panic.to_string()),
        };
        if failure.is_some() && failure != last_failure {
            warn!(
                failure,
                "cannot update the host ports, so they may capture connections to new Services"
            );
        }
        last_failure = failure;
    }
}

/// Repairs immediately, and then after each change. After a failure, retries the full repair with
/// exponential backoff.
fn run(changes: &Receiver<Change>, paths: &SharedFlowTable, output: &watch::Sender<PluginRules>) {
    let mut change = Change::Tables;
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    let mut failed_repairs = 0;
    loop {
        let table_changes = output.borrow().changes;
        let failures = repair_after(change, paths);
        for failure in &failures {
            let is_known = output.borrow().failures.contains(failure);
            if !is_known {
                error!(failure, "cannot restore the rules of a container");
            }
        }
        let retry_delay = if failures.is_empty() {
            backoff.reset();
            failed_repairs = 0;
            None
        } else {
            failed_repairs += 1;
            Some(backoff.advance())
        };
        output.send_modify(|rules| {
            rules.is_pending = false;
            rules.failures = failures;
            if change == Change::Tables && !(1..PATIENCE).contains(&failed_repairs) {
                rules.repaired_changes = table_changes;
            }
        });
        let Some(next) = next_change(changes, retry_delay) else {
            return;
        };
        change = next;
    }
}

/// Waits until the next repair is due, and returns what it must cover. A `retry_delay` means that
/// the last repair failed, so the next one covers everything. Returns `None` if the daemon is
/// exiting.
fn next_change(changes: &Receiver<Change>, retry_delay: Option<Duration>) -> Option<Change> {
    let mut change = match changes.recv_timeout(retry_delay.unwrap_or(Duration::MAX)) {
        Ok(first) => changes.try_iter().fold(first, Change::min),
        Err(RecvTimeoutError::Timeout) => Change::Tables,
        Err(RecvTimeoutError::Disconnected) => return None,
    };
    if change == Change::HostFirewall {
        change = wait_for_firewall(changes);
    }
    if retry_delay.is_some() {
        change = Change::Tables;
    }
    Some(change)
}

/// Waits for [`FIREWALL_DELAY`], or until one of our tables changes. Returns what has to be
/// repaired.
fn wait_for_firewall(changes: &Receiver<Change>) -> Change {
    let end = Instant::now() + FIREWALL_DELAY;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        match changes.recv_timeout(left) {
            Ok(Change::Tables) => return Change::Tables,
            Ok(Change::HostFirewall) => {}
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
        }
    }
    Change::HostFirewall
}

/// Runs the plugins' repair for a change. Returns the descriptions of its failures.
fn repair_after(change: Change, paths: &SharedFlowTable) -> Vec<String> {
    let mut outcome = Outcome::default();
    if change == Change::Tables {
        match without_held_packets(repair::tables) {
            Ok(repaired) => outcome = repaired,
            Err(error) => outcome.failures.push(error),
        }
    }
    if !outcome.restored.is_empty() {
        // The fast path remembers which packets passed while the source check was missing, and
        // would keep passing them for another second.
        paths.clear();
    }
    // The rules in the host's firewall are repaired after either kind of change.
    outcome.merge(repair::host_firewalls());
    for object in &outcome.restored {
        info!(object, "restored the plugins' rules in {object}");
    }
    outcome.failures.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewall_change_is_debounced_even_after_a_failed_repair() {
        let (sender, changes) = mpsc::channel();
        sender.send(Change::HostFirewall).unwrap();
        let start = Instant::now();
        let change = next_change(&changes, Some(MIN_RETRY_DELAY));
        assert!(change == Some(Change::Tables) && start.elapsed() >= FIREWALL_DELAY);
    }
}
