//! The watched objects and their compilation. Pod addresses that plugins and peers report take effect before the API server has them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use policy::{Changes, Compiler, Family, Pod, RuleSet, UnlistedPods};

use super::admitted::AdmittedPods;
use super::description::PodScope;
use super::new_pod::NewPod;
use super::remote_pods::RemotePods;
use super::shared::SharedParts;
use super::store::{Object, Source, Store};

pub(super) struct Inventory {
    /// The objects as the API server reports them.
    store: Store,
    compiler: Compiler,
    shared: SharedParts,
    /// The UIDs of the pods of this node.
    local: BTreeSet<Arc<str>>,
    pub admitted: AdmittedPods,
    remote: RemotePods,
    cluster_cidrs: Vec<IpNetwork>,
    /// Whether `store` has changed since the last snapshot.
    is_modified: bool,
}

impl Inventory {
    pub fn new(cluster_cidrs: &[IpNetwork], admitted: AdmittedPods) -> Self {
        let compiler = match cluster_cidrs {
            [only] => Compiler::for_family(Family::of(only.ip())),
            _ => Compiler::default(),
        };
        Self {
            store: Store::default(),
            compiler,
            shared: SharedParts::default(),
            local: BTreeSet::new(),
            admitted,
            remote: RemotePods::default(),
            cluster_cidrs: cluster_cidrs.to_vec(),
            is_modified: false,
        }
    }

    pub fn set(&mut self, id: Arc<str>, object: Object) {
        self.is_modified = true;
        match object {
            Object::Namespace(namespace) => {
                self.compiler.set_namespace((*namespace).clone());
                self.store.namespaces.insert(id, namespace);
            }
            Object::Policy(policy) => {
                self.compiler.set_policy(&policy);
                self.store.policies.insert(id, policy);
            }
            Object::ClusterPolicy(policy) => {
                self.compiler.set_cluster_policy(&policy);
                self.store.cluster_policies.insert(id, policy);
            }
            Object::Pod {
                mut pod,
                starting_on,
            } => {
                self.shared.share(Arc::make_mut(&mut pod));
                let changed = self.remote.set(&pod, starting_on);
                self.compile_pods(&changed);
                if pod.is_local {
                    self.local.insert(id.clone());
                } else {
                    self.local.remove(&id);
                }
                self.compile_pod(&pod);
                self.store.pods.insert(id, pod);
            }
        }
    }

    pub fn remove(&mut self, source: Source, id: &str) {
        self.is_modified = true;
        match source {
            Source::Namespaces => {
                self.store.namespaces.remove(id);
                self.compiler.remove_namespace(id);
            }
            Source::Policies => {
                if let Some(policy) = self.store.policies.remove(id) {
                    self.compiler.remove_policy(&policy.namespace, &policy.name);
                }
            }
            Source::ClusterPolicies => {
                self.store.cluster_policies.remove(id);
                self.compiler.remove_cluster_policy(id);
            }
            Source::Pods => {
                self.store.pods.remove(id);
                self.local.remove(id);
                self.admitted.pods.remove(id);
                self.remote.remove(id);
                self.compiler.remove_pod(id);
            }
        }
    }

    /// Adds the cached objects of one kind, except those that the API server has already sent. Returns their ids.
    pub fn restore(&mut self, source: Source, cached: Store) -> Vec<Arc<str>> {
        let mut ids = Vec::new();
        for (id, object) in cached.into_objects(source) {
            if !self.store.contains(source, &id) {
                ids.push(id.clone());
                self.set(id, object);
            }
        }
        ids
    }

    /// Forgets the admitted pods that were deleted while no daemon was running. The list of the pods must be complete.
    pub fn forget_deleted_pods(&mut self) {
        let local = &self.local;
        self.admitted
            .pods
            .retain(|uid, _| local.contains(uid.as_str()));
    }

    pub fn set_nodes(&mut self, nodes: &[policy::Node]) {
        self.compiler.set_nodes(nodes);
    }

    /// Sets the addresses that `node` has reported for its new pods.
    pub fn set_remote_addresses(&mut self, node: &str, pods: Vec<NewPod>) {
        for pod in pods {
            let changed = self.remote.set_addresses(node, pod);
            self.compile_pods(&changed);
        }
    }

    /// Whether the API server has assigned the pod to this node.
    pub fn is_local(&self, uid: &str) -> bool {
        self.local.contains(uid)
    }

    /// Sets the addresses of a local pod, which other pods lose.
    pub fn set_local_addresses(&mut self, pod: NewPod) {
        self.admitted.add_pod(pod);
        let local: Vec<_> = self.local.iter().cloned().collect();
        self.compile_pods(&local);
    }

    /// Updates the rules, and returns the difference. `scope` is that in which the pods are complete.
    pub fn compile(&mut self, scope: PodScope, local_cidrs: &[IpNetwork]) -> Changes {
        let unlisted = UnlistedPods {
            cluster_cidrs: &self.cluster_cidrs,
            local_cidrs,
        };
        let is_provisional = self.is_provisional(scope);
        self.compiler
            .set_unlisted_pods(is_provisional.then_some(unlisted));
        self.compiler.take_changes()
    }

    pub fn rules(&self) -> &RuleSet {
        self.compiler.rules()
    }

    /// The pods that the current policies need.
    pub fn needed_scope(&self) -> PodScope {
        if self.compiler.needs_remote_pods() {
            PodScope::Cluster
        } else {
            PodScope::Node
        }
    }

    /// Whether the policies need more pods than those of `scope`.
    pub fn is_provisional(&self, scope: PodScope) -> bool {
        scope == PodScope::Node && self.needed_scope() == PodScope::Cluster
    }

    /// The parts of policies that cannot be enforced.
    pub fn invalid_rules(&self) -> Vec<String> {
        self.compiler.problems().map(ToString::to_string).collect()
    }

    /// A copy for the cache, if an object has changed since the last one.
    pub fn take_snapshot(&mut self) -> Option<Store> {
        std::mem::take(&mut self.is_modified).then(|| self.store.clone())
    }

    /// The number of local pods that a policy isolates.
    pub fn isolated_pods(&self) -> usize {
        let rules = self.rules();
        let is_isolated =
            |address| rules.ingress.contains_key(address) || rules.egress.contains_key(address);
        self.local_pods()
            .filter(|(_, addresses)| addresses.iter().any(is_isolated))
            .count()
    }

    /// The addresses of the local pods that have not ended, by `namespace/name`.
    pub fn running_pods(&self) -> BTreeMap<String, Vec<IpAddr>> {
        self.local_pods()
            .filter(|(pod, _)| !pod.has_ended)
            .map(|(pod, addresses)| {
                (
                    format!("{}/{}", pod.namespace, pod.name),
                    addresses.to_vec(),
                )
            })
            .collect()
    }

    fn local_pods(&self) -> impl Iterator<Item = (&Pod, &[IpAddr])> {
        let pods = self.local.iter().filter_map(|uid| self.store.pods.get(uid));
        pods.map(|pod| {
            let admitted = self.admitted.pods.get(&*pod.uid);
            (&**pod, admitted.unwrap_or(&pod.addresses).as_slice())
        })
    }

    fn compile_pods<T: AsRef<str>>(&mut self, uids: &[T]) {
        for uid in uids {
            if let Some(pod) = self.store.pods.get(uid.as_ref()).cloned() {
                self.compile_pod(&pod);
            }
        }
    }

    fn compile_pod(&mut self, pod: &Pod) {
        let mut pod = pod.clone();
        if pod.is_local {
            match self.admitted.pods.get(&*pod.uid) {
                Some(addresses) => pod.addresses.clone_from(addresses),
                None => {
                    let taken: BTreeSet<_> = self.admitted.pods.values().flatten().collect();
                    pod.addresses.retain(|address| !taken.contains(address));
                }
            }
        } else if pod.addresses.is_empty() {
            pod.addresses = self.remote.addresses(&pod.uid).to_vec();
        }
        self.compiler.set_pod(pod);
    }
}
