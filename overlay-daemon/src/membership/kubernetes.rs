//! `kubernetes` membership: watches the Nodes of the API server, and publishes this node's data on its own Node.

mod api;
mod cluster_cidrs;
pub mod facts;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod labels;
mod node_set;
mod publish;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use k8s_client::{ApiError, Event, Failure, Key, Subscription};
use node_api::config::Config;
use node_api::status::Warning;
use node_api::view::validate_pod_cidr;
use node_api::{Problem, Severity, node_lists};
use tokio::sync::watch;
use tokio::time::Instant;

use self::api::KubeNode;
use self::cluster_cidrs::Discovery;
use self::facts::FactCollector;
use self::labels::NodeLabels;
use self::node_set::{Evaluation, NodeSet};
use self::publish::{Published, PublisherInputs};
use super::ABOUT_API;
use super::ABOUT_POLICY;
use super::cache::{self, Cached};
use super::own_record;
use super::source::{Inputs, Membership};
use crate::core::{self, State};
use crate::kube;
use crate::kube::progress::Origin;

/// The first change is published at once; further changes within this time are published together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(inputs: Inputs) -> Result<(), Problem> {
    let Inputs {
        state,
        config,
        key,
        tunnel_keys,
        endpoints,
        out,
        ..
    } = inputs;
    let client = kube::client(&state, &config).await?;
    let (published_sender, published) = watch::channel(None);
    let (error_sender, publish_error) = watch::channel(None);
    let inputs = PublisherInputs {
        key,
        tunnel_keys,
        endpoints,
        published,
    };
    let publishing = publish::run(&client, &state, &config, inputs, error_sender);
    let (cached, caching) = cache::open(
        &state,
        node_api::state_files::KUBERNETES.path(&config.state_dir),
    );
    let mut watcher = NodeWatcher {
        config: &config,
        has_key: key.is_some(),
        server: client.server(),
        nodes: NodeSet::default(),
        labels: config.network_policy.then(NodeLabels::default),
        facts: config
            .needs_endpoints()
            .then(|| FactCollector::new(&config)),
        own: None,
        evaluation: None,
        changed: Vec::new(),
        is_listing: true,
        origin: Origin::Pending,
        cached,
        failure: None,
        discovery: Discovery::new(&config, &client),
        discovery_problem: None,
        published: published_sender,
        out,
    };
    let nodes = kube::subscribe(&client, &config, node_api::state_files::NODES);
    tokio::select! {
        never = publishing => match never {},
        () = caching => Ok(()),
        never = watcher.run(&state, nodes, publish_error) => match never {},
    }
}

/// Processes watch events and publishes the resulting membership.
struct NodeWatcher<'a> {
    config: &'a Config,
    /// Whether this node can sign the addresses of its new pods.
    has_key: bool,
    /// URL of the API server.
    server: &'a str,
    nodes: NodeSet,
    /// `None` without `network_policy`.
    labels: Option<NodeLabels>,
    /// `None` if no feature needs them.
    facts: Option<FactCollector>,
    /// What this node has published on its Node.
    own: Option<Published>,
    /// The last evaluation of `nodes`, and the names of the Nodes that changed since.
    evaluation: Option<Evaluation>,
    changed: Vec<String>,
    /// Whether a list is in progress. Its Nodes are evaluated together, because old and new ones can conflict.
    is_listing: bool,
    origin: Origin,
    /// Nodes that an earlier process has received. They are published while the first list is overdue.
    cached: Option<Cached>,
    failure: Option<Failure>,
    discovery: Discovery<'a>,
    discovery_problem: Option<Problem>,
    published: watch::Sender<Option<Published>>,
    out: watch::Sender<Membership>,
}

impl NodeWatcher<'_> {
    async fn run(
        &mut self,
        state: &State,
        mut nodes: Subscription<KubeNode>,
        mut publish_error: watch::Receiver<Option<ApiError>>,
    ) -> Infallible {
        let (mut publish_at, mut last_publish) = (None, Instant::now());
        loop {
            tokio::select! {
                event = nodes.next() => {
                    if self.process(event) {
                        publish_at.get_or_insert(last_publish + PUBLISH_INTERVAL);
                    }
                }
                Ok(()) = publish_error.changed() => {
                    publish_at.get_or_insert(Instant::now());
                }
                () = ticks::until(publish_at) => {}
            }
            if publish_at.take_if(|time| *time <= Instant::now()).is_some() {
                last_publish = Instant::now();
                if self.has_new_cluster_cidrs().await {
                    state.request_reload();
                    return pending().await;
                }
                self.publish(publish_error.borrow().as_ref());
                if let Some(collector) = &self.facts {
                    core::publish(&state.output(), collector.facts(self.origin));
                }
            }
        }
    }

    /// If so, the Nodes must not be published: the ranges in use would exclude some of them.
    async fn has_new_cluster_cidrs(&mut self) -> bool {
        if self.is_listing {
            return false;
        }
        let changed = self.evaluation.is_some().then_some(&self.changed[..]);
        let result = self.discovery.update(&self.nodes, changed).await;
        self.discovery_problem = result.clone().err();
        result == Ok(true)
    }

    /// Processes an event; returns whether the membership must be published.
    fn process(&mut self, event: Event<KubeNode>) -> bool {
        match event {
            Event::Set { key, object, .. } => {
                self.update_published(&key, Some(&object));
                let has_new_details = self.update_details(&key, Some(&object));
                return self.nodes.insert(&object) && self.record_change(&key) || has_new_details;
            }
            Event::Remove { key, .. } => {
                self.update_published(&key, None);
                self.update_details(&key, None);
                return self.nodes.remove(&key) && self.record_change(&key);
            }
            Event::Listing { .. } | Event::Restored => {
                self.is_listing = true;
                return false;
            }
            Event::Synced { .. } => {
                self.is_listing = false;
                self.origin = Origin::ApiServer;
                core::publish(&self.published, self.own.clone());
                self.evaluation = None;
                if let Some(cached) = &mut self.cached {
                    cached.nodes = Vec::new();
                }
            }
            Event::Failed(failure) => self.failure = Some(failure),
            Event::Recovered => self.failure = None,
            Event::Overdue => self.origin = Origin::Overdue,
            Event::Stored { .. } => self.origin = Origin::Disk,
        }
        true
    }

    /// Returns whether the change takes effect now, and not at the end of a list.
    fn record_change(&mut self, name: &str) -> bool {
        if !self.is_listing {
            self.changed.push(name.to_owned());
        }
        !self.is_listing
    }

    /// Returns whether there is a change that takes effect now.
    fn update_details(&mut self, name: &Key, node: Option<&KubeNode>) -> bool {
        let is_relabeled = self
            .labels
            .as_mut()
            .is_some_and(|labels| labels.update(name, node));
        let has_new_facts = self
            .facts
            .as_mut()
            .is_some_and(|facts| facts.update(name, node));
        (is_relabeled || has_new_facts) && !self.is_listing
    }

    /// Forwards this node's own Node to the publisher, unless it may come from the journal.
    fn update_published(&mut self, name: &str, node: Option<&KubeNode>) {
        if name == self.config.node_name {
            self.own = node.map(Published::of);
            if self.origin == Origin::ApiServer {
                core::publish(&self.published, self.own.clone());
            }
        }
    }

    fn publish(&mut self, publish_error: Option<&ApiError>) {
        let membership = self.membership(publish_error);
        let current = match (&self.evaluation, &self.cached) {
            (Some(evaluation), _) => &evaluation.nodes[..],
            (None, Some(cached)) if self.origin > Origin::Pending => &cached.nodes,
            (None, _) => &[],
        };
        self.out.send_if_modified(|published| {
            let mut nodes = std::mem::take(&mut published.nodes);
            let is_new = node_lists::assign(&mut nodes, current) || *published != membership;
            *published = Membership {
                nodes,
                ..membership
            };
            is_new
        });
    }

    /// The membership without its nodes.
    fn membership(&mut self, publish_error: Option<&ApiError>) -> Membership {
        let mut membership = Membership::default();
        let cached = self
            .cached
            .as_ref()
            .filter(|_| self.origin > Origin::Pending);
        if self.origin >= Origin::Disk {
            membership.labeled_nodes = self.labels.as_mut().map(NodeLabels::all);
        }
        match (self.origin == Origin::ApiServer, cached) {
            (true, _) => {
                let evaluation = self.evaluate();
                self.set_own_cidrs(evaluation.own_cidrs.as_deref(), &mut membership);
                self.check_own_node(&mut membership);
                membership.is_cordoned = evaluation.availability.is_cordoned;
                membership.is_excluded_from_load_balancers = evaluation.availability.is_excluded;
                membership.is_shutting_down = evaluation.availability.is_shutting_down;
                membership.rejected.clone_from(&evaluation.rejected);
                membership.notes.clone_from(&evaluation.notes);
                membership.keys = Arc::clone(&evaluation.keys);
                membership.is_known = true;
                // A list without this node's own Node may be incomplete: do not remove anything because of it.
                membership.is_settled = evaluation.own_cidrs.is_some();
                self.evaluation = Some(evaluation);
            }
            (false, Some(cached)) => {
                membership.own_cidrs.clone_from(&cached.own_cidrs);
                membership.known_addresses = cached.known_addresses.clone();
                membership.is_known = true;
                membership.notes.push(
                    "the API server has not answered since the start; the cached nodes are used"
                        .into(),
                );
            }
            (false, None) => {}
        }
        own_record::remove_cidrs_without_range(self.config, &mut membership);
        membership.problems.extend(self.discovery_problem.clone());
        // Kubernetes assigns a CIDR to one Node only, and does not reassign it while the Node exists.
        membership.may_assign_addresses = true;
        if self.config.network_policy && !self.has_key {
            membership.warnings.push(Warning::new(ABOUT_POLICY, Severity::Warning, "other nodes allow new pods of this node up to a second late, because its key for notifications cannot be stored", format!(
                    "make {} writable and restart the daemon",
                    self.config.state_dir.display()
                )));
        }
        let watch_error = self
            .failure
            .as_ref()
            .map(|failure| (&failure.error, Some(failure.since)));
        let publish_error = publish_error.map(|error| (error, None));
        for (error, since) in [watch_error, publish_error].into_iter().flatten() {
            if error.is_rejection() {
                membership.problems.push(error.problem.clone());
            } else {
                membership.warnings.push(self.unreachable(error, since));
            }
        }
        membership
    }

    fn evaluate(&mut self) -> Evaluation {
        let changed = std::mem::take(&mut self.changed);
        match self.evaluation.take() {
            Some(previous) if self.is_listing => previous,
            previous => self.nodes.apply_changes(previous, &changed, self.config),
        }
    }

    /// An unreachable API server does not affect known nodes, only changes.
    fn unreachable(&self, error: &ApiError, since: Option<Timestamp>) -> Warning {
        let server = self.server;
        let cause = &error.problem.cause;
        let text = match since {
            Some(since) => {
                format!("the API server {server} has been unreachable since {since:.0}: {cause}")
            }
            None => format!("the API server {server}: {cause}"),
        };
        Warning::new(
            ABOUT_API,
            Severity::Error,
            text,
            format!(
                "test it with `curl -k {server}readyz`; until it answers, new and changed nodes are not reachable"
            ),
        )
    }

    /// This node's CIDRs. If they are missing or invalid, the previous ones stay in use for the running pods.
    fn set_own_cidrs(&self, cidrs: Option<&[IpNetwork]>, membership: &mut Membership) {
        let name = &self.config.node_name;
        let problem = match cidrs {
            Some([]) => Problem::new(format!("Node {name}"), "it has no pod CIDR").with_remedy(
                "run kube-controller-manager with --allocate-node-cidrs and --cluster-cidr, or set spec.podCIDRs of the Node yourself",
            ),
            Some(cidrs) => {
                let valid: Result<Vec<_>, _> = cidrs
                    .iter()
                    .map(|cidr| validate_pod_cidr(*cidr, &self.config.cluster_cidrs))
                    .collect();
                match valid {
                    Ok(cidrs) => {
                        membership.own_cidrs = cidrs;
                        return;
                    }
                    Err(error) => Problem::new(format!("Node {name}"), error),
                }
            }
            None => Problem::new(format!("Node {name}"), "it does not exist in Kubernetes")
                .with_remedy(
                    "set \"node_name\" to the name that kubelet registers (`kubectl get nodes`)",
                ),
        };
        membership.problems.push(problem);
        // A Node without a pod CIDR has never had one.
        if !matches!(cidrs, Some([])) {
            membership.own_cidrs = self.previous_cidrs();
        }
    }

    /// Applies the rules of the other nodes to this one. Without a Node, its previous addresses stay in use.
    fn check_own_node(&self, membership: &mut Membership) {
        let name = &self.config.node_name;
        membership.known_addresses = self.nodes.addresses_of(name);
        membership.translated = self.nodes.translated(self.config);
        if membership.known_addresses.is_empty() {
            let published = self.out.borrow().known_addresses.clone();
            membership.known_addresses = match &self.cached {
                Some(cached) if published.is_empty() => cached.known_addresses.clone(),
                _ => published,
            };
        }
        if membership.problems.is_empty()
            && let Some(reason) = self.nodes.rejection_of(name, &self.config.cluster_cidrs)
        {
            membership
                .problems
                .push(own_record::rejection(format!("Node {name}"), &reason));
        }
    }

    /// The CIDRs that were published last, by this process or an earlier one.
    fn previous_cidrs(&self) -> Vec<IpNetwork> {
        let published = self.out.borrow().own_cidrs.clone();
        match (&self.cached, published.is_empty()) {
            (Some(cached), true) => cached.own_cidrs.clone(),
            _ => published,
        }
    }
}
