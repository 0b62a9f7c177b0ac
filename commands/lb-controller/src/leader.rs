//! The work of the leader: follows Services and Nodes, plans, and sends the writes.
//!
//! Each write requires the version of the Service for which it was planned. Until the watch shows a later version, the outcome is open,
//! whatever the answer was, and the addresses count as assigned ([`Service::promised`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use ipnetwork::IpNetwork;
use k8s_client::{ApiError, Backoff, Client, ErrorKind, Event, Key};
use node_api::config::LoadBalancer;
use services::api::ApiService;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::allocator::{self, Change, Decision};
use super::problem::AllocationProblem;
use super::service::{ApiNode, Service};
use super::writes::Write;

const MAX_CONCURRENT_WRITES: usize = 8;
/// Limits the rate of requests while all of them fail.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// The pause after a plan, in multiples of its duration, so that most of the time is left for the watches and the writes.
const PAUSE_AFTER_PLAN: u32 = 4;
/// The API server deletes Events after an hour.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// Starts with new lists, which contain everything that an earlier leader has written.
pub async fn run(client: &Client, config: &LoadBalancer) -> Infallible {
    let mut services = client.subscribe::<ApiService>();
    let mut nodes = client.subscribe::<ApiNode>();
    let mut leader = Leader::new();
    let mut writes = JoinSet::new();
    loop {
        while writes.len() < MAX_CONCURRENT_WRITES
            && let Some(write) = leader.next_write()
        {
            writes.spawn(send(client.clone(), write));
        }
        tokio::select! {
            event = services.next() => leader.apply_service(event),
            event = nodes.next() => leader.apply_node(event),
            Some(Ok((write, result))) = writes.join_next() => leader.finish(&write, result),
            () = sleep_until(leader.plan_at.max(leader.rest_until)), if leader.is_synced() => leader.plan(config),
        }
    }
}

async fn send(client: Client, write: Write) -> (Write, Result<(), ApiError>) {
    let result = write.send(&client).await;
    if let Err(error) = &result
        && !matches!(error.kind, ErrorKind::Conflict | ErrorKind::NotFound)
    {
        warn!("Service {}: {error}", write.decision.key);
        sleep(PAUSE_AFTER_FAILURE).await;
    }
    (write, result)
}

struct Leader {
    services: BTreeMap<Key, Entry>,
    nodes: BTreeMap<Key, Vec<IpNetwork>>,
    has_all_services: bool,
    has_all_nodes: bool,
    /// The rest of the last plan.
    queue: VecDeque<Write>,
    plan_at: Instant,
    rest_until: Instant,
}

struct Entry {
    service: Service,
    /// Whether a change of this version is on its way, or has succeeded.
    is_changing: bool,
    /// The last problem in an Event, and its time.
    reported: Option<(AllocationProblem, Instant)>,
    backoff: Backoff,
    retry_at: Option<Instant>,
}

impl Entry {
    fn new(service: Service) -> Self {
        Self {
            service,
            is_changing: false,
            reported: None,
            backoff: Backoff::default(),
            retry_at: None,
        }
    }
}

impl Leader {
    fn new() -> Self {
        Self {
            services: BTreeMap::new(),
            nodes: BTreeMap::new(),
            has_all_services: false,
            has_all_nodes: false,
            queue: VecDeque::new(),
            plan_at: Instant::now(),
            rest_until: Instant::now(),
        }
    }

    fn is_synced(&self) -> bool {
        self.has_all_services && self.has_all_nodes
    }

    fn plan_by(&mut self, time: Instant) {
        self.plan_at = self.plan_at.min(time);
    }

    fn apply_service(&mut self, event: Event<ApiService>) {
        let (key, new) = match event {
            Event::Set { key, object, .. } => (key, Service::of(object)),
            Event::Remove { key, .. } => (key, None),
            other => return follow_lists(&mut self.has_all_services, &other),
        };
        let old = self.services.remove(&key);
        if old.is_some() || new.is_some() {
            self.plan_by(Instant::now());
        }
        let Some(mut service) = new else { return };
        let entry = match old.filter(|old| old.service.uid == service.uid) {
            Some(old) if old.service.version == service.version => old,
            Some(old) => {
                service.has_new_terms = !service.assigned.is_empty()
                    && (old.service.has_new_terms || old.service.sharing() != service.sharing());
                Entry {
                    reported: old.reported,
                    ..Entry::new(service)
                }
            }
            None => Entry::new(service),
        };
        self.services.insert(key, entry);
    }

    fn apply_node(&mut self, event: Event<ApiNode>) {
        match event {
            Event::Set { key, object, .. } => {
                let networks = object.networks();
                if self.nodes.get(&key) == Some(&networks) {
                    return;
                }
                self.nodes.insert(key, networks);
            }
            Event::Remove { key, .. } => drop(self.nodes.remove(&key)),
            other => return follow_lists(&mut self.has_all_nodes, &other),
        }
        self.plan_by(Instant::now());
    }

    fn plan(&mut self, config: &LoadBalancer) {
        let start = Instant::now();
        let services = self
            .services
            .iter()
            .map(|(key, entry)| (key, &entry.service));
        let decisions = allocator::plan(config, self.nodes.values().flatten().copied(), services);
        self.forget_settled(&decisions);
        self.plan_at = start + REMINDER_INTERVAL / 4;
        let mut writes: Vec<Write> = decisions
            .into_iter()
            .filter_map(|decision| self.due(decision, start))
            .collect();
        // Addresses are more urgent than warnings.
        writes.sort_by_key(|write| write.decision.change.is_none());
        self.queue = writes.into();
        self.rest_until = Instant::now() + start.elapsed() * PAUSE_AFTER_PLAN;
    }

    /// A Service without a decision has valid addresses, and no problem.
    fn forget_settled(&mut self, decisions: &[Decision]) {
        let open: BTreeSet<&Key> = decisions.iter().map(|decision| &decision.key).collect();
        for (_, entry) in self
            .services
            .iter_mut()
            .filter(|(key, _)| !open.contains(key))
        {
            entry.service.has_new_terms = false;
            entry.reported = None;
        }
    }

    /// The part of a decision that is to be sent now.
    fn due(&mut self, mut decision: Decision, now: Instant) -> Option<Write> {
        let entry = self
            .services
            .get(&decision.key)
            .filter(|entry| !entry.is_changing)?;
        if let Some(time) = entry.retry_at.filter(|time| *time > now) {
            self.plan_by(time);
            return None;
        }
        if let Some((reported, time)) = &entry.reported {
            decision
                .problem
                .take_if(|problem| problem == reported && now < *time + REMINDER_INTERVAL);
        }
        (decision.change.is_some() || decision.problem.is_some()).then(|| Write {
            decision,
            uid: entry.service.uid.clone(),
            version: entry.service.version.clone(),
        })
    }

    fn next_write(&mut self) -> Option<Write> {
        loop {
            let write = self.queue.pop_front()?;
            let Some(entry) = self.entry_of(&write) else {
                continue;
            };
            let Decision {
                change, problem, ..
            } = &write.decision;
            entry.is_changing = change.is_some();
            if let Some(Change::Assign(addresses)) = change {
                entry
                    .service
                    .promised
                    .retain(|address| !addresses.contains(address));
                entry.service.promised.extend(addresses);
            }
            entry.reported = problem.clone().map(|problem| (problem, Instant::now()));
            return Some(write);
        }
    }

    fn finish(&mut self, write: &Write, result: Result<(), ApiError>) {
        let Err(error) = result else { return };
        if let Some(entry) = self.services.get_mut(&write.decision.key) {
            entry.reported = None;
        }
        if let Some(entry) = self.entry_of(write) {
            entry.is_changing = false;
            entry.retry_at = Some(Instant::now() + entry.backoff.after(&error));
        }
        self.plan_by(Instant::now());
    }

    /// `None` if the Service has changed since the write was planned.
    fn entry_of(&mut self, write: &Write) -> Option<&mut Entry> {
        let entry = self.services.get_mut(&write.decision.key);
        entry.filter(|entry| entry.service.version == write.version)
    }
}

fn follow_lists<T>(is_complete: &mut bool, event: &Event<T>) {
    match event {
        Event::Listing { .. } => *is_complete = false,
        Event::Synced { .. } => *is_complete = true,
        _ => {}
    }
}

#[cfg(test)]
mod tests;
