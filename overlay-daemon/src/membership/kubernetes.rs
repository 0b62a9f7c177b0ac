//! `kubernetes` membership: watches the Nodes of the API server, and publishes this node's data on its own Node.

pub(crate) mod api;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod node_set;
mod publish;
mod restored;
mod token_file;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::api::{ApiError, KubeNode};
use self::node_set::{Evaluation, NodeSet};
use self::publish::Published;
use self::restored::Received;
use super::cache::{self, Cached};
use super::source::{About, Inputs, Membership, Warning};
use crate::config::Config;
use crate::model::view::validate_pod_cidr;
use crate::model::{Problem, Severity, error_chain, node_lists};

/// Nodes per page of a list. A page is held in memory completely, with at least 16 KB per Node.
const PAGE_SIZE: u32 = 100;
/// The first change is published at once; further changes within this time are published together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
/// A list without progress is requested again after this time. The client's own timeout is five minutes, as for a watch.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);
/// If the API server has not answered after this time, the cached nodes are used.
const CACHE_FALLBACK_DELAY: Duration = Duration::from_secs(3);

pub(super) async fn run(inputs: Inputs) -> Result<(), Problem> {
    let Inputs {
        config,
        key,
        tunnel_keys,
        endpoints,
        health,
        out,
        ..
    } = inputs;
    let (client, server) = api::connect(&config).await?;
    let nodes: Api<KubeNode> = Api::all(client);
    let (published_sender, published) = watch::channel(None);
    let (error_sender, publish_error) = watch::channel(None);
    let sources = publish::Sources {
        key,
        tunnel_keys,
        endpoints,
        health,
        published,
    };
    let publishing = publish::run(nodes.clone(), &config, sources, error_sender);
    let (received_sender, received) = watch::channel(Received::default());
    let (restored_sender, restored_backups) = watch::channel(0);
    let comparing = restored::run(nodes.clone(), received, restored_sender);
    let cache_file = config.state_dir.join("kubernetes.json");
    let cached = cache::load(&cache_file);
    let caching = cache::update(cache_file, cached.clone(), out.subscribe());
    let mut watcher = NodeWatcher {
        config: &config,
        has_key: key.is_some(),
        server,
        nodes: NodeSet::default(),
        evaluation: None,
        changed: Vec::new(),
        listed: None,
        is_settled: false,
        cached,
        uses_cache: false,
        watch_error: None,
        received: received_sender,
        restored_backups,
        published: published_sender,
        out,
    };
    tokio::select! {
        () = comparing => Ok(()),
        () = publishing => Ok(()),
        () = caching => Ok(()),
        result = watcher.run(nodes, publish_error) => result,
    }
}

/// Processes watch events and publishes the resulting membership.
struct NodeWatcher<'a> {
    config: &'a Config,
    /// Whether this node can sign the addresses of its new pods.
    has_key: bool,
    /// URL of the API server.
    server: String,
    nodes: NodeSet,
    /// The last evaluation of `nodes`, and the names of the Nodes that changed since.
    evaluation: Option<Evaluation>,
    changed: Vec<String>,
    /// Nodes of an incomplete list.
    listed: Option<NodeSet>,
    /// Whether a complete list has been received.
    is_settled: bool,
    /// Nodes that an earlier process has received.
    cached: Option<Cached>,
    /// Whether `cached` is published until a complete list is received.
    uses_cache: bool,
    /// Why the watch fails, and since when.
    watch_error: Option<(ApiError, Timestamp)>,
    received: watch::Sender<Received>,
    restored_backups: watch::Receiver<u64>,
    published: watch::Sender<Option<Published>>,
    out: watch::Sender<Membership>,
}

impl NodeWatcher<'_> {
    async fn run(
        &mut self,
        nodes: Api<KubeNode>,
        mut publish_error: watch::Receiver<Option<ApiError>>,
    ) -> Result<(), Problem> {
        let settings = watcher::Config::default().page_size(PAGE_SIZE);
        let watch =
            || watcher(nodes.clone(), settings.clone()).backoff(api::RetryBackoff::default());
        let mut events = pin!(watch());
        let mut list_deadline = Some(Instant::now() + LIST_TIMEOUT);
        let mut cache_fallback = Some(Instant::now() + CACHE_FALLBACK_DELAY);
        let (mut publish_at, mut last_publish) = (None, Instant::now());
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some(event) = event else {
                        return Err(Problem::new("API server", "the watch of the Nodes has ended"));
                    };
                    self.received.send_modify(|received| received.add(&event));
                    list_deadline = match is_listing(&event) {
                        Some(true) => Some(Instant::now() + LIST_TIMEOUT),
                        Some(false) => None,
                        None => list_deadline,
                    };
                    if self.process(event) {
                        publish_at.get_or_insert(last_publish + PUBLISH_INTERVAL);
                    }
                }
                () = sleep_until_some(list_deadline) => {
                    list_deadline = Some(Instant::now() + LIST_TIMEOUT);
                    events.set(watch());
                    self.set_watch_error(ApiError::unreachable(format!(
                        "cannot list nodes: no answer for {} seconds",
                        LIST_TIMEOUT.as_secs()
                    )));
                    publish_at.get_or_insert(Instant::now());
                }
                Ok(()) = self.restored_backups.changed() => {
                    events.set(watch());
                    publish_at.get_or_insert(Instant::now());
                }
                Ok(()) = publish_error.changed() => {
                    publish_at.get_or_insert(Instant::now());
                }
                () = sleep_until_some(cache_fallback) => {
                    cache_fallback = None;
                    if !self.is_settled {
                        self.uses_cache = true;
                        publish_at.get_or_insert(Instant::now());
                    }
                }
                () = sleep_until_some(publish_at) => {}
            }
            if publish_at.take_if(|time| *time <= Instant::now()).is_some() {
                last_publish = Instant::now();
                self.publish(publish_error.borrow().as_ref());
            }
        }
    }

    /// Processes an event; returns whether the membership must be published.
    fn process(&mut self, event: Result<Event<KubeNode>, watcher::Error>) -> bool {
        let event = match event {
            Ok(event) => event,
            Err(error) => return self.watch_failed(&error),
        };
        let had_error = self.watch_error.take().is_some();
        let has_changed = match event {
            Event::Init => {
                self.listed = Some(NodeSet::default());
                false
            }
            Event::InitApply(node) => {
                self.update_published(&node, true);
                self.listed.get_or_insert_default().insert(&node);
                false
            }
            Event::InitDone => {
                let listed = self.listed.take().unwrap_or_default();
                let is_first = !std::mem::replace(&mut self.is_settled, true);
                self.evaluation = None;
                if let Some(cached) = &mut self.cached {
                    cached.nodes = Vec::new();
                }
                std::mem::replace(&mut self.nodes, listed) != self.nodes || is_first
            }
            Event::Apply(node) => {
                self.update_published(&node, true);
                let has_changed = self.nodes.insert(&node);
                self.changed.extend(has_changed.then(|| node.name_any()));
                has_changed
            }
            Event::Delete(node) => {
                self.update_published(&node, false);
                let existed = self.nodes.remove(&node);
                self.changed.extend(existed.then(|| node.name_any()));
                existed
            }
        };
        has_changed || had_error
    }

    /// Forwards this node's own Node to the publisher.
    fn update_published(&self, node: &KubeNode, exists: bool) {
        if node.name_any() == self.config.node_name {
            let current = exists.then(|| Published::of(node));
            self.published
                .send_if_modified(|known| std::mem::replace(known, current.clone()) != current);
        }
    }

    fn watch_failed(&mut self, error: &watcher::Error) -> bool {
        let error = match error {
            watcher::Error::InitialListFailed(error) => ApiError::new(error, "list", "nodes"),
            watcher::Error::WatchStartFailed(error) | watcher::Error::WatchFailed(error) => {
                ApiError::new(error, "watch", "nodes")
            }
            // 410 Gone: the resource version is too old. The watcher lists the Nodes again.
            watcher::Error::WatchError(status) if status.code == 410 => return false,
            other => ApiError::unreachable(format!("cannot watch nodes: {}", error_chain(other))),
        };
        self.set_watch_error(error)
    }

    /// Returns whether the error is new.
    fn set_watch_error(&mut self, error: ApiError) -> bool {
        let known = self.watch_error.as_ref();
        let is_new = known.map(|(known, _)| known) != Some(&error);
        if is_new {
            tracing::warn!("{error}");
        }
        let since = known.map_or_else(Timestamp::now, |(_, since)| *since);
        self.watch_error = Some((error, since));
        is_new
    }

    fn publish(&mut self, publish_error: Option<&ApiError>) {
        let membership = self.membership(publish_error);
        let current = match (&self.evaluation, &self.cached) {
            (Some(evaluation), _) => &evaluation.nodes[..],
            (None, Some(cached)) if self.uses_cache => &cached.nodes,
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
        let mut membership = Membership {
            restored_backups: *self.restored_backups.borrow(),
            ..Membership::default()
        };
        let cached = self.cached.as_ref().filter(|_| self.uses_cache);
        match (self.is_settled, cached) {
            (true, _) => {
                let changed = std::mem::take(&mut self.changed);
                let previous = self.evaluation.take();
                let evaluation = self.nodes.apply_changes(previous, &changed, self.config);
                self.set_own_cidrs(evaluation.own_cidrs.as_deref(), &mut membership);
                membership.is_cordoned = evaluation.is_cordoned;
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
                membership.is_known = true;
                membership.notes.push(
                    "the API server has not answered since the start; the cached nodes are used"
                        .into(),
                );
            }
            (false, None) => {}
        }
        // Kubernetes assigns a CIDR to one Node only, and does not reassign it while the Node exists.
        membership.may_assign_addresses = true;
        if self.config.network_policy && !self.has_key {
            membership.warnings.push(Warning {
                about: About::Policy,
                verdict: Severity::Warning,
                text: "other nodes allow new pods of this node up to a second late, because its key for announcements cannot be stored".into(),
                remedy: format!(
                    "make {} writable and restart the daemon",
                    self.config.state_dir.display()
                ),
            });
        }
        let watch_error = self.watch_error.as_ref();
        let watch_error = watch_error.map(|(error, since)| (error, Some(*since)));
        let publish_error = publish_error.map(|error| (error, None));
        for (error, since) in [watch_error, publish_error].into_iter().flatten() {
            match error.is_rejection {
                true => membership.problems.push(error.problem.clone()),
                false => membership.warnings.push(self.unreachable(error, since)),
            }
        }
        membership
    }

    /// An unreachable API server does not affect known nodes, only changes.
    fn unreachable(&self, error: &ApiError, since: Option<Timestamp>) -> Warning {
        let server = &self.server;
        let cause = &error.problem.cause;
        let text = match since {
            Some(since) => {
                format!("the API server {server} has been unreachable since {since:.0}: {cause}")
            }
            None => format!("the API server {server}: {cause}"),
        };
        Warning {
            about: About::Api,
            verdict: Severity::Error,
            text,
            remedy: format!(
                "test it with `curl -k {server}readyz`; until it answers, new and changed nodes are not reachable"
            ),
        }
    }

    /// This node's CIDRs. If they are missing or invalid, the previous ones stay in use for the running pods.
    fn set_own_cidrs(&self, cidrs: Option<&[IpNetwork]>, membership: &mut Membership) {
        let name = &self.config.node_name;
        let problem = match cidrs {
            Some([]) => Problem::new(format!("Node {name}"), "it has no pod CIDR").with_remedy(
                "run kube-controller-manager with --allocate-node-cidrs and --cluster-cidr",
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

    /// The CIDRs that were published last, by this process or an earlier one.
    fn previous_cidrs(&self) -> Vec<IpNetwork> {
        let published = self.out.borrow().own_cidrs.clone();
        match (&self.cached, published.is_empty()) {
            (Some(cached), true) => cached.own_cidrs.clone(),
            _ => published,
        }
    }
}

/// Whether a list is in progress after this event; `None` if the event does not change that.
fn is_listing(event: &Result<Event<KubeNode>, watcher::Error>) -> Option<bool> {
    match event {
        Ok(Event::Init | Event::InitApply(_)) | Err(watcher::Error::InitialListFailed(_)) => {
            Some(true)
        }
        Err(watcher::Error::WatchError(status)) if status.code == 410 => Some(true),
        Ok(Event::InitDone) => Some(false),
        _ => None,
    }
}

/// Never completes without a time.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
