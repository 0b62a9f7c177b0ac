//! The state of the watches: which kinds are complete, up to which version, and which watches fail.

use std::collections::BTreeMap;

use policy::description::{PodScope, Versions};

use super::input::FailureKind;
use super::store::Source;

/// Fewer consecutive failures are not reported. A restarting API server causes some, and rejects requests until it has loaded its RBAC rules.
const REPORTED_FAILURES: u32 = 3;

#[derive(Debug)]
pub(super) struct WatchProgress {
    /// The kinds of which all objects are known.
    complete: BTreeMap<Source, Origin>,
    /// The scope in which the pods are complete.
    pod_scope: PodScope,
    versions: Versions,
    failures: BTreeMap<Source, WatchFailure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    ApiServer,
    Cache,
}

#[derive(Debug, Default)]
struct WatchFailure {
    message: String,
    consecutive: u32,
    consecutive_rejections: u32,
}

impl WatchProgress {
    pub fn new() -> Self {
        Self {
            complete: BTreeMap::new(),
            pod_scope: PodScope::Node,
            versions: Versions::default(),
            failures: BTreeMap::new(),
        }
    }

    /// A narrow list ends the updates of remote pods when it begins; a wide one adds them only when it is complete.
    pub fn begin_list(&mut self, source: Source, scope: PodScope) {
        if source == Source::Pods && scope == PodScope::Node {
            self.pod_scope = scope;
        }
    }

    pub fn set_complete(&mut self, source: Source, scope: PodScope, origin: Origin) {
        self.complete.insert(source, origin);
        if source == Source::Pods {
            self.pod_scope = scope;
        }
    }

    pub fn raise_version(&mut self, source: Source, version: Option<u64>) {
        let current = self.version_mut(source);
        *current = version.unwrap_or_default().max(*current);
    }

    pub fn reset_version(&mut self, source: Source) {
        *self.version_mut(source) = 0;
    }

    fn version_mut(&mut self, source: Source) -> &mut u64 {
        match source {
            Source::Namespaces => &mut self.versions.namespaces,
            Source::Policies => &mut self.versions.network_policies,
            Source::ClusterPolicies => &mut self.versions.cluster_network_policies,
            Source::Pods => &mut self.versions.pods,
        }
    }

    pub fn record_failure(&mut self, source: Source, kind: FailureKind, message: String) {
        let failure = self.failures.entry(source).or_default();
        failure.message = message;
        failure.consecutive += 1;
        failure.consecutive_rejections = match kind {
            FailureKind::Unauthorized | FailureKind::Forbidden => {
                failure.consecutive_rejections + 1
            }
            FailureKind::Unavailable => 0,
        };
        // A ClusterRole without this optional kind must not stop the NetworkPolicies.
        if source == Source::ClusterPolicies && kind == FailureKind::Forbidden {
            self.complete.insert(source, Origin::ApiServer);
        }
    }

    pub fn clear_failure(&mut self, source: Source) {
        self.failures.remove(&source);
    }

    pub fn has(&self, source: Source) -> bool {
        self.complete.contains_key(&source)
    }

    /// Whether all kinds are known, from the API server or from the cache.
    pub fn is_complete(&self) -> bool {
        self.complete.len() == Source::ALL.len()
    }

    /// Whether the API server has listed all kinds.
    pub fn is_listed(&self) -> bool {
        let mut origins = self.complete.values();
        self.is_complete() && origins.all(|origin| *origin == Origin::ApiServer)
    }

    pub fn pod_scope(&self) -> PodScope {
        self.pod_scope
    }

    pub fn versions(&self) -> Versions {
        self.versions
    }

    /// The failure of a kind that is still missing, even after one attempt.
    pub fn blocking_failure(&self) -> Option<&str> {
        self.failure(|source, _| !self.has(source))
    }

    pub fn lasting_failure(&self) -> Option<&str> {
        self.failure(|_, failure| failure.consecutive >= REPORTED_FAILURES)
    }

    /// A lasting rejection of the pod watch, without which no pod is admitted.
    pub fn pod_rejection(&self) -> Option<&str> {
        self.failure(|source, failure| {
            source == Source::Pods && failure.consecutive_rejections >= REPORTED_FAILURES
        })
    }

    fn failure(&self, is_relevant: impl Fn(Source, &WatchFailure) -> bool) -> Option<&str> {
        self.failures
            .iter()
            .find(|(source, failure)| is_relevant(**source, failure))
            .map(|(_, failure)| failure.message.as_str())
    }
}
