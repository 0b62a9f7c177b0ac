//! `kubernetes` membership: watches the Nodes of the API server, and publishes this node's data on
//! its own Node.
//!
//! The [`NodeWatcher`] applies each event to the `node_set`, the `labels` and the `facts`, and
//! publishes the resulting membership at most once in [`PUBLISH_INTERVAL`]. It also tells the task
//! in `publish` what this node's own Node contains, so that this task writes only what differs.
//! `role` decides whether the node belongs to Heddle or to another pod network.
//!
//! The *origin* says where the Nodes came from. Its values are ordered: no data yet (`Pending`), no
//! data and the initial list is late (`Overdue`), the client's journal (`Disk`), and the API
//! server. Only Nodes from the API server are evaluated as peers. While the list is late, we use
//! the *cached* peers that a previous daemon published.

pub(super) mod admission;
mod api;
mod cluster_cidrs;
mod daemon_set;
pub mod facts;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod key_annotation;
mod labels;
mod node_set;
mod publish;
mod published;
pub mod role;

use std::collections::HashSet;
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

use self::api::{KubeNode, UP, WIREGUARD_KEYS};
use self::cluster_cidrs::Discovery;
use self::facts::FactCollector;
use self::labels::NodeLabels;
use self::node_set::{Evaluation, NodeSet};
use self::publish::PublisherInputs;
use self::published::Published;
use self::role::{RoleInputs, Sign};
use super::ABOUT_API;
use super::ABOUT_POLICY;
use super::cache::{self, Cached};
use super::own_record;
use super::source::{Membership, OwnNode, SourceInputs};
use crate::core::state_files::RETRY_DELAY;
use crate::core::{self, State};
use crate::kube;
use crate::kube::progress::Origin;

/// The first change is published at once; further changes within this time are published together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(inputs: SourceInputs) -> Result<(), Problem> {
    let SourceInputs {
        state,
        config,
        key,
        tunnel_keys,
        endpoints,
        is_trusting,
        out,
        ..
    } = inputs;
    let client = kube::client(&state, &config).await?;
    let (published_sender, published) = watch::channel(None);
    let (error_sender, publish_error) = watch::channel(None);
    let heddle_elsewhere = watch::Sender::default();
    let inputs = RoleInputs {
        own: published.clone(),
        heddle_elsewhere: heddle_elsewhere.subscribe(),
    };
    let deciding = role::run(&client, &state, &config, inputs);
    let inputs = PublisherInputs {
        key,
        tunnel_keys,
        endpoints,
        is_trusting,
        published,
        uses_relays: state.shared::<OwnNode>().uses_relays.subscribe(),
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
        up_peers: HashSet::new(),
        heddle_elsewhere,
        out,
    };
    let nodes = kube::subscribe(&client, &config, node_api::state_files::NODES);
    tokio::select! {
        // The role comes first: the overlay needs it before the first membership, and the publisher
        // must not apply an outdated role to a changed Node.
        biased;
        never = deciding => match never {},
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
    /// The labels of all Nodes; `None` without `network_policy`.
    labels: Option<NodeLabels>,
    /// Collects the facts about the Nodes; `None` if no feature needs them.
    facts: Option<FactCollector>,
    /// What this node has published on its Node.
    own: Option<Published>,
    /// The last evaluation of `nodes`, and the names of the Nodes that changed since.
    evaluation: Option<Evaluation>,
    changed: Vec<String>,
    /// Whether a list is in progress. Its Nodes are evaluated together, because old and new ones
    /// can conflict.
    is_listing: bool,
    origin: Origin,
    /// Nodes saved by a previous daemon. They are published while the initial list is overdue.
    cached: Option<Cached>,
    failure: Option<Failure>,
    discovery: Discovery<'a>,
    discovery_problem: Option<Problem>,
    published: watch::Sender<Option<Published>>,
    /// The other Nodes that report `HeddleIsUp`.
    up_peers: HashSet<Key>,
    heddle_elsewhere: watch::Sender<Sign>,
    out: watch::Sender<Membership>,
}

impl NodeWatcher<'_> {
    /// Processes watch events forever, or until new cluster CIDRs trigger a reload.
    async fn run(
        &mut self,
        state: &State,
        mut nodes: Subscription<KubeNode>,
        mut publish_error: watch::Receiver<Option<ApiError>>,
    ) -> Infallible {
        let mut publish_at = None;
        let mut last_publish = Instant::now();
        loop {
            tokio::select! {
                event = nodes.next() => {
                    let has_changed = self.process(event);
                    if has_changed {
                        publish_at.get_or_insert(last_publish + PUBLISH_INTERVAL);
                    }
                }
                Ok(()) = publish_error.changed() => {
                    publish_at.get_or_insert(Instant::now());
                }
                // Use a tick, because a plain sleep would restart on every irrelevant event.
                () = ticks::next(RETRY_DELAY), if self.discovery_problem.is_some() => {
                    publish_at.get_or_insert(Instant::now());
                }
                () = ticks::until(publish_at) => {}
            }
            if publish_at.is_some_and(|time| time <= Instant::now()) {
                publish_at = None;
                last_publish = Instant::now();
                let has_new_cidrs = self.discover_cluster_cidrs().await;
                if has_new_cidrs {
                    state.request_reload();
                    match pending::<Infallible>().await {}
                }
                self.publish(publish_error.borrow().as_ref());
                if self.origin == Origin::ApiServer && !self.is_listing {
                    core::publish(&self.heddle_elsewhere, Sign::of(!self.up_peers.is_empty()));
                }
                if let Some(collector) = &self.facts {
                    core::publish(&state.output(), collector.facts(self.origin));
                }
            }
        }
    }

    /// Looks for cluster CIDRs that fit the Nodes and saves them. Returns whether they differ from
    /// the ranges in use. If so, the caller must not publish the Nodes, because the current ranges
    /// would exclude some of them.
    async fn discover_cluster_cidrs(&mut self) -> bool {
        if self.is_listing {
            return false;
        }
        // There is no evaluation after a list, when any Node may have changed.
        let changed = self.evaluation.is_some().then_some(&self.changed[..]);
        let result = self.discovery.update(&self.nodes, changed).await;
        self.discovery_problem = result.clone().err();
        result == Ok(true)
    }

    /// Processes an event; returns whether the membership must be published. Changes within a list
    /// take effect at its end.
    fn process(&mut self, event: Event<KubeNode>) -> bool {
        match event {
            Event::Set { key, object, .. } => {
                self.update_published(&key, Some(&object));
                let has_new_details = self.update_details(&key, Some(&object));
                let is_new = self.nodes.insert(&object);
                if is_new {
                    self.record_change(&key);
                }
                return (is_new || has_new_details) && !self.is_listing;
            }
            Event::Remove { key, .. } => {
                self.update_published(&key, None);
                let has_new_details = self.update_details(&key, None);
                let has_existed = self.nodes.remove(&key);
                if has_existed {
                    self.record_change(&key);
                }
                return (has_existed || has_new_details) && !self.is_listing;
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
                    // The cached peers are obsolete. This node's cached CIDRs and addresses remain
                    // as a fallback.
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

    /// Marks a Node for the next incremental evaluation. Not needed during a list, after which all
    /// Nodes are evaluated anyway.
    fn record_change(&mut self, name: &str) {
        if !self.is_listing {
            self.changed.push(name.to_owned());
        }
    }

    /// Updates the labels, the facts and the condition of a Node, or removes them. Returns whether
    /// they have changed.
    fn update_details(&mut self, name: &Key, node: Option<&KubeNode>) -> bool {
        let mut has_changed = self.update_up_peers(name, node);
        if let Some(labels) = &mut self.labels {
            has_changed |= labels.update(name, node);
        }
        if let Some(facts) = &mut self.facts {
            has_changed |= facts.update(name, node);
        }
        has_changed
    }

    /// Returns whether the first peer has come up, or the last one has gone.
    fn update_up_peers(&mut self, name: &Key, node: Option<&KubeNode>) -> bool {
        let was_empty = self.up_peers.is_empty();
        let condition = node.and_then(node_set::condition);
        if **name != self.config.node_name && condition.is_some_and(|known| known.reason == UP) {
            self.up_peers.insert(name.clone());
        } else {
            self.up_peers.remove(name);
        }
        self.up_peers.is_empty() != was_empty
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

    /// Evaluates the changes, and publishes the membership if it is new. `publish_error` is why
    /// this node cannot write its own Node.
    fn publish(&mut self, publish_error: Option<&ApiError>) {
        let membership = self.refresh_membership(publish_error);
        let current = match (&self.evaluation, &self.cached) {
            (Some(evaluation), _) => &evaluation.nodes[..],
            (None, Some(cached)) if self.origin > Origin::Pending => &cached.nodes,
            (None, _) => &[],
        };
        self.out.send_if_modified(|published| {
            // Take the node list out to update it in place, and so that the remaining fields can be
            // compared with `membership`.
            let mut nodes = std::mem::take(&mut published.nodes);
            let has_new_nodes = node_lists::assign(&mut nodes, current);
            let is_new = has_new_nodes || *published != membership;
            *published = Membership {
                nodes,
                ..membership
            };
            is_new
        });
    }

    /// Brings the evaluation up to date, and returns the membership without its nodes.
    fn refresh_membership(&mut self, publish_error: Option<&ApiError>) -> Membership {
        let mut membership = Membership::default();
        if self.origin >= Origin::Disk {
            membership.labeled_nodes = self.labels.as_mut().map(NodeLabels::all);
        }
        if self.origin == Origin::ApiServer {
            let evaluation = self.take_evaluation();
            self.add_evaluation(&evaluation, &mut membership);
            self.evaluation = Some(evaluation);
        } else if self.origin > Origin::Pending
            && let Some(cached) = &self.cached
        {
            cached.describe(&mut membership);
            membership.is_known = true;
            let note = "the API server has not answered since the start; the cached nodes are used";
            membership.notes.push(note.into());
        }
        own_record::remove_cidrs_without_range(self.config, &mut membership);
        membership.problems.extend(self.discovery_problem.clone());
        // Kubernetes assigns a CIDR to one Node only, and does not reassign it while the Node
        // exists.
        membership.may_assign_addresses = true;
        if self.config.network_policy && !self.has_key {
            let text = "other nodes allow new pods of this node up to a second late, because its key for notifications cannot be stored";
            let remedy = format!(
                "make {} writable and restart the daemon",
                self.config.state_dir.display()
            );
            membership
                .warnings
                .push(Warning::new(ABOUT_POLICY, Severity::Warning, text, remedy));
        }
        if let Some(failure) = &self.failure {
            self.add_api_error(&failure.error, Some(failure.since), &mut membership);
        }
        if let Some(error) = publish_error {
            self.add_api_error(error, None, &mut membership);
        }
        membership
    }

    /// Takes the last evaluation and applies the changes since then. During a list, returns it
    /// unchanged.
    fn take_evaluation(&mut self) -> Evaluation {
        let changed = std::mem::take(&mut self.changed);
        match self.evaluation.take() {
            Some(previous) if self.is_listing => previous,
            previous => self.nodes.apply_changes(previous, &changed, self.config),
        }
    }

    /// Copies everything except the peer list from `evaluation` into `membership`.
    fn add_evaluation(&self, evaluation: &Evaluation, membership: &mut Membership) {
        self.add_own_cidrs(evaluation.own_cidrs.as_deref(), membership);
        self.add_own_addresses(membership);
        evaluation.nat.describe(membership);
        let own = self.own.as_ref();
        let keys = own.and_then(|own| own.annotations.get(WIREGUARD_KEYS));
        membership.own_tunnel_keys = keys.and_then(|keys| key_annotation::decode_keys(keys));
        membership.is_cordoned = evaluation.availability.is_cordoned;
        membership.is_excluded_from_load_balancers = evaluation.availability.is_excluded;
        membership.is_shutting_down = evaluation.availability.is_shutting_down;
        membership.rejected.clone_from(&evaluation.rejected);
        membership.notes.clone_from(&evaluation.notes);
        membership.keys = Arc::clone(&evaluation.keys);
        membership.is_known = true;
        // A list that lacks our own Node may be incomplete, so don't remove anything based on it.
        membership.is_settled = evaluation.own_cidrs.is_some();
    }

    /// Adds a rejection by the API server as a problem, and any other error as a warning. `since`
    /// is the start of the failure, which is known only for the watch.
    fn add_api_error(
        &self,
        error: &ApiError,
        since: Option<Timestamp>,
        membership: &mut Membership,
    ) {
        if error.is_rejection() {
            membership.problems.push(error.problem.clone());
        } else {
            membership.warnings.push(self.unreachable(error, since));
        }
    }

    /// Builds the warning for an unreachable API server. An outage only blocks changes and leaves
    /// known nodes working.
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

    /// Adds this node's CIDRs; `cidrs` is `None` if it has no Node. If they are missing or invalid,
    /// adds a problem and keeps the previous CIDRs for the running pods.
    fn add_own_cidrs(&self, cidrs: Option<&[IpNetwork]>, membership: &mut Membership) {
        let name = &self.config.node_name;
        let problem = match cidrs {
            Some([]) => Problem::new(format!("Node {name}"), "it has no subnet").with_remedy(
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

    /// Adds the addresses of this node, and a problem if the other nodes reject its Node. Without a
    /// Node, its previous addresses stay in use.
    fn add_own_addresses(&self, membership: &mut Membership) {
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
        // Any problem so far is about the pod CIDRs, and a rejection would only repeat it.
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
        match &self.cached {
            Some(cached) if published.is_empty() => cached.own_cidrs.clone(),
            _ => published,
        }
    }
}
