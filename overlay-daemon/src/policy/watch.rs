//! Subscribes to policies, namespaces and pods, and passes their events to the policy thread.

use std::convert::Infallible;

use k8s_client::{Client, Event, Scope, Subscription};
use node_api::config::Config;
use node_api::state_files;
use policy::description::PodScope;

use super::enforcer::Enforcer;
use super::input::{PolicyInput, WatchEvent};
use super::objects::{ApiClusterPolicy, ApiNamespace, ApiPod, ApiPolicy, Watched};
use super::scope::ScopeSelector;
use super::static_pods::StaticPods;
use super::store::WatchedObject;
use crate::kube;

pub(super) async fn run(
    client: &Client,
    config: &Config,
    enforcer: &Enforcer,
    scopes: ScopeSelector,
) -> Infallible {
    let forwarder = || EventForwarder {
        node: &config.node_name,
        enforcer,
        static_pods: StaticPods::default(),
    };
    let namespaces = kube::subscribe::<ApiNamespace>(client, config, state_files::NAMESPACES);
    let policies = kube::subscribe::<ApiPolicy>(client, config, state_files::NETWORK_POLICIES);
    let cluster_policies =
        kube::subscribe::<ApiClusterPolicy>(client, config, state_files::CLUSTER_POLICIES);
    let pods = client.subscribe_stored(&state_files::PODS.path(&config.state_dir));
    tokio::select! {
        never = forwarder().follow(namespaces) => never,
        never = forwarder().follow(policies) => never,
        never = forwarder().follow(cluster_policies) => never,
        never = forwarder().follow_pods(pods, scopes) => never,
    }
}

/// Passes the events of one subscription to the policy thread.
struct EventForwarder<'a> {
    node: &'a str,
    enforcer: &'a Enforcer,
    static_pods: StaticPods,
}

impl EventForwarder<'_> {
    async fn follow<T: Watched>(mut self, mut objects: Subscription<T>) -> Infallible {
        loop {
            let event = objects.next().await;
            self.forward(event);
        }
    }

    /// Forwards pod events, and applies each new scope. The first list waits until the policies
    /// have determined its scope.
    async fn follow_pods(
        mut self,
        mut pods: Subscription<ApiPod>,
        mut scopes: ScopeSelector,
    ) -> Infallible {
        loop {
            tokio::select! {
                event = pods.next() => self.forward(event),
                scope = scopes.next() => pods.set_scope(match scope {
                    PodScope::Node => Scope::node(self.node),
                    PodScope::Cluster => Scope::All,
                }),
            }
        }
    }

    /// Converts a watch event to a [`WatchEvent`], and sends it to the policy thread.
    fn forward<T: Watched>(&mut self, event: Event<T>) {
        let event = match event {
            Event::Listing { scope } => WatchEvent::Listing(pod_scope(&scope)),
            Event::Set {
                key,
                object,
                version,
            } => {
                let object = object.convert(&key, self.node);
                // A static pod is identified by the UID that the runtime uses, which differs from
                // the key of its mirror pod.
                let id = match &object {
                    WatchedObject::Pod { pod, .. } => {
                        self.static_pods.insert(&key, &pod.uid);
                        pod.uid.clone()
                    }
                    _ => key,
                };
                WatchEvent::Set {
                    id,
                    object,
                    version,
                }
            }
            Event::Remove { key, version } => WatchEvent::Remove {
                id: self.static_pods.remove(key),
                version,
            },
            Event::Synced { scope, version } => WatchEvent::Synced {
                scope: pod_scope(&scope),
                version,
            },
            Event::Failed(failure) => WatchEvent::Failed {
                kind: failure.error.kind,
                message: failure.error.to_string(),
            },
            Event::Stored { scope } => WatchEvent::Stored(pod_scope(&scope)),
            Event::Recovered => WatchEvent::Recovered,
            Event::Restored => WatchEvent::Restored,
            // The initial list is late, and there is no on-disk journal to use instead. The policy
            // thread just keeps waiting for the list.
            Event::Overdue => return,
        };
        self.enforcer.send(PolicyInput::Watch {
            source: T::SOURCE,
            event,
        });
    }
}

/// The only field selector in use is the one for the pods of this node.
fn pod_scope(scope: &Scope) -> PodScope {
    match scope {
        Scope::Fields(_) => PodScope::Node,
        Scope::All => PodScope::Cluster,
    }
}
