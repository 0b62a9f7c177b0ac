//! The thread that records what the kernel reports, and the functions for querying it.
//!
//! The `kernel` thread pushes batches into the [`SightingInbox`]. The [`Recorder`] takes them, adds
//! names, and stores them in the records. Other tasks read the records directly, and ask the
//! recorder for names through a queue.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use flows::{End, Flow, Sighting, Tenancy};
use jiff::Timestamp;
use node_api::config::Config;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::kernel::{Batch, LogHealth};
use super::naming::Naming;
use super::records::SharedRecords;
use super::service_names::ServiceNames;
use crate::core::State;
use crate::core::produces;

produces!(super::Flows: RecorderRequest, Unnamed);

/// The inbox capacity. While the recorder is busy, sightings beyond this are lost.
const MAX_WAITING: usize = 8192;
/// The most sightings that the policy thread explains before it handles its other inputs again.
const MAX_EXPLAINED: usize = 512;
/// The pause after each batch, which limits how often we wake the policy thread and check leases.
const PAUSE: Duration = Duration::from_millis(20);
const MAX_QUEUED_REQUESTS: usize = 4;

/// This node's pods, one entry per leased address.
pub(super) async fn local_pods(state: &State) -> Vec<End> {
    let pods = leased_pods(state).await.into_iter();
    pods.map(|(end, _)| end).collect()
}

/// This node's current pods, with the time at which each got its address.
pub(super) async fn tenancies(state: &State) -> Vec<Tenancy> {
    let tenancy = |(end, from): (End, Timestamp)| {
        Some(Tenancy {
            address: end.address,
            pod: end.pod?,
            from,
            until: None,
        })
    };
    leased_pods(state)
        .await
        .into_iter()
        .filter_map(tenancy)
        .collect()
}

/// Asks the recorder for this node's pods and their lease times.
async fn leased_pods(state: &State) -> Vec<(End, Timestamp)> {
    let (request, reply) = oneshot::channel();
    // The recorder is gone only while the daemon exits. The request is then dropped, which ends the
    // wait with an empty result.
    let _ = state.queue().send(RecorderRequest::Pods(request)).await;
    reply.await.unwrap_or_default()
}

/// Asks the recorder to turn sightings into named flows, without recording them.
pub(super) async fn name(state: &State, sightings: Vec<Sighting>) -> Vec<Flow> {
    let (request, reply) = oneshot::channel();
    // The recorder is gone only while the daemon exits. The caller sees that there are fewer flows
    // than sightings.
    let _ = state
        .queue()
        .send(RecorderRequest::Names(sightings, request))
        .await;
    reply.await.unwrap_or_default()
}

#[derive(Debug)]
enum RecorderRequest {
    Pods(oneshot::Sender<Vec<(End, Timestamp)>>),
    Names(Vec<Sighting>, oneshot::Sender<Vec<Flow>>),
}

/// A refused flow whose client's name is known only to another node. `cluster::refused_clients`
/// asks for the name and records the flow.
#[derive(Debug)]
pub(super) struct Unnamed(pub Box<Flow>);

/// What the kernel has reported and the recorder has not taken yet. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct SightingInbox {
    waiting: Arc<Mutex<Batch>>,
    filled: Arc<Notify>,
}

impl SightingInbox {
    /// Adds a batch and wakes the recorder. Sightings beyond [`MAX_WAITING`] are counted as lost.
    pub fn push(&self, mut batch: Batch) {
        let mut waiting = self.waiting.lock();
        let room = (MAX_WAITING - waiting.sightings.len()).min(batch.sightings.len());
        let excess = batch.sightings.drain(room..);
        waiting.lost += batch.lost + excess.map(|sighting| sighting.count).sum::<u64>();
        waiting.suppressed += batch.suppressed;
        waiting.sightings.append(&mut batch.sightings);
        self.filled.notify_one();
    }
}

#[derive(Debug)]
pub(super) struct Recorder {
    inbox: SightingInbox,
    naming: Naming,
    services: ServiceNames,
    records: SharedRecords,
    health: watch::Receiver<LogHealth>,
    requests: mpsc::Receiver<RecorderRequest>,
    unnamed: mpsc::Sender<Unnamed>,
}

impl Recorder {
    pub fn new(
        config: &Config,
        state: &State,
        inbox: SightingInbox,
        services: ServiceNames,
    ) -> Self {
        Self {
            inbox,
            naming: Naming::new(config, state),
            services,
            records: state.shared(),
            health: state.watch(),
            requests: state.open_queue(MAX_QUEUED_REQUESTS),
            unnamed: state.queue(),
        }
    }

    pub async fn run(mut self) -> Infallible {
        loop {
            tokio::select! {
                () = self.inbox.filled.notified() => {
                    self.record_waiting().await;
                    sleep(PAUSE).await;
                }
                Ok(()) = self.health.changed() => self.follow_health(),
                Some(request) = self.requests.recv() => self.answer(request).await,
            }
        }
    }

    /// Answers a request. Send errors are ignored: they only mean that the requester stopped
    /// waiting.
    async fn answer(&mut self, request: RecorderRequest) {
        match request {
            RecorderRequest::Pods(reply) => {
                let pods = self.naming.local_pods().await;
                let _ = reply.send(pods);
            }
            RecorderRequest::Names(sightings, reply) => {
                let mut flows = Vec::new();
                for part in sightings.chunks(MAX_EXPLAINED) {
                    flows.extend(self.naming.flows(part.into()).await);
                }
                for flow in &mut flows {
                    self.name_service(flow);
                }
                let _ = reply.send(flows);
            }
        }
    }

    fn name_service(&self, flow: &mut Flow) {
        let name = self.services.name(flow);
        if let Some(service) = &mut flow.service {
            service.name = name;
        }
    }

    /// Names and records everything in the inbox.
    async fn record_waiting(&mut self) {
        let batch = std::mem::take(&mut *self.inbox.waiting.lock());
        for sightings in batch.sightings.chunks(MAX_EXPLAINED) {
            let flows = self.naming.flows(sightings.into()).await;
            // Holding this lock ensures that a flow either gets its Service's name here, or is
            // already in the history when the Service list arrives.
            let mut records = self.records.lock();
            for mut flow in flows {
                self.name_service(&mut flow);
                if !self.naming.lacks_remote_client(&flow) {
                    records.record(flow);
                    continue;
                }
                match self.unnamed.try_reserve() {
                    Ok(place) => place.send(Unnamed(Box::new(flow))),
                    // The queue is full, so the client stays without a name.
                    Err(_) => records.record(flow),
                }
            }
        }
        let mut records = self.records.lock();
        records.suppressed = records.suppressed.saturating_add(batch.suppressed);
        records.count_lost(batch.lost);
    }

    /// Keeps a gap open in the records for as long as kernel logging is broken.
    fn follow_health(&mut self) {
        if self.health.borrow_and_update().problem.is_some() {
            self.records.lock().begin_gap();
        } else {
            self.records.lock().end_gap();
        }
    }
}
