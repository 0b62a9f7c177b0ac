//! The thread that records what the kernel reports, and the access to its results.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flows::{End, Filter, Listing, Tenancy};
use jiff::Timestamp;
use model::config::Config;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::kernel::{Batch, Health};
use super::naming::Naming;
use super::records::SharedRecords;
use super::service_names::ServiceNames;
use crate::core::State;
use crate::core::produces;

produces!(super::Flows: PodsRequest);

/// Further sightings are lost while the recorder is busy.
const MAX_WAITING: usize = 8192;
/// The policy thread explains this many sightings between two of its other inputs.
const MAX_EXPLAINED: usize = 512;
/// Limits the rounds of the policy thread and the checks of leases.
const PAUSE: Duration = Duration::from_millis(20);
const MAX_QUEUED_REQUESTS: usize = 4;

/// The flows of this node.
pub(super) async fn listing(state: &State, filter: &Filter) -> Listing {
    let (flows, coverage) = state.shared::<SharedRecords>().snapshot(filter);
    Listing {
        flows: flows.into_iter().map(Arc::unwrap_or_clone).collect(),
        nodes: vec![coverage],
        missing: Vec::new(),
    }
}

/// The pods of this node, once for each leased address.
pub(super) async fn local_pods(state: &State) -> Vec<End> {
    let pods = leased_pods(state).await.into_iter();
    pods.map(|(end, _)| end).collect()
}

/// Since when the current pods of this node have their addresses.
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

async fn leased_pods(state: &State) -> Vec<(End, Timestamp)> {
    let (request, reply) = oneshot::channel();
    // Without a recorder, the request is dropped, which ends the wait.
    let _ = state.queue().send(PodsRequest(request)).await;
    reply.await.unwrap_or_default()
}

#[derive(Debug)]
struct PodsRequest(oneshot::Sender<Vec<(End, Timestamp)>>);

/// What the kernel has reported and the recorder has not taken yet. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Inbox {
    waiting: Arc<Mutex<Batch>>,
    filled: Arc<Notify>,
}

impl Inbox {
    pub fn push(&self, mut batch: Batch) {
        let mut waiting = self.waiting();
        let room = (MAX_WAITING - waiting.sightings.len()).min(batch.sightings.len());
        let excess = batch.sightings.drain(room..);
        waiting.lost += batch.lost + excess.map(|sighting| sighting.count).sum::<u64>();
        waiting.suppressed += batch.suppressed;
        waiting.sightings.append(&mut batch.sightings);
        self.filled.notify_one();
    }

    fn waiting(&self) -> MutexGuard<'_, Batch> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct Recorder {
    inbox: Inbox,
    naming: Naming,
    services: ServiceNames,
    records: SharedRecords,
    health: watch::Receiver<Health>,
    requests: mpsc::Receiver<PodsRequest>,
}

impl Recorder {
    pub fn new(config: &Config, state: &State, inbox: Inbox, services: ServiceNames) -> Self {
        Self {
            inbox,
            naming: Naming::new(config, state),
            services,
            records: state.shared(),
            health: state.watch(),
            requests: state.open_queue(MAX_QUEUED_REQUESTS),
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
                Some(PodsRequest(reply)) = self.requests.recv() => {
                    let _ = reply.send(self.naming.local_pods().await);
                }
            }
        }
    }

    async fn record_waiting(&mut self) {
        let batch = std::mem::take(&mut *self.inbox.waiting());
        for sightings in batch.sightings.chunks(MAX_EXPLAINED) {
            let flows = self.naming.flows(sightings.into()).await;
            // Under this lock, a flow either gets the name of its Service, or is in the history when the list of Services arrives.
            let mut records = self.records.lock();
            for mut flow in flows {
                let name = self.services.name(&flow);
                if let Some(service) = &mut flow.service {
                    service.name = name;
                }
                records.record(flow);
            }
        }
        let mut records = self.records.lock();
        records.suppressed = records.suppressed.saturating_add(batch.suppressed);
        records.lost = records.lost.saturating_add(batch.lost);
    }

    fn follow_health(&mut self) {
        if self.health.borrow_and_update().problem.is_some() {
            self.records.lock().interrupt();
        } else {
            self.records.lock().proceed();
        }
    }
}
