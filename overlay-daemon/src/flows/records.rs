//! What this node has recorded, and how complete it is.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use flows::{Coverage, Departure, Filter, Flow, Gap, History, Verdict};
use jiff::Timestamp;
use node_api::Guard;
use node_api::config::Config;
use parking_lot::{Mutex, MutexGuard};

/// Beyond this limit, the oldest gaps are merged.
const MAX_GAPS: usize = 32;
const MAX_DEPARTURES: usize = 32;

/// Clones share the records.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedRecords(Arc<Mutex<FlowRecords>>);

impl SharedRecords {
    pub fn lock(&self) -> MutexGuard<'_, FlowRecords> {
        self.0.lock()
    }

    /// The matching flows and the coverage. The flows share their memory with the history until
    /// they change there.
    pub fn snapshot(&self, filter: &Filter) -> (Vec<Arc<Flow>>, Coverage) {
        let records = self.lock();
        (records.history.flows(filter), records.coverage())
    }
}

/// The history of this node, with the counters and gaps that make up its [`Coverage`].
#[derive(Debug, Default)]
pub(super) struct FlowRecords {
    pub history: History,
    /// Counts of connections and refused packets since the daemon started.
    pub allowed: u64,
    pub refused: u64,
    pub suppressed: u64,
    /// Increases with each change that is worth storing.
    pub revision: u64,
    lost: u64,
    last_omission: Option<Timestamp>,
    departures: Vec<Departure>,
    /// The addresses of the nodes that have just appeared.
    newcomers: HashSet<IpAddr>,
    node: Arc<str>,
    /// Whether allowed connections are recorded too (`flow_history`).
    has_allowed: bool,
    since: Timestamp,
    gaps: Vec<Gap>,
    /// The start of a gap that has not ended.
    interrupted: Option<Timestamp>,
    /// The number of flows evicted by previous daemons.
    evicted: u64,
}

impl FlowRecords {
    pub fn new(config: &Config) -> Self {
        Self {
            node: config.node_name.as_str().into(),
            has_allowed: config.flow_history,
            since: Timestamp::now(),
            ..Self::default()
        }
    }

    /// Resumes from a previous daemon's records. The time since they were saved becomes a gap,
    /// which stays open until `end_gap`.
    pub fn resume(&mut self, history: History, stored: Coverage) {
        self.history = history;
        self.suppressed = stored.suppressed;
        self.lost = stored.lost;
        self.since = stored.since;
        self.evicted = stored.evicted;
        self.last_omission = stored.last_omission;
        self.departures = stored.departures;
        for gap in stored.gaps {
            self.add_gap(gap);
        }
        self.interrupted = Some(stored.until);
    }

    /// Adds a flow to the history and the counters. A flow with a count of 0 is a server's SYN-ACK,
    /// and only marks its connection as accepted.
    pub fn record(&mut self, flow: Flow) {
        if is_too_early(&flow, &self.newcomers) {
            return;
        }
        self.revision += 1;
        if flow.count == 0 {
            self.history.accept(&flow);
            return;
        }
        match flow.verdict {
            Verdict::Allowed => self.allowed += flow.count,
            Verdict::Refused => self.refused += flow.count,
        }
        let evicted = self.history.evicted();
        self.history.record(flow);
        if self.history.evicted() > evicted {
            self.last_omission = Some(Timestamp::now());
        }
    }

    /// Counts packets or connections that could not be recorded.
    pub fn count_lost(&mut self, count: u64) {
        if count > 0 {
            self.lost = self.lost.saturating_add(count);
            self.last_omission = Some(Timestamp::now());
        }
    }

    /// Replaces the set of newcomers, and discards the drops recorded before the guards knew them.
    pub fn set_newcomers(&mut self, newcomers: HashSet<IpAddr>) {
        self.history.discard(|flow| is_too_early(flow, &newcomers));
        self.newcomers = newcomers;
    }

    /// Records that a node has left the cluster, taking its flows with it. Does nothing without
    /// `flow_history`. The latest departure comes first.
    pub fn add_departure(&mut self, node: &str) {
        if !self.has_allowed {
            return;
        }
        let departure = Departure {
            node: node.into(),
            time: Timestamp::now(),
        };
        self.departures.retain(|earlier| *earlier.node != *node);
        self.departures.insert(0, departure);
        self.departures.truncate(MAX_DEPARTURES);
        self.revision += 1;
    }

    /// Begins a gap, unless one is open.
    pub fn begin_gap(&mut self) {
        self.interrupted.get_or_insert_with(Timestamp::now);
    }

    /// Ends the open gap, if there is one.
    pub fn end_gap(&mut self) {
        if let Some(from) = self.interrupted.take() {
            let to = Timestamp::now().max(from);
            self.add_gap(Gap { from, to });
        }
    }

    /// Appends a gap. Beyond [`MAX_GAPS`], the two oldest are merged.
    fn add_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
        if self.gaps.len() > MAX_GAPS {
            let second = self.gaps.remove(1);
            self.gaps[0].to = second.to;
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
            last_omission: self.last_omission,
            departures: self.departures.clone(),
            ..Coverage::default()
        }
    }
}

/// Whether a source guard dropped this flow only because it did not know a new node yet.
fn is_too_early(flow: &Flow, newcomers: &HashSet<IpAddr>) -> bool {
    let is_of_source = [Guard::VxlanSource, Guard::UplinkSource]
        .iter()
        .any(|guard| flow.reason.guard.as_deref() == Some(guard.name()));
    is_of_source && newcomers.contains(&flow.client.address)
}
