//! The leader's loop: watches Services and Nodes, plans, and sends the writes.
//!
//! Each patch is conditional on the Service version it was planned for. Whatever the response, we
//! treat the outcome as unknown until the watch shows a later version, and count the addresses as
//! assigned in the meantime ([`Service::promised`]).

mod restore_limit;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use ipnetwork::IpNetwork;
use k8s_client::{ApiError, Backoff, Client, ErrorKind, Event, Key};
use node_api::config::LoadBalancer;
use services::api::ApiService;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::error;

use self::restore_limit::RestoreLimit;
use super::allocator::{self, Change, Decision};
use super::problem::AllocationProblem;
use super::service::{ApiNode, Service};
use super::writes::Write;

const MAX_CONCURRENT_WRITES: usize = 8;
/// Limits the rate of requests while all of them fail.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// The pause after a plan, in multiples of its duration, so that most of the time is left for the
/// watches and the writes.
const PAUSE_AFTER_PLAN: u32 = 4;
/// How often the Event for a persistent problem is repeated. The API server deletes Events after an
/// hour.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Plan at least this often even if nothing changes, so that due reminders are sent.
const MAX_PLAN_INTERVAL: Duration = Duration::from_secs(REMINDER_INTERVAL.as_secs() / 4);

/// Assigns addresses until the future is dropped. Starts by listing Services and Nodes afresh, so
/// that it sees everything a previous leader wrote.
pub async fn run(client: &Client, config: &LoadBalancer) -> Infallible {
    let mut services = client.subscribe::<ApiService>();
    let mut nodes = client.subscribe::<ApiNode>();
    let mut leader = Leader::new();
    let mut writes = JoinSet::new();
    loop {
        while writes.len() < MAX_CONCURRENT_WRITES {
            let Some(write) = leader.begin_next_write() else {
                break;
            };
            writes.spawn(send(client.clone(), write));
        }
        let next_plan = leader.plan_at.max(leader.rest_until);
        tokio::select! {
            event = services.next() => leader.apply_service(event),
            event = nodes.next() => leader.apply_node(event),
            // Joining can't fail: tasks are never aborted, and a panic ends the process.
            Some(Ok((write, result))) = writes.join_next() => leader.finish(&write, result),
            () = sleep_until(next_plan), if leader.is_synced() => leader.plan(config),
        }
    }
}

/// Sends a write, and returns it with its result. A conflict or a deleted Service is not logged:
/// the watch will show the new state.
async fn send(client: Client, write: Write) -> (Write, Result<(), ApiError>) {
    let result = write.send(&client).await;
    if let Err(error) = &result
        && !matches!(error.kind, ErrorKind::Conflict | ErrorKind::NotFound)
    {
        error!("cannot update Service {}: {error}", write.decision.key);
        sleep(PAUSE_AFTER_FAILURE).await;
    }
    (write, result)
}

/// What the leader knows of the cluster, and what it has yet to write.
struct Leader {
    services: BTreeMap<Key, TrackedService>,
    /// The addresses and pod CIDRs of each Node.
    nodes: BTreeMap<Key, Vec<IpNetwork>>,
    has_all_services: bool,
    has_all_nodes: bool,
    /// The writes of the last plan that have not been sent yet.
    queue: VecDeque<Write>,
    /// When the next plan is due.
    plan_at: Instant,
    /// No plan begins before this time, even if it is due.
    rest_until: Instant,
}

/// A Service and the state of our writes to it.
struct TrackedService {
    service: Service,
    /// Whether a change to this version is in flight or has succeeded.
    is_changing: bool,
    /// The last problem reported in an Event, and when.
    reported: Option<(AllocationProblem, Instant)>,
    backoff: Backoff,
    /// The earliest time to retry after a failed write.
    retry_at: Option<Instant>,
    restore_limit: RestoreLimit,
}

impl TrackedService {
    fn new(service: Service) -> Self {
        Self {
            service,
            is_changing: false,
            reported: None,
            backoff: Backoff::default(),
            retry_at: None,
            restore_limit: RestoreLimit::new(),
        }
    }

    /// The earliest time at which `decision` may be written; `None` if nothing delays it.
    fn earliest_write(&self, decision: &Decision) -> Option<Instant> {
        match decision.change {
            Some(Change::Restore(_)) => self.retry_at.max(self.restore_limit.next_allowed()),
            _ => self.retry_at,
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

    /// Whether the lists of Services and Nodes are complete, as a plan requires.
    fn is_synced(&self) -> bool {
        self.has_all_services && self.has_all_nodes
    }

    /// Makes the next plan due at `time` at the latest.
    fn plan_by(&mut self, time: Instant) {
        self.plan_at = self.plan_at.min(time);
    }

    fn apply_service(&mut self, event: Event<ApiService>) {
        match event {
            Event::Set { key, object, .. } => match Service::of(object) {
                Some(service) => self.update_service(key, service),
                None => self.remove_service(&key),
            },
            Event::Remove { key, .. } => self.remove_service(&key),
            other => update_completeness(&mut self.has_all_services, &other),
        }
    }

    fn remove_service(&mut self, key: &Key) {
        let removed = self.services.remove(key);
        if removed.is_some() {
            self.plan_by(Instant::now());
        }
    }

    /// Stores a version of a Service. A new version resets the write state, except for the last
    /// Event and the rate limit.
    fn update_service(&mut self, key: Key, mut service: Service) {
        let old = self.services.remove(&key);
        // A different UID means that the Service was deleted and recreated.
        let tracked = match old.filter(|old| old.service.uid == service.uid) {
            // Relisting repeats versions that we already know.
            Some(old) if old.service.version == service.version => old,
            Some(old) => {
                // A Service that changes how it shares its address must not displace the other
                // holders, so the allocator lets it yield. That matters only if it has an address.
                let have_terms_changed =
                    old.service.has_new_terms || old.service.sharing() != service.sharing();
                service.has_new_terms = have_terms_changed && !service.assigned.is_empty();
                // Rule out our own release, which also removes the annotation, and a change of
                // Service type, which leaves no request.
                let had_address = old.service.was_emptied || !old.service.assigned.is_empty();
                service.was_emptied = had_address
                    && service.assigned.is_empty()
                    && service.recorded.is_some()
                    && service.request.is_some();
                TrackedService {
                    reported: old.reported,
                    restore_limit: old.restore_limit,
                    ..TrackedService::new(service)
                }
            }
            None => TrackedService::new(service),
        };
        self.services.insert(key, tracked);
        self.plan_by(Instant::now());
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
            Event::Remove { key, .. } => {
                self.nodes.remove(&key);
            }
            other => {
                update_completeness(&mut self.has_all_nodes, &other);
                return;
            }
        }
        self.plan_by(Instant::now());
    }

    /// Decides all Services' addresses, and replaces the queue with the writes that are due.
    fn plan(&mut self, config: &LoadBalancer) {
        let start = Instant::now();
        let services = self
            .services
            .iter()
            .map(|(key, tracked)| (key, &tracked.service));
        let decisions = allocator::plan(config, self.nodes.values().flatten().copied(), services);
        self.forget_settled(&decisions);
        self.plan_at = start + MAX_PLAN_INTERVAL;
        let mut changes = Vec::new();
        let mut warnings = Vec::new();
        for decision in decisions {
            match self.schedule(decision, start) {
                Some(write) if write.decision.change.is_some() => changes.push(write),
                Some(write) => warnings.push(write),
                None => {}
            }
        }
        // Addresses are more urgent than warnings.
        self.queue = changes.into_iter().chain(warnings).collect();
        self.rest_until = Instant::now() + start.elapsed() * PAUSE_AFTER_PLAN;
    }

    /// Clears the changed-terms flag and the reported problem of each Service that got no decision,
    /// since its addresses are valid. Conflicts with another controller are remembered, or each
    /// recurrence would cause an Event.
    fn forget_settled(&mut self, decisions: &[Decision]) {
        let unsettled: BTreeSet<&Key> = decisions.iter().map(|decision| &decision.key).collect();
        for (key, tracked) in &mut self.services {
            if !unsettled.contains(key) {
                tracked.service.has_new_terms = false;
                tracked
                    .reported
                    .take_if(|(problem, _)| !problem.is_controller_conflict());
            }
        }
    }

    /// Returns the write for the part of a decision that is due. If the write has to wait, a plan
    /// is scheduled for that time instead.
    fn schedule(&mut self, mut decision: Decision, now: Instant) -> Option<Write> {
        let tracked = self.services.get(&decision.key)?;
        // The watch will deliver the pending change's result, which triggers the next plan.
        if tracked.is_changing {
            return None;
        }
        if let Some(earliest) = tracked.earliest_write(&decision)
            && earliest > now
        {
            self.plan_by(earliest);
            return None;
        }
        if let Some((reported, reported_at)) = &tracked.reported {
            let is_recent = now < *reported_at + REMINDER_INTERVAL;
            if is_recent && decision.problem.as_ref() == Some(reported) {
                decision.problem = None;
            }
        }
        if decision.change.is_none() && decision.problem.is_none() {
            return None;
        }
        Some(Write {
            decision,
            uid: tracked.service.uid.clone(),
            version: tracked.service.version.clone(),
        })
    }

    /// Takes the next write from the queue, and records it as sent. Writes for outdated versions
    /// are dropped.
    fn begin_next_write(&mut self) -> Option<Write> {
        loop {
            let write = self.queue.pop_front()?;
            let Some(tracked) = self.tracked_for(&write) else {
                continue;
            };
            let Decision {
                change, problem, ..
            } = &write.decision;
            tracked.is_changing = change.is_some();
            if let Some(addresses) = change.as_ref().and_then(Change::addresses) {
                // The addresses of earlier writes stay promised. `retain` only avoids duplicates.
                let promised = &mut tracked.service.promised;
                promised.retain(|address| !addresses.contains(address));
                promised.extend(addresses);
            }
            if let Some(Change::Restore(_)) = change {
                tracked.restore_limit.record();
            }
            if let Some(problem) = problem {
                tracked.reported = Some((problem.clone(), Instant::now()));
            }
            return Some(write);
        }
    }

    /// Schedules a retry if the write failed. Success changes nothing until the watch shows the new
    /// version.
    fn finish(&mut self, write: &Write, result: Result<(), ApiError>) {
        let Err(error) = result else { return };
        // The Event may not have been written, regardless of the Service's current version.
        if write.decision.problem.is_some()
            && let Some(tracked) = self.services.get_mut(&write.decision.key)
        {
            tracked.reported = None;
        }
        if let Some(tracked) = self.tracked_for(write) {
            tracked.is_changing = false;
            tracked.retry_at = Some(Instant::now() + tracked.backoff.advance_after(&error));
        }
        self.plan_by(Instant::now());
    }

    /// The Service that `write` targets; `None` if it changed since the write was planned.
    fn tracked_for(&mut self, write: &Write) -> Option<&mut TrackedService> {
        let tracked = self.services.get_mut(&write.decision.key);
        tracked.filter(|tracked| tracked.service.version == write.version)
    }
}

/// Clears `is_complete` when a watch begins to list its objects, and sets it when the list is
/// complete.
fn update_completeness<T>(is_complete: &mut bool, event: &Event<T>) {
    match event {
        Event::Listing { .. } => *is_complete = false,
        Event::Synced { .. } => *is_complete = true,
        _ => {}
    }
}

#[cfg(test)]
mod tests;
