//! Keeps the conflist and the status file up to date.

use std::convert::Infallible;
use std::time::Duration;

use async_util::ticks;
use ipnetwork::IpNetwork;
use node_api::config::{Config, FastPath};
use node_api::{Problem, Severity};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::conflist::Conflist;
use super::status_file::{NodeStatus, StatusFile};
use crate::core::conditions::{Condition, Impact};
use crate::core::events::{EventDetails, EventKind};
use crate::core::health::{Health, Verdict};
use crate::core::{State, publish};
use crate::fast_path::Availability;
use crate::membership::Membership;
use crate::overlay::OverlayReport;
use crate::overlay::underlay::Underlay;
use crate::system::pod_links::PluginChain;

/// How often to check the files even if no input has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the runtime has a conflist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConflistState {
    /// The path of the conflist, or why there is none.
    pub path: Result<String, Problem>,
    /// False until the membership source has reported this node's CIDRs, or that it has none.
    pub is_determined: bool,
}

impl Default for ConflistState {
    fn default() -> Self {
        Self {
            path: missing("not written yet: the daemon is starting"),
            is_determined: false,
        }
    }
}

/// What the conflist depends on, besides the configuration.
#[derive(PartialEq, Eq)]
struct ConflistInputs {
    /// Whether the membership source has reported at all.
    is_known: bool,
    may_assign_addresses: bool,
    cidrs: Vec<IpNetwork>,
    /// `None` until the overlay has programmed the kernel for `cidrs`.
    mtu: Option<u32>,
}

/// Keeps both files up to date. First waits to learn whether the fast path is available, because
/// that affects the conflist.
pub(super) async fn run(mut config: Config, state: State) -> Infallible {
    let mut fast_path = state.watch::<Availability>();
    let known = fast_path.wait_for(|availability| *availability != Availability::Unknown);
    // The wait fails only if the state is dropped, and this task holds it.
    let is_off = known
        .await
        .is_ok_and(|availability| *availability == Availability::Off);
    // Without eBPF, the pods' links get no filters at all.
    if is_off && config.fast_path != FastPath::Off {
        config.fast_path = FastPath::Off;
        config.disabled_guards.push(node_api::Guard::MissingRules);
    }
    FileWriter::new(&config, state).run().await
}

struct FileWriter {
    state: State,
    membership: watch::Receiver<Membership>,
    report: watch::Receiver<OverlayReport>,
    health: watch::Receiver<Health>,
    conflist: Conflist,
    status_file: StatusFile,
    /// The conflist's entry for `heddle-bridge`, as of the last check.
    plugin: Option<Value>,
    may_have_foreign_gateways: bool,
    /// The content of the status file, or why it cannot be written.
    written: Result<NodeStatus, Problem>,
}

impl FileWriter {
    fn new(config: &Config, state: State) -> Self {
        Self {
            membership: state.watch(),
            report: state.watch(),
            health: state.watch(),
            conflist: Conflist::new(config, state.encryption()),
            state,
            status_file: StatusFile::new(config),
            plugin: None,
            may_have_foreign_gateways: true,
            written: Ok(NodeStatus {
                verdict: Verdict::Unknown,
                plugin: None,
            }),
        }
    }

    /// Updates the files when their inputs change, and checks them once per [`CHECK_INTERVAL`].
    async fn run(mut self) -> Infallible {
        let mut interval = ticks::every(CHECK_INTERVAL);
        let mut previous = None;
        loop {
            tokio::select! {
                Ok(()) = self.membership.changed() => {}
                Ok(()) = self.report.changed() => {}
                Ok(()) = self.health.changed() => self.update_status_file(),
                // Forgetting the inputs forces a check of the files.
                _ = interval.tick() => previous = None,
            }
            // Skip the files if their inputs are unchanged. Most changes only concern peers, and
            // must reach the kernel without waiting for file I/O.
            let inputs = self.read_inputs();
            if previous.as_ref() == Some(&inputs) {
                continue;
            }
            let path = self.update_conflist(&inputs).await;
            self.plugin = self.conflist.bridge_entry();
            let is_determined = inputs.is_known;
            let chain = if self.conflist.has_only_own_plugins() {
                PluginChain::Own
            } else {
                PluginChain::Mixed
            };
            publish(&self.state.output(), chain);
            // No other task runs between these steps, so the plugin never reports an older state
            // than the API.
            publish(
                &self.state.output(),
                ConflistState {
                    path,
                    is_determined,
                },
            );
            self.state.update_health();
            self.update_status_file();
            previous = Some(inputs);
        }
    }

    /// Takes the current inputs from the membership source and the overlay, and marks them as seen.
    fn read_inputs(&mut self) -> ConflistInputs {
        let membership = self.membership.borrow_and_update();
        let report = self.report.borrow_and_update();
        let is_programmed = report.problems.is_empty()
            && report.programmed_cidrs.as_ref() == Some(&membership.own_cidrs);
        let underlay = report.underlay.as_ref().filter(|_| is_programmed);
        ConflistInputs {
            is_known: membership.is_known,
            may_assign_addresses: membership.may_assign_addresses,
            cidrs: membership.own_cidrs.clone(),
            mtu: underlay.map(Underlay::overlay_mtu),
        }
    }

    /// Writes or keeps the conflist. Returns its path, or why no pod can start with it.
    async fn update_conflist(&mut self, inputs: &ConflistInputs) -> Result<String, Problem> {
        let path = self.conflist.path().display().to_string();
        let cidrs = inputs.cidrs.clone();
        if cidrs.is_empty() {
            return missing("not written yet: this node has no subnet");
        }
        if !inputs.may_assign_addresses {
            // Keep the conflist, which the runtime needs for DEL. The status file already makes ADD
            // fail.
            return Err(fenced_problem());
        }
        if inputs.mtu.is_none() {
            // The overlay can't finish programming the kernel while the bridge still has a route to
            // a CIDR that now belongs to a peer.
            let conflist = self.conflist.clone();
            let cidrs = cidrs.clone();
            spawn_blocking(move || conflist.delete_outdated_bridge(&cidrs))
                .await
                .map_err(|panic| Problem::new("conflist", panic))??;
        }
        // After a change of the pod CIDRs, the bridge is replaced instead.
        if self.may_have_foreign_gateways && !self.conflist.has_other_cidrs(&cidrs) {
            let (conflist, cidrs) = (self.conflist.clone(), cidrs.clone());
            self.may_have_foreign_gateways =
                spawn_blocking(move || conflist.delete_foreign_gateways(&cidrs))
                    .await
                    .map_err(|panic| Problem::new("conflist", panic))??;
        }
        match inputs.mtu {
            Some(mtu) if !self.conflist.is_current(&cidrs, mtu) => {
                let conflist = self.conflist.clone();
                spawn_blocking(move || conflist.write(&cidrs, mtu))
                    .await
                    .map_err(|panic| Problem::new("conflist", panic))??;
                self.record_written_conflist();
            }
            // A conflist with an old CIDR would give pods addresses that this node no longer owns.
            None if !self.conflist.exists() || self.conflist.has_other_cidrs(&cidrs) => {
                return missing("not written yet: the kernel state is incomplete");
            }
            // An existing conflist stays: running pods are not affected, and the runtime needs it
            // for DEL.
            _ => {}
        }
        Ok(path)
    }

    /// Writes the current address verdict to the status file, unless it is already there. Records
    /// an event when writes start failing or recover.
    fn update_status_file(&mut self) {
        let mut verdict = self.health.borrow_and_update().addresses.clone();
        // An unknown verdict would leave the old response in place while other features start, but
        // a fenced node must refuse ADD right away.
        if verdict == Verdict::Unknown && self.is_fenced() {
            verdict = Verdict::Failing(Condition {
                impact: Impact::NoAddresses,
                problem: fenced_problem(),
            });
        }
        let status = NodeStatus {
            verdict,
            plugin: self.plugin.clone(),
        };
        if self.written.as_ref() == Ok(&status) && self.status_file.path().is_file() {
            return;
        }
        let written = self.status_file.write(&status).map(|()| status);
        if written.as_ref().err() != self.written.as_ref().err() {
            self.record_write_problem(written.as_ref().err());
        }
        self.written = written;
    }

    /// Whether this node has a pod CIDR, but may not assign its addresses.
    fn is_fenced(&self) -> bool {
        let membership = self.membership.borrow();
        !membership.own_cidrs.is_empty() && !membership.may_assign_addresses
    }

    fn record_written_conflist(&self) {
        self.state.events().record(EventDetails {
            kind: EventKind::Conflist,
            severity: Severity::Ok,
            object: self.conflist.path().display().to_string(),
            text: "written".to_owned(),
            remedy: None,
        });
    }

    /// Records that the status file cannot be written, or that it can be written again.
    fn record_write_problem(&self, problem: Option<&Problem>) {
        let (severity, text) = match problem {
            Some(problem) => (
                Severity::Error,
                format!("{}: the plugin reports an outdated status", problem.cause),
            ),
            None => (Severity::Ok, "written again".to_owned()),
        };
        self.state.events().record(EventDetails {
            kind: EventKind::Problem,
            severity,
            object: self.status_file.path().display().to_string(),
            text,
            remedy: problem.and_then(|problem| problem.remedy.clone()),
        });
    }
}

fn fenced_problem() -> Problem {
    Problem::new("conflist", "this node must not allocate addresses")
        .with_remedy("`heddle status` shows the problem of its claim")
}

fn missing(cause: &str) -> Result<String, Problem> {
    Err(Problem::new("conflist", cause))
}
