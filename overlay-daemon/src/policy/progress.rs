//! The state of the watches: which kinds are complete, up to which version, and which watches fail.
//!
//! A *rejection* is a failure with HTTP status 401 or 403.

use std::collections::BTreeMap;

use k8s_client::ErrorKind;
use policy::description::{PodScope, Versions};

use super::store::WatchedKind;

/// How many consecutive failures it takes before we report them. A restarting API server causes a
/// few, and rejects requests until it has loaded its RBAC rules.
const REPORTED_FAILURES: u32 = 3;

#[derive(Debug)]
pub(super) struct PolicyProgress {
    /// The kinds for which all objects are known.
    complete: BTreeMap<WatchedKind, ListOrigin>,
    /// The scope for which the pod list is complete.
    pod_scope: PodScope,
    versions: Versions,
    failures: BTreeMap<WatchedKind, WatchFailure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListOrigin {
    ApiServer,
    Cache,
}

#[derive(Debug, Default)]
struct WatchFailure {
    message: String,
    consecutive: u32,
    consecutive_rejections: u32,
}

impl PolicyProgress {
    pub fn new() -> Self {
        Self {
            complete: BTreeMap::new(),
            pod_scope: PodScope::Node,
            versions: Versions::default(),
            failures: BTreeMap::new(),
        }
    }

    /// Notes that a list has begun. Narrowing to this node's pods takes effect immediately, since
    /// remote updates stop. Widening to the cluster only takes effect once the list is complete.
    pub fn begin_list(&mut self, source: WatchedKind, scope: PodScope) {
        if source == WatchedKind::Pods && scope == PodScope::Node {
            self.pod_scope = scope;
        }
    }

    pub fn set_complete(&mut self, source: WatchedKind, scope: PodScope, origin: ListOrigin) {
        self.complete.insert(source, origin);
        if source == WatchedKind::Pods {
            self.pod_scope = scope;
        }
    }

    /// Raises the version of a kind to `version`, if there is one and it is higher.
    pub fn raise_version(&mut self, source: WatchedKind, version: Option<u64>) {
        let current = self.version_mut(source);
        *current = version.unwrap_or_default().max(*current);
    }

    pub fn reset_version(&mut self, source: WatchedKind) {
        *self.version_mut(source) = 0;
    }

    fn version_mut(&mut self, source: WatchedKind) -> &mut u64 {
        match source {
            WatchedKind::Namespaces => &mut self.versions.namespaces,
            WatchedKind::Policies => &mut self.versions.network_policies,
            WatchedKind::ClusterPolicies => &mut self.versions.cluster_network_policies,
            WatchedKind::Pods => &mut self.versions.pods,
        }
    }

    /// Counts a watch failure for a kind. Consecutive rejections are counted separately.
    pub fn record_failure(&mut self, source: WatchedKind, kind: ErrorKind, message: String) {
        let failure = self.failures.entry(source).or_default();
        failure.message = message;
        failure.consecutive += 1;
        failure.consecutive_rejections = match kind {
            ErrorKind::Unauthorized | ErrorKind::Forbidden => failure.consecutive_rejections + 1,
            // Network and server errors affect all nodes alike.
            _ => 0,
        };
        // A ClusterRole without this optional kind must not stop the NetworkPolicies.
        if source == WatchedKind::ClusterPolicies && kind == ErrorKind::Forbidden {
            self.complete.insert(source, ListOrigin::ApiServer);
        }
    }

    pub fn clear_failure(&mut self, source: WatchedKind) {
        self.failures.remove(&source);
    }

    /// Whether all objects of this kind are known.
    pub fn has(&self, source: WatchedKind) -> bool {
        self.complete.contains_key(&source)
    }

    /// Whether all kinds are known, from the API server or from the cache.
    pub fn is_complete(&self) -> bool {
        self.complete.len() == WatchedKind::ALL.len()
    }

    /// Whether the API server has listed all kinds.
    pub fn is_listed(&self) -> bool {
        let mut origins = self.complete.values();
        self.is_complete() && origins.all(|origin| *origin == ListOrigin::ApiServer)
    }

    pub fn pod_scope(&self) -> PodScope {
        self.pod_scope
    }

    pub fn versions(&self) -> Versions {
        self.versions
    }

    /// The failure of a kind that is still missing, even if it has failed only once.
    pub fn blocking_failure(&self) -> Option<&str> {
        self.failure(|source, _| !self.has(source))
    }

    /// The message of a watch that has failed several times in a row.
    pub fn lasting_failure(&self) -> Option<&str> {
        self.failure(|_, failure| failure.consecutive >= REPORTED_FAILURES)
    }

    /// A persistent rejection of the pod watch. No pod can be admitted without that watch.
    pub fn pod_rejection(&self) -> Option<&str> {
        self.failure(|source, failure| {
            source == WatchedKind::Pods && failure.consecutive_rejections >= REPORTED_FAILURES
        })
    }

    /// The message of the first failure that `is_relevant` selects.
    fn failure(&self, is_relevant: impl Fn(WatchedKind, &WatchFailure) -> bool) -> Option<&str> {
        self.failures
            .iter()
            .find(|(source, failure)| is_relevant(**source, failure))
            .map(|(_, failure)| failure.message.as_str())
    }
}
