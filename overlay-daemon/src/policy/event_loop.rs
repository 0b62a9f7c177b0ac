//! The policy thread's event loop. Each round applies a batch of inputs, writes one transaction,
//! and publishes the result.
//!
//! ```text
//!          all kinds are              a policy needs remote pods
//! Starting ───────────────▶ Applied ──────────────────────────────────▶ Provisional
//!          listed or cached          ◀─────────────────────────────────
//!                                     the list of all pods is complete
//! ```
//!
//! Nothing is written while starting, so the previous daemon's rules stay in place. Provisional
//! rules neither allow nor end a connection that depends on a missing pod
//! ([`policy::Verdict::Pending`]).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use async_util::ticks;
use node_api::config::Config;
use node_api::status::PolicyState;
use node_host::pod_network::PodNetwork;
use node_host::run_files;
use policy::ServiceSelector;
use policy::description::{Description, PodScope, Versions};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, Interval};
use tracing::warn;

use super::admission::Admissions;
use super::admitted::AdmittedPods;
use super::explanation::ExplanationRequest;
use super::host::Host;
use super::input::{PolicyInput, WatchEvent};
use super::inventory::Inventory;
use super::new_pod::NewPod;
use super::notices::PolicyNotices;
use super::progress::{ListOrigin, PolicyProgress};
use super::selection::SelectedPods;
use super::store::WatchedKind;
use super::writer::{TableWriter, WriteOutcome};
use crate::core::{State, publish};
use crate::enforcement::SharedAnswerStore;
use crate::nft::ManagedTable;

/// The period of [`EventLoop::maintain`].
pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of inputs per transaction.
const MAX_BATCH: usize = 1000;

pub(super) struct EventLoop<T, H> {
    inventory: Inventory,
    progress: PolicyProgress,
    admissions: Admissions,
    writer: TableWriter<T>,
    host: H,
    /// The notifier's queue.
    new_pods: mpsc::Sender<NewPod>,
    answer_store: SharedAnswerStore,
    /// See [`PolicyState::domain_problem`].
    domain_problem: Option<String>,
    daemon: State,
    network: watch::Receiver<PodNetwork>,
    /// Whether Heddle takes over the running pods of another network, with `previous_devices`.
    adopts_pods: bool,
    /// The object versions and the pod scope that the kernel's rules reflect.
    applied_versions: Versions,
    applied_scope: PodScope,
    write_error: Option<netlink::Error>,
    unprotected_pods: usize,
    /// Requests that are answered at the end of the round.
    description_requests: Vec<oneshot::Sender<Description>>,
    /// Requests that are answered at the end of a round in which the policies are known.
    explanation_requests: Vec<ExplanationRequest>,
    /// Whether flows need all nodes' pods, even if the policies don't.
    needs_all_pods: bool,
    /// Whether egress addresses are enabled. Their holders also need all nodes' pods.
    has_egress: bool,
    /// The selectors for the [`SelectedPods`], or `None` if no feature has registered any.
    selectors: Option<Vec<ServiceSelector>>,
    state: watch::Sender<Option<PolicyState>>,
    notices: watch::Sender<PolicyNotices>,
    needed_scope: watch::Sender<Option<PodScope>>,
}

impl<T: ManagedTable, H: Host> EventLoop<T, H> {
    /// Publishes the initial [`PolicyState`], which reports a problem until the policies are
    /// applied.
    pub fn new(
        config: &Config,
        state: &State,
        table: T,
        host: H,
        new_pods: mpsc::Sender<NewPod>,
    ) -> Self {
        let admitted = AdmittedPods::read(
            &config.network,
            config.run_dir.join(run_files::ADMITTED_PODS),
        );
        let event_loop = Self {
            inventory: Inventory::new(config, admitted),
            progress: PolicyProgress::new(),
            admissions: Admissions::default(),
            writer: TableWriter::new(table, config),
            host,
            new_pods,
            answer_store: state.shared(),
            domain_problem: None,
            daemon: state.clone(),
            network: state.watch(),
            adopts_pods: !config.previous_devices.is_empty(),
            applied_versions: Versions::default(),
            applied_scope: PodScope::Cluster,
            write_error: None,
            unprotected_pods: 0,
            description_requests: Vec::new(),
            explanation_requests: Vec::new(),
            needs_all_pods: config.flow_history,
            has_egress: config.has_egress(),
            selectors: None,
            state: state.output(),
            notices: state.output(),
            needed_scope: watch::Sender::default(),
        };
        event_loop.publish();
        event_loop
    }

    /// The pods that the policies need; `None` until the policies are known.
    pub fn needed_scope(&self) -> watch::Receiver<Option<PodScope>> {
        self.needed_scope.subscribe()
    }

    /// Runs a round after each batch of inputs, each tick of `maintenance`, and each deadline.
    pub async fn run(
        mut self,
        mut inputs: mpsc::UnboundedReceiver<PolicyInput>,
        mut maintenance: Interval,
    ) -> Infallible {
        loop {
            let retry = self
                .write_error
                .is_some()
                .then(|| Instant::now() + RETRY_DELAY);
            // Only `write` handles a static pod's deadline. Ignore it while we cannot write, or the
            // loop would spin.
            let admission = self.admissions.next_deadline().filter(|_| self.can_write());
            tokio::select! {
                Some(first) = inputs.recv() => {
                    self.process(first);
                    self.process_queued(&mut inputs);
                }
                _ = maintenance.tick() => self.maintain(),
                () = ticks::until(retry) => {}
                () = ticks::until(admission) => {}
            }
            self.admissions.remove_cancelled();
            if self.can_write() {
                self.write_error = self.write().err();
            }
            self.publish();
            self.answer_explanations();
            for request in std::mem::take(&mut self.description_requests) {
                // The requester may have stopped waiting, which is harmless.
                let _ = request.send(self.describe());
            }
        }
    }

    /// Processes queued inputs until the queue is empty or the batch is full.
    fn process_queued(&mut self, inputs: &mut mpsc::UnboundedReceiver<PolicyInput>) {
        for _ in 1..MAX_BATCH {
            // An error means that the queue is empty.
            let Ok(input) = inputs.try_recv() else { break };
            self.process(input);
        }
    }

    /// Applies one input, without writing the table. Sending a reply fails only if the requester
    /// has stopped waiting, which is harmless.
    fn process(&mut self, input: PolicyInput) {
        match input {
            PolicyInput::Watch { source, event } => self.process_watch_event(source, event),
            PolicyInput::PodCidrs(cidrs) => self.writer.set_pod_cidrs(cidrs),
            PolicyInput::Nodes(nodes) => self.inventory.set_nodes(&nodes),
            PolicyInput::LabeledNodes(nodes) => self.inventory.set_labeled_nodes(nodes),
            PolicyInput::Admit { request, admitted } => {
                // The new sandbox must not inherit the DNS answers of a previous pod with its
                // address.
                for address in &request.pod.addresses {
                    self.answer_store.lock().forget_pod(*address);
                }
                self.admissions
                    .request(request, admitted, &mut self.inventory);
            }
            PolicyInput::IsUnreported(pod, reply) => {
                let _ = reply.send(pod.is_in_kubernetes() && !self.inventory.is_local(&pod.uid));
            }
            PolicyInput::RemotePods { node, pods } => {
                self.inventory.set_remote_addresses(&node, pods)
            }
            PolicyInput::Selectors(selectors) => self.selectors = Some(selectors),
            PolicyInput::UdpConnections(connections) => {
                self.host
                    .end_refused_udp(&connections, self.inventory.rules());
            }
            // The write at the end of the round repairs the table.
            PolicyInput::Drift => {}
            PolicyInput::Describe(request) => self.description_requests.push(request),
            PolicyInput::Explain(request) => self.explanation_requests.push(request),
            PolicyInput::Objects(reply) => {
                let _ = reply.send(self.objects());
            }
        }
    }

    fn process_watch_event(&mut self, source: WatchedKind, event: WatchEvent) {
        match event {
            WatchEvent::Listing(scope) => self.progress.begin_list(source, scope),
            WatchEvent::Set {
                id,
                object,
                version,
            } => {
                self.inventory.set(id, object);
                self.progress.raise_version(source, version);
            }
            WatchEvent::Remove { id, version } => {
                self.inventory.remove(source, &id);
                self.progress.raise_version(source, version);
            }
            WatchEvent::Synced { scope, version } => {
                if source == WatchedKind::Pods {
                    self.inventory.forget_deleted_pods();
                }
                self.progress
                    .set_complete(source, scope, ListOrigin::ApiServer);
                self.progress.raise_version(source, Some(version));
            }
            WatchEvent::Failed { kind, message } => {
                self.progress.record_failure(source, kind, message);
            }
            WatchEvent::Recovered => self.progress.clear_failure(source),
            WatchEvent::Stored(scope) => self.use_stored(source, scope),
            WatchEvent::Restored => self.progress.reset_version(source),
        }
    }

    /// Periodic work: removes pods whose end nobody reports, retries a failed save of the admitted
    /// pods, resends notifications about starting pods, and maintains the bridge ports.
    fn maintain(&mut self) {
        self.inventory.remove_ended_pods();
        self.inventory.admitted.repeat_failed_write();
        for pod in self.inventory.unpublished_pods(self.writer.pod_cidrs()) {
            // If the queue is full, the next call tries again.
            let _ = self.new_pods.try_send(pod);
        }
        self.unprotected_pods = self.host.maintain();
    }

    /// Treats the objects loaded from disk as a complete list, unless this kind is already known.
    fn use_stored(&mut self, source: WatchedKind, scope: PodScope) {
        if !self.progress.has(source) {
            warn!(
                "the API server has not listed the {source} since the start; the stored ones are used"
            );
            self.progress.set_complete(source, scope, ListOrigin::Cache);
        }
    }

    /// Whether we know everything that the rules depend on: the objects, the pod CIDRs and, if a
    /// policy selects them, the Nodes.
    fn can_write(&self) -> bool {
        self.progress.is_complete()
            && !self.writer.pod_cidrs().is_empty()
            && !self.inventory.lacks_nodes()
    }

    /// Whether all of this node's pods belong to another network. The table must not be installed
    /// then: it would drop their packets if that network assigned addresses from our pod CIDR, and
    /// it would outlast an uninstall.
    fn is_unused(&self) -> bool {
        !self.network.borrow().is_heddle()
            && !self.adopts_pods
            && self.inventory.admitted.is_network_unused()
    }

    fn is_provisional(&self) -> bool {
        self.inventory.is_provisional(self.progress.pod_scope())
    }

    /// Compiles the changes and writes them to the kernel, then ends refused connections and
    /// replies to the waiting plugins.
    fn write(&mut self) -> netlink::Result<()> {
        self.admissions.compile(&mut self.inventory);
        let scope = self.progress.pod_scope();
        let changes = self.inventory.compile(scope, self.writer.pod_cidrs());
        if self.is_unused() {
            self.domain_problem = self.host.hold_answers(BTreeSet::new());
            self.publish_selected_pods();
            return self.writer.delete();
        }
        let rules = self.inventory.rules();
        let others = self.inventory.admitted.others();
        let mut answer_store = self.answer_store.lock();
        // If no rule has domain names, the answer store is only needed for the names in flows.
        let needs_names = self.needs_all_pods || !self.inventory.domain_policies().is_empty();
        let pods = needs_names.then(|| self.inventory.local_addresses());
        answer_store.set_pods(pods.into_iter().flatten(), |pod| rules.domains_of(pod));
        let written = self
            .writer
            .write(rules, &changes, &mut answer_store, others)?;
        let pods_with_rules = answer_store.pods_with_rules();
        // The threads that read DNS answers lock the answer store, and `hold_answers` may wait for
        // them to exit.
        drop(answer_store);
        self.domain_problem = self.host.hold_answers(pods_with_rules);
        match written {
            WriteOutcome::Nothing => {}
            WriteOutcome::Patch => self.host.end_refused(Some(&changes), rules),
            WriteOutcome::Table => self.host.end_refused(None, rules),
        }
        if self.is_provisional() {
            // A local pod's version says nothing about earlier changes to remote pods.
            self.applied_versions.pods = 0;
            self.applied_scope = PodScope::Cluster;
        } else {
            self.applied_versions = self.progress.versions();
            self.applied_scope = scope;
        }
        // Publish after the write, so that the table already drops a pod's packets when it stops
        // being selected. Publish before confirming, because the plugins next wait for `egress/` to
        // apply this output.
        self.publish_selected_pods();
        self.admissions.confirm();
        Ok(())
    }

    fn publish_selected_pods(&self) {
        let Some(selectors) = &self.selectors else {
            return;
        };
        let with_pods =
            |selector: &ServiceSelector| (selector.clone(), self.inventory.select(selector));
        let pods = SelectedPods(Some(selectors.iter().map(with_pods).collect()));
        publish(&self.daemon.output(), pods);
    }

    /// Publishes the state for the operator, and the scope that the pod watch needs.
    fn publish(&self) {
        let isolated_pods = if self.is_unused() {
            0
        } else {
            self.inventory.isolated_pods()
        };
        let state = PolicyState {
            isolated_pods,
            sets: self.inventory.rules().sets.len(),
            unprotected_pods: self.unprotected_pods,
            pods_without_labels: self.inventory.pods_without_labels(),
            invalid: self.inventory.problems().map(ToString::to_string).collect(),
            domain_policies: self.inventory.domain_policies(),
            domain_problem: self.domain_problem.clone(),
            outdated: self.progress.lasting_failure().map(str::to_owned),
            provisional: self.can_write() && self.is_provisional(),
            problem: self.problem(),
        };
        let notices = PolicyNotices::new(self.inventory.problems(), &state);
        publish(&self.notices, notices);
        publish(&self.state, Some(state));
        // The scope depends on the policies, so the pod watch gets none until both policy kinds are
        // known.
        if self.progress.has(WatchedKind::Policies)
            && self.progress.has(WatchedKind::ClusterPolicies)
        {
            let scope = if self.needs_all_pods || self.has_egress {
                PodScope::Cluster
            } else {
                self.inventory.needed_scope()
            };
            publish(&self.needed_scope, Some(scope));
        }
    }

    /// Why no pod can be admitted. An unreachable API server does not count, because that would
    /// make all nodes unready at once.
    fn problem(&self) -> Option<String> {
        if self.progress.is_complete() && self.inventory.lacks_nodes() {
            return Some("the API server has not sent the Nodes that policies select yet".into());
        }
        if !self.can_write() {
            let waiting = if self.progress.is_complete() {
                "not enforced until this node has a subnet and its overlay"
            } else {
                "the API server has not sent all policies and pods yet"
            };
            return Some(self.progress.blocking_failure().unwrap_or(waiting).into());
        }
        let write_error = self.write_error.as_ref().map(ToString::to_string);
        write_error.or_else(|| self.progress.pod_rejection().map(str::to_owned))
    }

    /// Answers the waiting requests for explanations, or keeps them until the policies are known.
    fn answer_explanations(&mut self) {
        if !self.can_write() {
            self.explanation_requests
                .retain(|request| !request.reply.is_closed());
            return;
        }
        // The addresses of local pods are known without the API server.
        let scope = if self.progress.is_listed() && self.progress.lasting_failure().is_none() {
            self.progress.pod_scope()
        } else {
            PodScope::Node
        };
        for ExplanationRequest { sightings, reply } in self.explanation_requests.drain(..) {
            self.host.read_answers();
            let explain = |sighting| {
                self.inventory
                    .explain(sighting, scope, &self.answer_store.lock())
            };
            // The requester may have stopped waiting, which is harmless.
            let _ = reply.send(sightings.iter().map(explain).collect());
        }
    }

    /// Copies of the watched objects; `None` until they are known.
    fn objects(&self) -> Option<flows::Objects> {
        if !self.progress.is_complete() || self.inventory.lacks_nodes() {
            return None;
        }
        let mut outdated = self.progress.lasting_failure();
        if outdated.is_none() && !self.progress.is_listed() {
            outdated = Some("the API server has not listed them since the start of the daemon");
        }
        Some(self.inventory.objects(outdated))
    }

    fn describe(&self) -> Description {
        Description {
            pods: self.inventory.running_pods(),
            rules: self.inventory.rules().clone(),
            versions: self.applied_versions,
            pod_scope: self.applied_scope,
        }
    }
}

#[cfg(test)]
mod tests;
