//! The watched objects and their compilation. Pod addresses that plugins and peers report take
//! effect before the API server has them.
//!
//! To *compile* a pod is to pass its state to the compiler; the rules change with the next
//! `Inventory::compile`. The methods `retire` and `hand_over_…` record the previous owner of an
//! address, for the names in flows.

mod owners;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use ipnetwork::IpNetwork;
use node_api::config::Config;
use policy::description::PodScope;
use policy::{
    Changes, Compiler, Pod, PolicyProblem, RuleSet, SelectedAddress, ServiceSelector, UnlistedPods,
    unknown_labels,
};
use tokio::time::Instant;

use self::owners::OwnerUncertainty;
use super::admitted::AdmittedPods;
use super::new_pod::{AdmissionRequest, NewPod};
use super::remote_pods::RemotePods;
use super::shared::SharedParts;
use super::static_pods::{has_static_name, has_static_uid};
use super::store::{ObjectStore, WatchedKind, WatchedObject};

/// How long a remote static pod is kept after its mirror pod is deleted. kubelet recreates the
/// mirror pod if the pod is still running.
pub(super) const MIRROR_GRACE: Duration = Duration::from_secs(30);

/// Everything that the policy thread knows about policies, pods and nodes. Each change is passed to
/// the compiler immediately.
pub(super) struct Inventory {
    /// The objects as the API server reports them.
    store: ObjectStore,
    compiler: Compiler,
    shared: SharedParts,
    /// The UIDs of this node's pods.
    local: BTreeSet<Arc<str>>,
    pub admitted: AdmittedPods,
    remote: RemotePods,
    uncertainty: OwnerUncertainty,
    /// The removal deadlines, by UID, of remote static pods whose mirror pod has been deleted.
    missing_mirrors: HashMap<Arc<str>, Instant>,
    /// The name of this node.
    node: String,
    cluster_cidrs: Vec<IpNetwork>,
}

impl Inventory {
    pub fn new(config: &Config, admitted: AdmittedPods) -> Self {
        // With only one family, the compiler omits the other family's sets.
        let compiler = match &config.cluster_cidrs[..] {
            [only] => Compiler::for_family(IpFamily::of(only.ip())),
            _ => Compiler::default(),
        };
        let static_pods: Vec<_> = admitted.static_uids().map(str::to_owned).collect();
        let mut inventory = Self {
            store: ObjectStore::default(),
            compiler,
            shared: SharedParts::default(),
            local: BTreeSet::new(),
            admitted,
            remote: RemotePods::default(),
            uncertainty: OwnerUncertainty::default(),
            missing_mirrors: HashMap::new(),
            node: config.node_name.clone(),
            cluster_cidrs: config.cluster_cidrs.clone(),
        };
        inventory.compile_pods(&static_pods);
        inventory
    }

    /// Adds or replaces an object that the API server has reported.
    pub fn set(&mut self, id: Arc<str>, object: WatchedObject) {
        match object {
            WatchedObject::Namespace(namespace) => {
                self.compiler.set_namespace((*namespace).clone());
                self.store.namespaces.insert(id, namespace);
            }
            WatchedObject::Policy(policy) => {
                self.compiler.set_policy(&policy);
                self.store.policies.insert(id, policy);
            }
            WatchedObject::ClusterPolicy(policy) => {
                self.compiler.set_cluster_policy(&policy);
                self.store.cluster_policies.insert(id, policy);
            }
            WatchedObject::Pod {
                pod,
                peer,
                workload,
                is_terminating,
            } => {
                if pod.has_ended {
                    self.retire(&id);
                }
                self.set_details(&id, workload, is_terminating);
                self.set_pod(id, pod, peer);
            }
        }
    }

    /// Stores and compiles a pod. `peer` is the remote node that may notify us of its addresses.
    fn set_pod(&mut self, uid: Arc<str>, mut pod: Arc<Pod>, peer: Option<Arc<str>>) {
        self.shared.share(Arc::make_mut(&mut pod));
        self.missing_mirrors.remove(&uid);
        let previous = self.store.pods.get(&uid).map(|pod| &pod.addresses);
        // kubelet recreates a mirror pod without a status.
        if has_static_uid(&uid)
            && pod.addresses.is_empty()
            && let Some(previous) = previous
        {
            Arc::make_mut(&mut pod).addresses.clone_from(previous);
        }
        // A changed status can contradict the addresses that peers have notified us of, for this
        // pod or for others.
        if !pod.has_ended && previous != Some(&pod.addresses) {
            let released = self.remote.report(&uid, &pod.addresses);
            self.compile_pods(&released);
        }
        if let Some(mut peer) = peer {
            self.shared.nodes.share(&mut peer);
            self.store.peers.insert(uid.clone(), peer);
        } else {
            self.store.peers.remove(&uid);
            self.remote.remove(&uid);
        }
        if pod.is_local && self.is_static(&uid, &pod.name) {
            self.admitted.set_static_pod(&pod);
        }
        self.store.pods.insert(uid.clone(), pod);
        self.compile_pod(&uid);
    }

    /// Removes an object that the API server no longer has. A remote static pod is kept for
    /// [`MIRROR_GRACE`].
    pub fn remove(&mut self, source: WatchedKind, id: &str) {
        match source {
            WatchedKind::Namespaces => {
                self.store.namespaces.remove(id);
                self.compiler.remove_namespace(id);
            }
            WatchedKind::Policies => {
                if let Some(policy) = self.store.policies.remove(id) {
                    self.compiler.remove_policy(&policy.namespace, &policy.name);
                }
            }
            WatchedKind::ClusterPolicies => {
                self.store.cluster_policies.remove(id);
                self.compiler.remove_cluster_policy(id);
            }
            WatchedKind::Pods if has_static_uid(id) && self.store.peers.contains_key(id) => {
                let deadline = Instant::now() + MIRROR_GRACE;
                self.missing_mirrors.entry(id.into()).or_insert(deadline);
            }
            WatchedKind::Pods => self.remove_pod(id),
        }
    }

    fn remove_pod(&mut self, uid: &str) {
        self.retire(uid);
        self.forget_details(uid);
        self.store.pods.remove(uid);
        self.store.peers.remove(uid);
        self.remote.remove(uid);
        self.compile_pod(uid);
    }

    /// Removes finished pods that the API server does not report: static pods, and pods outside
    /// Kubernetes.
    pub fn remove_ended_pods(&mut self) {
        self.forget_handovers();
        let released = self.admitted.remove_released();
        self.compile_pods(&released);
        let now = Instant::now();
        let overdue = self
            .missing_mirrors
            .extract_if(|_, deadline| *deadline <= now);
        for (uid, _) in overdue.collect::<Vec<_>>() {
            self.remove_pod(&uid);
        }
    }

    /// Forgets admitted pods that were deleted while no daemon was running. The pod list must be
    /// complete.
    pub fn forget_deleted_pods(&mut self) {
        let local = &self.local;
        self.admitted
            .pods
            .retain(|uid, _| local.contains(uid.as_str()));
    }

    pub fn set_nodes(&mut self, nodes: &[policy::Node]) {
        self.compiler.set_nodes(nodes);
    }

    pub fn set_labeled_nodes(&mut self, nodes: policy::LabeledNodes) {
        if self.store.labeled_nodes.as_ref() != Some(&nodes) {
            self.store.labeled_nodes = Some(nodes.clone());
            self.compiler.set_labeled_nodes(nodes);
        }
    }

    /// Whether a policy selects nodes but the Nodes are still unknown. A rule that denies them
    /// would then match nothing.
    pub fn lacks_nodes(&self) -> bool {
        self.store.labeled_nodes.is_none() && self.store.selects_nodes()
    }

    /// Sets the addresses that `node` has reported for new sandboxes, if the API server has
    /// assigned their pods to it.
    pub fn set_remote_addresses(&mut self, node: &str, pods: Vec<NewPod>) {
        for NewPod { uid, addresses } in pods {
            let is_repeated = self.remote.addresses(&uid) == Some(&addresses[..]);
            if is_repeated {
                continue;
            }
            self.hand_over_remotely(&addresses, &uid);
            let peer = self.store.peers.get(uid.as_str());
            if peer.is_some_and(|peer| **peer == *node)
                && let Some(pod) = self.store.pods.get(uid.as_str())
            {
                let released = self.remote.notify(&pod.uid, addresses, &pod.addresses);
                self.compile_pods(&released);
                self.compile_pod(&uid);
            }
        }
    }

    /// The admitted pods whose status shows none of their addresses yet. Peers can only learn those
    /// addresses from a notification.
    pub fn unpublished_pods(&self, local_cidrs: &[IpNetwork]) -> Vec<NewPod> {
        let mut unpublished = Vec::new();
        for (uid, addresses) in &self.admitted.pods {
            let Some(pod) = self.store.pods.get(uid.as_str()) else {
                continue;
            };
            let is_published = addresses.iter().any(|it| pod.addresses.contains(it));
            // A foreign address would make peers reject all pods in the datagram.
            let are_own = addresses
                .iter()
                .all(|it| services::within(local_cidrs, *it));
            if !pod.has_ended && !addresses.is_empty() && !is_published && are_own {
                unpublished.push(NewPod {
                    uid: uid.clone(),
                    addresses: addresses.clone(),
                });
            }
        }
        unpublished
    }

    /// Whether the API server has assigned the pod to this node, or it is a running static pod.
    pub fn is_local(&self, uid: &str) -> bool {
        self.local.contains(uid)
    }

    /// Whether a local pod looks like a static pod. A false positive only makes the pod start
    /// earlier, with fewer permissions.
    pub fn is_static(&self, uid: &str, name: &str) -> bool {
        has_static_uid(uid) || has_static_name(name, &self.node)
    }

    /// Sets a local pod's addresses, taking them away from any other pod. The caller must have
    /// checked with `is_local` that the pod is known.
    pub fn set_local_addresses(&mut self, new: NewPod) {
        if let Some(pod) = self.pod(&new.uid).cloned() {
            self.admit(&pod, new);
        }
    }

    /// Adds a static pod for which we only know the runtime's arguments.
    pub fn add_pod_without_mirror(&mut self, request: AdmissionRequest) {
        let pod = Pod {
            uid: request.pod.uid.as_str().into(),
            namespace: request.namespace.into(),
            name: request.name.into(),
            labels: Arc::new(unknown_labels()),
            addresses: Vec::new(),
            is_host_network: false,
            is_local: true,
            has_ended: false,
            created: 0,
            ports: Arc::default(),
        };
        self.admit(&pod, request.pod);
    }

    /// Gives a local pod the addresses of its new sandbox. Recompiles all local pods, because one
    /// of them may have lost these addresses.
    fn admit(&mut self, pod: &Pod, new: NewPod) {
        self.hand_over_locally(&new.addresses, &new.uid);
        self.admitted.add_pod(new);
        if self.is_static(&pod.uid, &pod.name) {
            self.admitted.set_static_pod(pod);
        }
        self.local.insert(pod.uid.clone());
        self.compile_local_pods();
    }

    /// Adds a pod outside Kubernetes.
    pub fn add_other_pod(&mut self, addresses: &[IpAddr]) {
        // A pod outside Kubernetes has an empty UID.
        self.hand_over_locally(addresses, "");
        self.admitted.add_others(addresses);
        self.compile_local_pods();
    }

    /// Updates the rules and returns the difference. `scope` is the scope for which the pod list is
    /// complete.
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

    pub fn select(&self, selector: &ServiceSelector) -> Vec<SelectedAddress> {
        self.compiler.select(selector)
    }

    pub fn needed_scope(&self) -> PodScope {
        if self.compiler.needs_remote_pods() {
            PodScope::Cluster
        } else {
            PodScope::Node
        }
    }

    /// Whether the policies need pods outside `scope`.
    pub fn is_provisional(&self, scope: PodScope) -> bool {
        scope == PodScope::Node && self.needed_scope() == PodScope::Cluster
    }

    /// The parts of policies that cannot be enforced.
    pub fn problems(&self) -> impl Iterator<Item = &PolicyProblem> {
        self.compiler.problems()
    }

    /// Copies of the namespaces, policies and nodes. `outdated` explains why they may differ from
    /// the API server's.
    pub fn objects(&self, outdated: Option<&str>) -> flows::Objects {
        fn copies<T: Clone>(objects: &BTreeMap<Arc<str>, Arc<T>>) -> Vec<T> {
            objects.values().map(|object| T::clone(object)).collect()
        }
        let nodes = &self.store.labeled_nodes;
        let without_nodes = nodes
            .is_none()
            .then_some("the API server has not listed the Nodes");
        flows::Objects {
            namespaces: copies(&self.store.namespaces),
            policies: copies(&self.store.policies),
            cluster_policies: copies(&self.store.cluster_policies),
            nodes: nodes.clone().unwrap_or_default(),
            pod_cidrs: self.cluster_cidrs.clone(),
            outdated: outdated.or(without_nodes).map(str::to_owned),
        }
    }

    /// The ClusterNetworkPolicies that have domain names.
    pub fn domain_policies(&self) -> Vec<String> {
        self.store
            .cluster_policies
            .values()
            .filter(|policy| policy.has_domain_names())
            .map(|policy| policy.name.clone())
            .collect()
    }

    /// The addresses of each local pod that has not ended.
    pub fn local_addresses(&self) -> impl Iterator<Item = &[IpAddr]> {
        // An unadmitted pod's status may show another pod's address, so put the admitted pods last.
        let mut pods: Vec<_> = self
            .local_pods()
            .filter(|(pod, _)| !pod.has_ended)
            .collect();
        pods.sort_by_key(|(pod, _)| self.admitted.pods.contains_key(&*pod.uid));
        pods.into_iter().map(|(_, addresses)| addresses)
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

    /// The running static pods that never had a mirror pod, as `namespace/name`.
    pub fn pods_without_labels(&self) -> Vec<String> {
        let pods = self.admitted.static_uids().filter_map(|uid| self.pod(uid));
        pods.filter(|pod| *pod.labels == unknown_labels())
            .map(|pod| format!("{}/{}", pod.namespace, pod.name))
            .collect()
    }

    /// This node's pods with their addresses, as reported by the plugin or else by the pod's
    /// status.
    fn local_pods(&self) -> impl Iterator<Item = (&Pod, &[IpAddr])> {
        let pods = self.local.iter().filter_map(|uid| self.pod(uid));
        pods.map(|pod| {
            let admitted = self.admitted.pods.get(&*pod.uid);
            (&**pod, admitted.unwrap_or(&pod.addresses).as_slice())
        })
    }

    /// Looks up a pod by UID. For a running local static pod, the stored description takes
    /// precedence.
    fn pod(&self, uid: &str) -> Option<&Arc<Pod>> {
        let running = self.admitted.static_pod(uid);
        running.or_else(|| self.store.pods.get(uid))
    }

    fn compile_local_pods(&mut self) {
        let local: Vec<_> = self.local.iter().cloned().collect();
        self.compile_pods(&local);
    }

    fn compile_pods<T: AsRef<str>>(&mut self, uids: &[T]) {
        for uid in uids {
            self.compile_pod(uid.as_ref());
        }
    }

    /// Passes a pod's current state to the compiler, or removes it there if it is gone.
    fn compile_pod(&mut self, uid: &str) {
        let Some(mut pod) = self.pod(uid).map(|pod| Pod::clone(pod)) else {
            self.local.remove(uid);
            self.admitted.pods.remove(uid);
            self.compiler.remove_pod(uid);
            return;
        };
        if pod.is_local {
            self.local.insert(pod.uid.clone());
            match self.admitted.pods.get(uid) {
                Some(addresses) => pod.addresses.clone_from(addresses),
                None => {
                    // The status may show addresses that a plugin has since given to another pod.
                    let taken: BTreeSet<_> = self.admitted.pods.values().flatten().collect();
                    pod.addresses.retain(|address| !taken.contains(address));
                }
            }
        } else {
            self.local.remove(uid);
            if let Some(addresses) = self.remote.addresses(uid) {
                pod.addresses = addresses.to_vec();
                // The compiler gives an address to the newest pod that has it.
                pod.created = u64::MAX;
            }
        }
        self.compiler.set_pod(pod);
    }
}
