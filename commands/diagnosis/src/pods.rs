//! The pods of this node, with their addresses and interfaces.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use cni::AddResult;
use cni::identity::host_link_name;
use cni::runtime::RuntimeConf;
use netlink::Handle;
use node_api::config::{Config, MembershipKind};
use node_host::port_mapping::PortMapping;
use node_host::runtime;
use serde::Serialize;

use crate::inventory::{Error, Inventory};

/// The remedy for a pod or container whose network setup is damaged.
pub(crate) fn recreate_remedy(config: &Config) -> &'static str {
    if config.membership == MembershipKind::Kubernetes {
        "delete the pod, so that it is created again"
    } else {
        "recreate the container"
    }
}

/// A pod or container that is attached to the daemon's network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Pod {
    /// `NAMESPACE/NAME` for Kubernetes, `NAME` for podman, `NAMESPACE/JOB.GROUP` for Nomad, if the
    /// runtime's results can be read.
    pub name: Option<String>,
    /// The id of the container, or of the sandbox on Kubernetes.
    pub container: String,
    /// The pod's addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// The name of the pod's interface on the node; null if another network plugin added the pod.
    pub interface: Option<String>,
    /// The path of the pod's network namespace, if the container runtime records it.
    pub netns: Option<PathBuf>,
    /// The pod's published ports, if the container runtime records them.
    pub ports: Vec<PortMapping>,
}

/// Returns the pods of this node, sorted by container id.
pub fn pods(config: &Config) -> Result<Vec<Pod>, Error> {
    let inventory = Inventory::read(&mut Handle::new()?, config)?;
    // The arguments of each ADD, if the container runtime cached them.
    let mut cached: BTreeMap<_, _> = runtime::attachments(&config.network)
        .into_iter()
        .map(|conf| (conf.attachment.clone(), conf))
        .collect();
    let mut pods = Vec::new();
    for attachment in inventory.attachments() {
        let conf = cached.remove(&attachment);
        let host_end = host_link_name(&attachment);
        let mut addresses = inventory.addresses_of(&attachment);
        if let Some(conf) = &conf {
            addresses.retain(|address| runtime::is_configured(conf, *address));
        }
        pods.push(Pod {
            name: conf.as_ref().and_then(runtime::pod_name),
            addresses,
            interface: inventory.has_link(&host_end).then_some(host_end),
            ports: conf.as_ref().map(PortMapping::all_of).unwrap_or_default(),
            netns: conf.and_then(|conf| conf.netns),
            container: attachment.container_id,
        });
    }
    Ok(pods)
}

/// The endpoints of Docker's containers, one for each network, with all their leased addresses.
pub(crate) fn docker_leases(network: &str) -> Vec<Pod> {
    docker_endpoints(&runtime::local().results(network))
}

/// The driver publishes a new endpoint's DNS names before it stores the container's name. Until
/// then, the endpoint takes the name from the container's other endpoints.
fn docker_endpoints(results: &[(RuntimeConf, AddResult)]) -> Vec<Pod> {
    let names: BTreeMap<&str, String> = results
        .iter()
        .filter_map(|(conf, _)| Some((docker_sandbox(conf)?, runtime::pod_name(conf)?)))
        .collect();
    results
        .iter()
        .filter(|(conf, _)| conf.capability_args.contains_key(runtime::DOCKER_DETAILS))
        .map(|(conf, result)| Pod {
            name: runtime::pod_name(conf).or_else(|| names.get(docker_sandbox(conf)?).cloned()),
            addresses: result.ips.iter().map(|ip| ip.address.ip()).collect(),
            interface: Some(host_link_name(&conf.attachment)),
            ports: Vec::new(),
            netns: conf.netns.clone(),
            container: conf.attachment.container_id.clone(),
        })
        .collect()
}

/// The path of a Docker endpoint's network namespace, once it has joined a container.
fn docker_sandbox(conf: &RuntimeConf) -> Option<&str> {
    conf.capability_args.get(runtime::DOCKER_DETAILS)?["sandbox"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_docker_endpoint_has_the_name_of_its_container() {
        let endpoint = |name: Option<&str>, sandbox: Option<&str>| {
            let mut conf = RuntimeConf::default();
            conf.args
                .extend(name.map(|name| ("K8S_POD_NAME".into(), name.into())));
            conf.capability_args
                .insert(runtime::DOCKER_DETAILS.into(), json!({"sandbox": sandbox}));
            (conf, AddResult::default())
        };
        let endpoints = docker_endpoints(&[
            endpoint(None, Some("/a")),
            endpoint(Some("web"), Some("/a")),
            endpoint(None, Some("/b")),
            endpoint(Some("left"), None),
            endpoint(None, None),
        ]);
        let names: Vec<_> = endpoints.iter().map(|it| it.name.as_deref()).collect();
        assert_eq!(names, [Some("web"), Some("web"), None, Some("left"), None]);
    }
}
