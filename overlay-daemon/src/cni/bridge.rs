//! Inspects and deletes the pod bridge. The plugin creates the bridge, and it survives a reset of
//! the node.

use cni::identity;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, Link, address, link};
use node_api::Problem;
use node_api::names::BRIDGE_ALIAS;
use node_host::is_pod_port;

/// The maximum number of pods to list in a message.
const LISTED_PODS: usize = 5;

/// Returns the subnets for which the bridge has a gateway address, provided that our plugin created
/// the bridge.
pub(super) fn subnets(name: &str) -> netlink::Result<Vec<IpNetwork>> {
    let mut handle = Handle::new()?;
    let Some(bridge) = handle
        .link(name)?
        .filter(|link| link.alias.as_deref() == Some(BRIDGE_ALIAS))
    else {
        return Ok(Vec::new());
    };
    let subnet_of_gateway = |address: IpNetwork| {
        let subnet = base::subnet_of(address);
        (node_api::gateway(subnet) == address.ip()).then_some(subnet)
    };
    let addresses = handle.addresses(Some(bridge.index))?;
    Ok(addresses
        .iter()
        .filter_map(|address| subnet_of_gateway(address.network))
        .collect())
}

pub(super) fn delete_gateway(name: &str, subnet: IpNetwork) -> netlink::Result<()> {
    let mut handle = Handle::new()?;
    let Some(bridge) = handle.link(name)? else {
        return Ok(());
    };
    let gateway = base::with_prefix(node_api::gateway(subnet), subnet.prefix());
    let request = address::delete(bridge.index, gateway);
    handle.execute_ignoring(vec![request], netlink::Error::is_not_found)
}

pub(super) fn has_pods(name: &str) -> netlink::Result<bool> {
    let mut handle = Handle::new()?;
    let Some(bridge) = handle.link(name)? else {
        return Ok(false);
    };
    Ok(!pod_names(&mut handle, &bridge)?.is_empty())
}

/// Deletes the bridge, and with it the old gateway address. Fails if it still has pods. The plugin
/// will create a new bridge.
pub(super) fn delete(
    name: &str,
    old: &[IpNetwork],
    new: &[IpNetwork],
    is_on_kubernetes: bool,
) -> Result<(), Problem> {
    let mut handle = Handle::new()?;
    let Some(bridge) = handle.link(name)? else {
        return Ok(());
    };
    let pods = pod_names(&mut handle, &bridge)?;
    if !pods.is_empty() {
        let (noun, remedy) = if is_on_kubernetes {
            (
                "pods",
                "delete these pods, including DaemonSet pods, which draining leaves; `heddle pods` shows their names. New pods wait until then",
            )
        } else {
            (
                "containers",
                "remove these containers; `heddle pods` shows their names. New containers wait until then",
            )
        };
        let cause = format!(
            "the node's subnets changed from {} to {}, but {} {noun} use addresses of the old ones: {}",
            old.iter().join(", "),
            new.iter().join(", "),
            pods.len(),
            pods.iter().take(LISTED_PODS).join(", ")
        );
        return Err(Problem::new("conflist", cause).with_remedy(remedy));
    }
    Ok(handle.execute_ignoring(
        vec![link::delete(bridge.index)],
        netlink::Error::is_not_found,
    )?)
}

fn pod_names(handle: &mut Handle, bridge: &Link) -> netlink::Result<Vec<String>> {
    let links = handle.links()?;
    let ports = links.iter().filter(|link| is_pod_port(link, bridge.index));
    Ok(ports.map(pod_name).collect())
}

/// Names a pod by the container id in its host-side veth's alias, or else by that link's name.
fn pod_name(host_end: &Link) -> String {
    match host_end.alias.as_deref().and_then(identity::parse_label) {
        Some((_, attachment)) => attachment.container_id,
        None => host_end.name.clone(),
    }
}
