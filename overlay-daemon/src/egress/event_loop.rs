//! The loop of the egress thread. Each round makes a plan from the current inputs, writes the table
//! and the routes, and replies to the plugins that wait.
//!
//! Until all inputs are known, the table and the routes of an earlier daemon stay in force. A node
//! without such a table gets an empty one, which drops what other nodes send to it as their
//! gateway: it can become a holder before it knows the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use egress::{Gateway, Placement, Plan};
use netlink::{Event, Handle, Monitor};
use node_api::Problem;
use node_api::config::{Announce, Config};
use tokio::sync::watch::Receiver;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::connections::{self, ChangedPods};
use super::inside::Inside;
use super::report::EgressReport;
use super::table::{EgressTable, TABLE, TableContent};
use super::watch::AnnotatedServices;
use super::{SUBJECT, routes};
use crate::core::{State, publish};
use crate::kube::progress::Origin;
use crate::load_balancer::lans::Lans;
use crate::membership::{Membership, NodeFacts};
use crate::nft;
use crate::policy::selection::{SelectedPods, WaitingPod};
use crate::system::readiness::Readiness;

/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a new pod waits for Services that may be outdated. Each watch has its own back-off of
/// up to ten seconds, so after an outage the pod can be known before its Service.
const CATCH_UP: Duration = Duration::from_secs(15);
/// Further plugins wait for room in the queue.
const MAX_QUEUED_PODS: usize = 256;

pub(super) struct EgressLoop {
    config: Config,
    state: State,
    services: Receiver<AnnotatedServices>,
    pods: Receiver<SelectedPods>,
    lans: Receiver<Option<Lans>>,
    nodes: Receiver<NodeFacts>,
    membership: Receiver<Membership>,
    queue: mpsc::Receiver<WaitingPod>,
    /// The plugins that get their reply after a complete round, and since when they wait.
    waiting: Vec<(WaitingPod, Instant)>,
    table: EgressTable,
    table_drift: Arc<Notify>,
    /// Whether the kernel's table may have treatments, which only a complete plan may replace.
    has_treatments: bool,
    handle: Handle,
    monitor: Monitor,
    /// The gateways in the kernel; `None` if they have to be read again.
    gateways: Option<BTreeMap<IpAddr, Gateway>>,
    report: EgressReport,
}

impl EgressLoop {
    /// Opens the sockets and the queue, and publishes the first report, which has a problem.
    pub fn new(config: &Config, state: &State) -> netlink::Result<Self> {
        let table_drift = Arc::new(Notify::new());
        let notify = Arc::clone(&table_drift);
        let table = state
            .shared::<nft::Monitor>()
            .manage(TABLE, move || notify.notify_one())?;
        let mut event_loop = Self {
            config: config.clone(),
            state: state.clone(),
            services: state.watch(),
            pods: state.watch(),
            lans: state.watch(),
            nodes: state.watch(),
            membership: state.watch(),
            queue: state.open_queue(MAX_QUEUED_PODS),
            waiting: Vec::new(),
            table: EgressTable::new(table, config),
            table_drift,
            has_treatments: netlink::nft::Handle::new()?.has_table(TABLE)?,
            handle: Handle::new()?,
            monitor: Monitor::routes_and_rules()?,
            gateways: None,
            report: EgressReport::default(),
        };
        event_loop.report.problem = Some(event_loop.missing_input());
        publish(&state.output(), event_loop.report.clone());
        Ok(event_loop)
    }

    pub async fn run(mut self) -> Infallible {
        let (changes, receiver) = mpsc::unbounded_channel();
        tokio::spawn(connections::run(receiver));
        let kernel_events = Readiness::of(&self.monitor)
            .inspect_err(
                |error| warn!(%error, "changed routes of egress addresses are not noticed"),
            )
            .ok();
        loop {
            self.round(&changes);
            publish(&self.state.output(), self.report.clone());
            self.wait_for_change(kernel_events.as_ref()).await;
        }
    }

    async fn wait_for_change(&mut self, kernel_events: Option<&Readiness>) {
        let has_failed = self.report.problem.is_some() || self.report.route_error.is_some();
        let must_repeat = has_failed || !self.waiting.is_empty();
        // The state has the senders of the outputs, so there are no errors.
        tokio::select! {
            Ok(()) = self.services.changed() => {}
            Ok(()) = self.pods.changed() => {}
            Ok(()) = self.lans.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.membership.changed() => {}
            Some(pod) = self.queue.recv() => self.waiting.push((pod, Instant::now())),
            () = self.table_drift.notified() => {}
            () = route_drift(&mut self.monitor, kernel_events, self.gateways.as_ref()) => {
                self.gateways = None;
            }
            () = sleep(RETRY_DELAY), if must_repeat => {}
        }
    }

    fn round(&mut self, changes: &mpsc::UnboundedSender<(ChangedPods, Inside)>) {
        // `policy/` publishes a pod before its plugin enters the queue. So the inputs, which are
        // read afterwards, contain the pods of all these plugins.
        while let Ok(pod) = self.queue.try_recv() {
            self.waiting.push((pod, Instant::now()));
        }
        self.waiting.retain(|(pod, _)| !pod.0.is_closed());
        // Read before the plan, whose Services are then at least as new.
        let are_current = self.services.borrow().are_current;
        let watch_problem = self.services.borrow().problem.clone();
        self.report.watch_error = watch_problem.map(|problem| problem.cause);
        let Some(lans) = self.lans.borrow().clone() else {
            return;
        };
        let mut content = TableContent {
            lans: lans.link_names(),
            nodes: self.node_addresses(),
            treatments: BTreeMap::new(),
        };
        let Some(plan) = self.plan(&lans) else {
            self.wait_for_inputs(content);
            return;
        };
        self.has_treatments = true;
        content.treatments.clone_from(&plan.treatments);
        let inside = Inside {
            nodes: content.nodes.clone(),
            ..Inside::new(&self.config)
        };
        let written = self.table.write(content);
        self.write_routes(plan.gateways);
        self.report.services = plan.reports;
        let changed = match written {
            Ok(changed) => changed,
            Err(error) => {
                self.report.problem = Some(error.into());
                return;
            }
        };
        self.report.problem = None;
        if !changed.is_empty() {
            let with_treatment = |pod| (pod, plan.treatments.get(&pod).copied());
            // The receiver ends only with this thread.
            let _ = changes.send((changed.into_iter().map(with_treatment).collect(), inside));
        }
        let may_start =
            |(_, since): &mut (WaitingPod, Instant)| are_current || since.elapsed() >= CATCH_UP;
        for (WaitingPod(reply), _) in self.waiting.extract_if(.., may_start) {
            // A plugin that has stopped waiting needs no reply.
            let _ = reply.send(());
        }
    }

    /// The addresses in the Nodes, and those by which the overlay reaches them.
    fn node_addresses(&self) -> BTreeSet<IpAddr> {
        let mut addresses = self.nodes.borrow().addresses.clone();
        for node in &self.membership.borrow().nodes {
            addresses.extend(&node.endpoints);
        }
        addresses
    }

    /// `None` while an input is missing.
    fn plan(&self, lans: &Lans) -> Option<Plan> {
        if self.nodes.borrow().origin < Origin::Disk {
            return None;
        }
        let services = self.services.borrow();
        let pods = self.pods.borrow();
        let place = |namespace: &str, address| placement(&self.config, lans, namespace, address);
        Plan::new(
            &self.config.node_name,
            services.services.as_ref()?,
            pods.0.as_ref()?,
            place,
        )
    }

    /// Handles a round without a plan. `empty` is the content without treatments. After the first
    /// plan, this happens only until `policy/` has answered for a new selector.
    fn wait_for_inputs(&mut self, empty: TableContent) {
        if self.report.problem.is_some() {
            self.report.problem = Some(self.missing_input());
        }
        if !self.has_treatments
            && let Err(error) = self.table.write(empty)
        {
            self.report.problem = Some(error.into());
        }
    }

    fn missing_input(&self) -> Problem {
        let cause = match &self.report.watch_error {
            Some(error) => error,
            None => "the API server has not sent all Services, pods and Nodes yet",
        };
        Problem::new(SUBJECT, cause)
    }

    /// A failure does not keep pods from starting, because the table drops their packets.
    fn write_routes(&mut self, gateways: BTreeMap<IpAddr, Gateway>) {
        if self.gateways.as_ref() == Some(&gateways) {
            return;
        }
        let written = routes::write(&mut self.handle, &self.config, &gateways);
        self.gateways = written.is_ok().then_some(gateways);
        self.report.route_error = written.err().map(|error| error.to_string());
    }
}

/// Where an address of a Service in this namespace is.
fn placement(config: &Config, lans: &Lans, namespace: &str, address: IpAddr) -> Placement {
    let pool = config.pool_of(address);
    let Some(pool) = pool.filter(|pool| pool.announce == Announce::Layer2) else {
        return Placement::NoPool;
    };
    if !pool.serves_namespace(namespace) {
        return Placement::ForeignPool;
    }
    if lans.held.contains(&address) {
        return Placement::Held;
    }
    match lans.link_of(config, address) {
        Some(link) => Placement::OnLink(link),
        None => Placement::OtherLan,
    }
}

/// Returns when a rule or route of these gateways may have changed, or one of another program that
/// affects them. Cancel-safe.
async fn route_drift(
    monitor: &mut Monitor,
    events: Option<&Readiness>,
    gateways: Option<&BTreeMap<IpAddr, Gateway>>,
) {
    let gateways = || gateways.into_iter().flat_map(BTreeMap::values);
    // The kernel deletes the routes of a link that goes down without an event, but reports the
    // link's own route when it returns.
    let is_relevant = |event| match event {
        Event::Route {
            only_link: Some(link),
            ..
        } => gateways().any(|gateway| gateway.link == link),
        _ => gateways().next().is_some(),
    };
    while let Some(events) = events
        && events.wait().await.is_ok()
    {
        let mut has_events = false;
        let mut has_drift = false;
        let drained = monitor.drain(|event| {
            has_events = true;
            has_drift |= is_relevant(event);
        });
        // One call need not read all events, so the socket counts as readable until it has none.
        if !has_events {
            events.clear();
        }
        if has_drift || drained.is_err() {
            return;
        }
    }
    std::future::pending().await
}
