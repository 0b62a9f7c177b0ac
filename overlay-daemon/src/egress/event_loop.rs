//! The egress thread's event loop. Each round makes a plan from the current inputs, writes the
//! table and the routes, and replies to waiting plugins.
//!
//! Until all inputs are known, the previous daemon's table and routes stay in place. If there is no
//! such table, we install an empty one, which drops traffic that other nodes route through us. This
//! is needed because a node can become a holder before it knows the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use egress::{Gateway, Placement, Plan};
use node_api::Problem;
use node_api::config::{Announce, Config};
use tokio::sync::watch::Receiver;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::SUBJECT;
use super::connections::ChangedPods;
use super::encrypted_peers::EncryptedPeers;
use super::exempt_destinations::ExemptDestinations;
use super::kernel::EgressKernel;
use super::report::{EgressReport, TreatmentCounts};
use super::table::{EgressTable, TableContent};
use super::watch::AnnotatedServices;
use crate::core::{State, publish};
use crate::kube::progress::Origin;
use crate::load_balancer::holders::Holders;
use crate::load_balancer::lans::Lans;
use crate::membership::{Membership, NodeFacts};
use crate::nft::ManagedTable;
use crate::overlay::OverlayReport;
use crate::policy::selection::{SelectedPods, WaitingPod};

/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a new pod waits if the Services may be outdated. Each watch has its own backoff of up
/// to ten seconds, so after an outage we may learn of a pod before its Service.
const CATCH_UP: Duration = Duration::from_secs(15);
/// Beyond this limit, plugins wait for room in the queue.
const MAX_QUEUED_PODS: usize = 256;

pub(super) struct EgressLoop<T> {
    config: Config,
    state: State,
    services: Receiver<AnnotatedServices>,
    pods: Receiver<SelectedPods>,
    lans: Receiver<Option<Lans>>,
    nodes: Receiver<NodeFacts>,
    membership: Receiver<Membership>,
    holders: Receiver<Holders>,
    overlay: Receiver<OverlayReport>,
    queue: mpsc::Receiver<WaitingPod>,
    /// Plugins waiting for a round to complete, each with the time it started waiting.
    waiting: Vec<(WaitingPod, Instant)>,
    table: EgressTable<T>,
    table_drift: Arc<Notify>,
    /// Whether the kernel's table may have treatments, which only a complete plan may replace.
    has_treatments: bool,
    /// The gateways in the kernel; `None` if they have to be read again.
    gateways: Option<BTreeMap<IpAddr, Gateway>>,
    report: EgressReport,
}

impl<T: ManagedTable> EgressLoop<T> {
    /// Opens the queue and publishes an initial report saying that inputs are missing. `has_table`
    /// is whether a previous daemon left its table in the kernel.
    pub fn new(
        config: &Config,
        state: &State,
        table: T,
        table_drift: Arc<Notify>,
        has_table: bool,
    ) -> Self {
        let mut event_loop = Self {
            config: config.clone(),
            state: state.clone(),
            services: state.watch(),
            pods: state.watch(),
            lans: state.watch(),
            nodes: state.watch(),
            membership: state.watch(),
            holders: state.watch(),
            overlay: state.watch(),
            queue: state.open_queue(MAX_QUEUED_PODS),
            waiting: Vec::new(),
            table: EgressTable::new(table, config, state.encryption()),
            table_drift,
            has_treatments: has_table,
            gateways: None,
            report: EgressReport::default(),
        };
        event_loop.report.problem = Some(event_loop.missing_input());
        publish(&state.output(), event_loop.report.clone());
        event_loop
    }

    pub async fn run(mut self, mut kernel: impl EgressKernel) -> Infallible {
        loop {
            self.round(&mut kernel);
            publish(&self.state.output(), self.report.clone());
            self.wait_for_change(&mut kernel).await;
        }
    }

    async fn wait_for_change(&mut self, kernel: &mut impl EgressKernel) {
        let has_failed = self.report.problem.is_some() || self.report.route_error.is_some();
        let must_repeat = has_failed || !self.waiting.is_empty();
        // `state` keeps the senders alive, so `changed` cannot fail.
        tokio::select! {
            Ok(()) = self.services.changed() => {}
            Ok(()) = self.pods.changed() => {}
            Ok(()) = self.lans.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.membership.changed() => {}
            Ok(()) = self.holders.changed() => {}
            Ok(()) = self.overlay.changed() => {}
            Some(pod) = self.queue.recv() => self.waiting.push((pod, Instant::now())),
            () = self.table_drift.notified() => {}
            () = kernel.route_drift(self.gateways.as_ref()) => self.gateways = None,
            () = sleep(RETRY_DELAY), if must_repeat => {}
        }
    }

    fn round(&mut self, kernel: &mut impl EgressKernel) {
        // `policy/` publishes a pod before its plugin enters the queue. Draining the queue before
        // reading the inputs thus guarantees that they include every waiting pod.
        while let Ok(pod) = self.queue.try_recv() {
            self.waiting.push((pod, Instant::now()));
        }
        self.waiting.retain(|(pod, _)| !pod.0.is_closed());
        // Read this first, so that the plan's Services are at least as recent as the flag.
        let are_current = self.services.borrow().are_current;
        let watch_problem = self.services.borrow().problem.clone();
        self.report.watch_error = watch_problem.map(|problem| problem.cause);
        let Some(lans) = self.lans.borrow().clone() else {
            return;
        };
        let mut content = TableContent {
            lans: lans.link_names(),
            nodes: self.node_addresses(),
            pods: BTreeMap::new(),
        };
        let Some(plan) = self.plan(&lans) else {
            self.wait_for_inputs(content);
            return;
        };
        self.has_treatments = true;
        content.pods.clone_from(&plan.pods);
        let exempt = ExemptDestinations {
            nodes: content.nodes.clone(),
            ..ExemptDestinations::new(&self.config)
        };
        let written = self.table.write(content);
        self.write_routes(kernel, plan.gateways);
        self.report.services = plan.reports;
        let changed = match written {
            Ok(changed) => changed,
            Err(error) => {
                debug!(%error, "cannot write the egress table");
                self.report.problem = Some(error.into());
                return;
            }
        };
        self.report.problem = None;
        self.report.treatments = TreatmentCounts::of(plan.pods.values());
        let own_cidrs = self
            .overlay
            .borrow()
            .programmed_cidrs
            .clone()
            .unwrap_or_default();
        let is_local = |pod: &IpAddr| own_cidrs.iter().any(|cidr| cidr.contains(*pod));
        self.report.has_local_pods = plan.pods.keys().any(is_local);
        let mut changed_pods = ChangedPods::new();
        for pod in changed {
            let handling = plan.pods.get(&pod).cloned();
            debug!(%pod, ?handling, "wrote a pod's egress rules");
            changed_pods.insert(pod, handling);
        }
        if !changed_pods.is_empty() {
            kernel.end_connections(changed_pods, exempt);
        }
        let may_start =
            |(_, since): &mut (WaitingPod, Instant)| are_current || since.elapsed() >= CATCH_UP;
        for (WaitingPod(reply), since) in self.waiting.extract_if(.., may_start) {
            debug!(waited = ?since.elapsed(), are_current, "egress rules are applied for a new pod");
            // A plugin that has stopped waiting needs no reply.
            let _ = reply.send(());
        }
    }

    /// The addresses in the Node objects, plus the overlay endpoints of all nodes.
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
        // Pods are only selected after the overlay's first pass, so the overlay's report already
        // lists the peers at this point.
        let encrypted = EncryptedPeers::of(&self.overlay.borrow());
        let holders = self.holders.borrow();
        let place =
            |namespace: &str, address| match placement(&self.config, lans, namespace, address) {
                Placement::OnLink(_) if encrypted.may_be(holders.0.get(&address)) => {
                    Placement::EncryptedHolder
                }
                placement => placement,
            };
        let mut plan = Plan::new(
            &self.config.node_name,
            services.services.as_ref()?,
            pods.0.as_ref()?,
            place,
        )?;
        // Remove the encrypted peers' pods from the plan. The table then drops their packets, as it
        // does for every remote pod that is not in the plan.
        plan.pods.retain(|pod, _| !encrypted.has_pod(*pod));
        Some(plan)
    }

    /// Handles a round without a plan. `empty` is the table content without treatments. After the
    /// first plan, this only happens while `policy/` is looking up the pods for a new selector.
    fn wait_for_inputs(&mut self, empty: TableContent) {
        debug!("egress addresses wait for the Services, pods or Nodes");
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
            None => "waiting for the overlay and for all Services, pods and Nodes",
        };
        Problem::new(SUBJECT, cause)
    }

    /// Pods may start even if this fails, because the table drops packets that have no route to the
    /// holder.
    fn write_routes(
        &mut self,
        kernel: &mut impl EgressKernel,
        gateways: BTreeMap<IpAddr, Gateway>,
    ) {
        if self.gateways.as_ref() == Some(&gateways) {
            return;
        }
        let written = kernel.write_routes(&gateways);
        self.gateways = written.is_ok().then_some(gateways);
        self.report.route_error = written.err().map(|error| error.to_string());
    }
}

/// Determines the placement of an address that belongs to a Service in `namespace`.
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

#[cfg(test)]
mod tests;
