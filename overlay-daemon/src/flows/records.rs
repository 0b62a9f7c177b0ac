//! What this node has recorded, and how complete it is.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flows::{Coverage, Filter, Flow, Gap, History, Verdict};
use jiff::Timestamp;
use model::config::Config;

/// Further gaps are joined with the oldest one.
const MAX_GAPS: usize = 32;

/// Clones share the records.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedRecords(Arc<Mutex<Records>>);

impl SharedRecords {
    pub fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The matching flows, which it shares with the history until they change there.
    pub fn snapshot(&self, filter: &Filter) -> (Vec<Arc<Flow>>, Coverage) {
        let records = self.lock();
        (records.history.flows(filter), records.coverage())
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    pub history: History,
    /// Connections and refused packets since the start of the daemon.
    pub allowed: u64,
    pub refused: u64,
    pub suppressed: u64,
    pub lost: u64,
    node: Arc<str>,
    has_allowed: bool,
    since: Timestamp,
    gaps: Vec<Gap>,
    /// The start of a gap that has not ended.
    interrupted: Option<Timestamp>,
    /// The flows that earlier daemons have evicted.
    evicted: u64,
}

impl Records {
    pub fn new(config: &Config) -> Self {
        Self {
            node: config.node_name.as_str().into(),
            has_allowed: config.flow_history,
            since: Timestamp::now(),
            ..Self::default()
        }
    }

    /// Continues the records of an earlier daemon. The time since they were stored is a gap.
    pub fn resume(&mut self, history: History, stored: Coverage) {
        self.history = history;
        (self.suppressed, self.lost) = (stored.suppressed, stored.lost);
        (self.since, self.evicted) = (stored.since, stored.evicted);
        stored.gaps.into_iter().for_each(|gap| self.add_gap(gap));
        self.interrupted = Some(stored.until);
    }

    pub fn record(&mut self, flow: Flow) {
        match flow.verdict {
            Verdict::Allowed => self.allowed += flow.count,
            Verdict::Refused => self.refused += flow.count,
        }
        self.history.record(flow);
    }

    /// Begins a gap, unless one is open.
    pub fn interrupt(&mut self) {
        self.interrupted.get_or_insert_with(Timestamp::now);
    }

    /// Ends the open gap, if there is one.
    pub fn proceed(&mut self) {
        if let Some(from) = self.interrupted.take() {
            let to = Timestamp::now().max(from);
            self.add_gap(Gap { from, to });
        }
    }

    fn add_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
        if self.gaps.len() > MAX_GAPS {
            self.gaps[0].to = self.gaps.remove(1).to;
        }
    }

    pub fn coverage(&self) -> Coverage {
        let until = Timestamp::now();
        let open = self.interrupted.map(|from| Gap { from, to: until });
        Coverage {
            node: self.node.clone(),
            history: self.has_allowed,
            since: self.since,
            until,
            gaps: self.gaps.iter().copied().chain(open).collect(),
            suppressed: self.suppressed,
            lost: self.lost,
            evicted: self.evicted.saturating_add(self.history.evicted()),
        }
    }
}
