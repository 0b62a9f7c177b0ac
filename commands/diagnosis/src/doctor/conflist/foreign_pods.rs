//! Finds Kubernetes pods that were started on another pod network. They keep their addresses after
//! that network's conflist is removed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use cni::runtime::{CACHE_DIR, cached_calls};
use cni::{AddResult, Call};
use itertools::Itertools;
use netlink::Handle;
use node_host::leases::leases;
use node_host::pod_network::PodNetwork;

use super::MULTUS;
use crate::doctor::context::Context;
use crate::doctor::problem::NodeProblem;

/// The name that runtimes give to a pod's first interface.
const FIRST_INTERFACE: &str = "eth0";

struct ForeignPod {
    namespace: String,
    name: String,
    network: String,
    address: IpAddr,
}

/// Returns one problem per namespace that has pods on another network.
pub fn problems(context: &mut Context) -> Vec<NodeProblem> {
    let config = context.config;
    // During a migration, the previous network's pods keep working.
    if !context.has_kubernetes() || !config.previous_devices.is_empty() {
        return Vec::new();
    }
    // The `leases` check reports this error.
    let Ok(leases) = leases(&config.network) else {
        return Vec::new();
    };
    let owners = leases.into_iter().filter_map(|lease| lease.owner);
    let own_containers = owners.map(|owner| owner.0.container_id).collect_vec();
    // A pod's annotation can ask Multus for another default network.
    let is_foreign = |call: &Call| {
        call.conf.name != config.network
            && !own_containers.contains(&call.attachment.container_id)
            && !MULTUS.contains(&call.conf.plugin_type.as_str())
    };
    let first_plugins = cached_calls(Path::new(CACHE_DIR))
        .into_iter()
        .filter(|call| call.attachment.ifname == FIRST_INTERFACE)
        .unique_by(|call| call.attachment.container_id.clone());
    let pods = first_plugins
        .filter(is_foreign)
        .filter_map(|call| running_pod(&call, &mut context.route));
    let mut namespaces: BTreeMap<String, Vec<ForeignPod>> = BTreeMap::new();
    for pod in pods.sorted_by(|a, b| a.name.cmp(&b.name)) {
        let namespace = namespaces.entry(pod.namespace.clone()).or_default();
        namespace.push(pod);
    }
    let is_unproven = own_containers.is_empty() && !PodNetwork::detect(config).is_heddle();
    namespaces
        .iter()
        .map(|(namespace, pods)| problem(context, namespace, pods, is_unproven))
        .collect()
}

/// Returns `None` if the call did not come from Kubernetes, or if its pod is gone.
fn running_pod(call: &Call, route: &mut Handle) -> Option<ForeignPod> {
    let result = call.conf.prev_result.as_ref()?;
    if !has_host_end(result, route) {
        return None;
    }
    // podman passes a name too, but no namespace.
    Some(ForeignPod {
        namespace: call.args.value("K8S_POD_NAMESPACE")?.to_owned(),
        name: call.args.value("K8S_POD_NAME")?.to_owned(),
        network: call.conf.name.clone(),
        address: result.ips.first()?.address.ip(),
    })
}

/// Whether the host's end of the pod's link still exists. The cache alone proves nothing: containerd
/// deletes a pod with the current conflist, which leaves the other network's entry behind. And the
/// daemon's container cannot see the pods' namespaces.
fn has_host_end(result: &AddResult, route: &mut Handle) -> bool {
    result
        .interfaces
        .iter()
        .filter(|interface| interface.sandbox.is_none())
        .filter_map(|interface| route.link(&interface.name).ok().flatten())
        .any(|link| link.peer_netns_id.is_some())
}

/// Describes a namespace's foreign pods. This is only a warning if all their addresses are in the
/// cluster CIDRs, because the pods may then work.
///
/// `is_unproven` means that there is no evidence that the runtime uses Heddle. It may read another
/// directory, as k3s does while it runs flannel, and recreated pods would then stay on that
/// network.
fn problem(
    context: &Context,
    namespace: &str,
    pods: &[ForeignPod],
    is_unproven: bool,
) -> NodeProblem {
    let subject = format!("namespace {namespace}");
    let described = pods
        .iter()
        .map(|pod| format!("{} ({} from {})", pod.name, pod.address, pod.network))
        .join(", ");
    let cause = format!("these pods are on another network than Heddle: {described}");
    let names = pods.iter().map(|pod| &pod.name).join(" ");
    let mut remedy = String::new();
    if is_unproven {
        remedy += "no pod on this node uses Heddle, so first check that a new one does (k3s needs --flannel-backend=none); only then, ";
    }
    remedy += &format!(
        "`kubectl -n {namespace} delete pod {names}` recreates them, if they have a controller"
    );
    let ranges = &context.config.cluster_cidrs;
    let is_in_cluster = |pod: &ForeignPod| ranges.iter().any(|range| range.contains(pod.address));
    if pods.iter().all(is_in_cluster) {
        NodeProblem::warning(subject, cause, remedy)
    } else {
        NodeProblem::error(subject, cause, remedy)
    }
}
