//! Resolves the trace sources and destinations that only the daemon knows: container DNS names and
//! node names.

use std::net::IpAddr;

use cni::networks::DEFAULT;
use node_api::config::{Config, MembershipKind};
use node_api::status::Status;

use super::Error;
use super::lookup::{self, NODE};
use crate::directory::Directory;

/// Resolves the source and destination. An end that this node's kernel and runtimes don't know is
/// replaced by its address.
///
/// # Errors
/// If an end is unknown or ambiguous.
pub async fn resolve(
    config: &Config,
    status: Option<&Status>,
    [from, to]: [&str; 2],
) -> Result<[String; 2], Error> {
    let directory = Directory::read(config).await;
    let is_own_name = status.is_some_and(|status| status.node == from);
    // A container may have the same name as its node.
    let is_node = from == NODE || (is_own_name && directory.addresses(from)?.is_empty());
    let source = if is_node {
        NODE.to_owned()
    } else {
        resolve_end(config, status, &directory, from, to).await?
    };
    let destination = match preferred(&directory.addresses_for(from, to), from) {
        Some(address) if !is_node => address,
        _ => resolve_end(config, status, &directory, to, from).await?,
    };
    Ok([source, destination])
}

/// The destination's address in the opposite family from `traced`. Returns `None` if `to` is itself
/// an address, or has only one family.
pub async fn in_other_family(config: &Config, to: &str, traced: IpAddr) -> Option<IpAddr> {
    let directory = Directory::read(config).await;
    let addresses = directory
        .addresses_beside(to, traced)
        .or_else(|| Some(lookup::find(&config.network, to).ok()?.addresses))
        .or_else(|| directory.addresses(to).ok())?;
    addresses
        .into_iter()
        .find(|address| address.is_ipv4() != traced.is_ipv4())
}

/// Returns `text` unchanged if this node knows it. Otherwise returns the address of the container
/// or node with that name, preferring IPv6 if `other_end` is an IPv6 address and IPv4 if it isn't.
async fn resolve_end(
    config: &Config,
    status: Option<&Status>,
    directory: &Directory,
    text: &str,
    other_end: &str,
) -> Result<String, Error> {
    let cause = match lookup::find(&config.network, text) {
        Err(cause @ (lookup::Error::Unknown(_) | lookup::Error::NoLocalPod { .. })) => cause,
        // The trace repeats the lookup, and reports any other error.
        _ => return Ok(text.to_owned()),
    };
    let mut addresses = directory.addresses(text)?;
    if addresses.is_empty()
        && let Some(status) = status
    {
        addresses = addresses_of_node(status, text);
    }
    if let Some(address) = preferred(&addresses, other_end) {
        return Ok(address);
    }
    Err(match docker_driver::networks_of_container(text).await {
        Some(networks) => Error::ForeignContainer {
            name: text.to_owned(),
            remedy: foreign_remedy(directory, text, &networks, other_end),
        },
        None => Error::UnknownEnd {
            remedy: remedy(config.membership, &cause),
            cause,
        },
    })
}

/// The first IPv6 address if `other_end` is an IPv6 address, and otherwise the first IPv4 address.
/// Falls back to the first address of any family.
fn preferred(addresses: &[IpAddr], other_end: &str) -> Option<String> {
    let wants_ipv6 = matches!(other_end.parse(), Ok(IpAddr::V6(_)));
    let of_family = addresses.iter().find(|it| it.is_ipv6() == wants_ipv6);
    of_family.or(addresses.first()).map(IpAddr::to_string)
}

/// Advice on how to connect the Docker container `name` to `other_end`. `networks` lists the
/// container's current networks, none of which uses Heddle's driver.
fn foreign_remedy(
    directory: &Directory,
    name: &str,
    networks: &[String],
    other_end: &str,
) -> String {
    let create = |it: &str| format!("`docker network create -d heddle --ipam-driver heddle {it}`");
    if let Some(network) = networks.iter().find(|it| directory.has_network(it)) {
        return format!(
            "its network {network} has another driver on this host, so replace it with {}",
            create(network)
        );
    }
    let wanted = directory.networks_of(other_end);
    match wanted.first().filter(|_| !wanted.contains(&DEFAULT)) {
        Some(network) => format!(
            "run `docker network connect {network} {name}`, after {} if this host lacks that network",
            create(network)
        ),
        None => format!("run `docker network connect {DEFAULT} {name}`"),
    }
}

/// A node's underlay addresses.
fn addresses_of_node(status: &Status, name: &str) -> Vec<IpAddr> {
    if name == status.node || name == NODE {
        return status.endpoints.clone();
    }
    let peer = status.peers.get(name);
    peer.and_then(|peer| peer.endpoint).into_iter().collect()
}

/// Tells the user how to find the name or address of an unknown source or destination.
fn remedy(membership: MembershipKind, cause: &lookup::Error) -> String {
    match (membership, cause) {
        (MembershipKind::Kubernetes, lookup::Error::NoLocalPod { namespace, name }) => {
            format!(
                "use the address of a pod on another node, `kubectl -n {namespace} get pod {name} -o wide`"
            )
        }
        (MembershipKind::Kubernetes, _) => {
            "use the address of the pod, `kubectl get pods -o wide`".to_owned()
        }
        _ => {
            "use an IP address, or look up the name with `heddle pods` or `heddle names`".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kubernetes_gets_a_remedy_with_kubectl() {
        let cause = lookup::Error::NoLocalPod {
            namespace: "shop".into(),
            name: "web".into(),
        };
        assert!(
            remedy(MembershipKind::Kubernetes, &cause)
                .contains("kubectl -n shop get pod web -o wide")
        );
        assert!(!remedy(MembershipKind::Gossip, &cause).contains("kubectl"));
    }
}
