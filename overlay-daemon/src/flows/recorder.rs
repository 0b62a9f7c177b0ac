//! The thread that records what the kernel reports, and the access to its results.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::sync::{Mutex, MutexGuard};
use flows::{End, Filter, Flow, Listing, Sighting, Tenancy};
use jiff::Timestamp;
use node_api::config::Config;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::kernel::{Batch, Health};
use super::naming::Naming;
use super::records::SharedRecords;
use super::service_names::ServiceNames;
use crate::core::State;
use crate::core::produces;

produces!(super::Flows: Request, Unnamed);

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
    let _ = state.queue().send(Request::Pods(request)).await;
    reply.await.unwrap_or_default()
}

/// The flows for these sightings, which are not recorded.
pub(super) async fn name(state: &State, sightings: Vec<Sighting>) -> Vec<Flow> {
    let (request, reply) = oneshot::channel();
    let _ = state.queue().send(Request::Names(sightings, request)).await;
    reply.await.unwrap_or_default()
}

#[derive(Debug)]
enum Request {
    Pods(oneshot::Sender<Vec<(End, Timestamp)>>),
    Names(Vec<Sighting>, oneshot::Sender<Vec<Flow>>),
}

/// A refusal whose client only another node knows. The receiver records it.
#[derive(Debug)]
pub(super) struct Unnamed(pub Box<Flow>);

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
        self.waiting.lock()
    }
}

#[derive(Debug)]
pub(super) struct Recorder {
    inbox: Inbox,
    naming: Naming,
    services: ServiceNames,
    records: SharedRecords,
    health: watch::Receiver<Health>,
    requests: mpsc::Receiver<Request>,
    unnamed: mpsc::Sender<Unnamed>,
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

    async fn answer(&mut self, request: Request) {
        match request {
            Request::Pods(reply) => _ = reply.send(self.naming.local_pods().await),
            Request::Names(sightings, reply) => {
                let mut flows = Vec::new();
                for part in sightings.chunks(MAX_EXPLAINED) {
                    flows.extend(self.naming.flows(part.into()).await);
                }
                flows.iter_mut().for_each(|flow| self.name_service(flow));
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

    async fn record_waiting(&mut self) {
        let batch = std::mem::take(&mut *self.inbox.waiting());
        for sightings in batch.sightings.chunks(MAX_EXPLAINED) {
            let flows = self.naming.flows(sightings.into()).await;
            // Under this lock, a flow either gets the name of its Service, or is in the history when the list of Services arrives.
            let mut records = self.records.lock();
            for mut flow in flows {
                self.name_service(&mut flow);
                if self.naming.lacks_remote_client(&flow)
                    && let Ok(place) = self.unnamed.try_reserve()
                {
                    place.send(Unnamed(Box::new(flow)));
                } else {
                    records.record(flow);
                }
            }
        }
        let mut records = self.records.lock();
        records.suppressed = records.suppressed.saturating_add(batch.suppressed);
        records.lose(batch.lost);
    }

    fn follow_health(&mut self) {
        if self.health.borrow_and_update().problem.is_some() {
            self.records.lock().interrupt();
        } else {
            self.records.lock().proceed();
        }
    }
}
