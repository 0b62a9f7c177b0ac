//! Collects the results of passes, and publishes them.

use std::sync::Arc;
use std::time::Instant;

use node_api::Problem;
use tokio::sync::watch;

use crate::core::State;
use crate::overlay::plan::{Peers, changed_peers};
use crate::overlay::{OverlayReport, ReconcilerInput};

#[derive(Debug)]
pub(super) struct Reporter {
    /// The next report.
    pub draft: OverlayReport,
    /// Problems found during the current pass.
    pub problems: Vec<Problem>,
    reports: watch::Sender<OverlayReport>,
}

impl Reporter {
    pub fn new(state: &State) -> Self {
        Self {
            draft: OverlayReport::default(),
            problems: Vec::new(),
            reports: state.output(),
        }
    }

    pub fn count_writes(&mut self, kind: &'static str, count: usize) {
        if count > 0 {
            self.draft.writes += count as u64;
            *self.draft.changes.entry(kind).or_default() += count as u64;
        }
    }

    /// Copies the peers into the next report if they changed. Readers compare the map's pointer to
    /// detect changes.
    pub fn set_peers(&mut self, peers: &Peers) {
        if changed_peers(&self.draft.peers, peers).next().is_some() {
            self.draft.peers = Arc::new(peers.clone());
        }
    }

    /// Publishes the report of the pass that began at `start`.
    pub fn finish_pass(&mut self, input: &ReconcilerInput, start: Instant) {
        // Without a view the nodes are unknown, and the pass has written nothing.
        if self.problems.is_empty() && input.view.is_some() {
            self.draft.programmed_cidrs = Some(input.own.pod_cidrs.clone());
        }
        self.draft.problems = std::mem::take(&mut self.problems);
        self.draft.passes += 1;
        let duration = start.elapsed().as_secs_f64();
        self.draft.pass_durations.0.observe(duration);
        self.publish();
    }

    pub fn publish(&self) {
        self.reports.send_replace(self.draft.clone());
    }
}
