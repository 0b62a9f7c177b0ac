//! Finds the pod that the user means, and its network namespace if it is on this node.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use cni::Attachment;
use cni::runtime::RuntimeConf;
use ipam::Lease;
use itertools::Itertools;
use netlink::Handle;
use netlink::netns::Netns;
use node_host::leases::leases;
use node_host::pod_name::PodName;
use node_host::runtime;

use crate::directory::MIN_ID_PREFIX;
use crate::inventory::owner;

/// The name that selects the node itself as a trace's source.
pub const NODE: &str = "node";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Netns(#[from] netlink::Error),
    #[error("{0} has no address")]
    NoAddress(String),
    #[error("{namespace}/{name} is not a pod on this node")]
    NoLocalPod { namespace: String, name: String },
    #[error("no container, pod or node has the name or ID {0:?}")]
    Unknown(String),
    #[error("{name} is the name of several pods on this node: use one of the addresses {pods}")]
    Ambiguous { name: String, pods: String },
}

/// A trace's source or destination: a local pod, or any other address.
#[derive(Debug)]
pub struct TraceEnd {
    /// The text that the user gave.
    pub name: String,
    /// The network namespace, if this is a local pod.
    pub netns: Option<Netns>,
    /// Never empty.
    pub addresses: Vec<IpAddr>,
}

impl TraceEnd {
    /// Creates the end for `address`, which need not belong to a local pod.
    pub fn at(address: IpAddr) -> Self {
        Self {
            name: address.to_string(),
            netns: netns_with_address(address),
            addresses: vec![address],
        }
    }

    /// Whether this is a pod of this node.
    pub fn is_local(&self) -> bool {
        self.netns.is_some()
    }

    /// This end's first address in the same family as `dst`.
    pub fn address_for(&self, dst: IpAddr) -> Option<IpAddr> {
        self.addresses
            .iter()
            .copied()
            .find(|own| own.is_ipv4() == dst.is_ipv4())
    }
}

/// Finds a pod by address, name, network namespace path, or container id prefix, in that order. Any
/// address is accepted, even if it doesn't belong to a local pod.
pub fn find(network: &str, text: &str) -> Result<TraceEnd, Error> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(TraceEnd {
            name: text.to_owned(),
            ..TraceEnd::at(address)
        });
    }
    // Try names before paths, because the working directory may contain a file named like a
    // container.
    if let Some(pod) = by_name(network, text)? {
        return Ok(pod);
    }
    if Path::new(text).exists() {
        return by_netns_path(text);
    }
    // `NAMESPACE/NAME` cannot be a container id, and gets a more precise error.
    if let Some((namespace, pod)) = text.split_once('/')
        && !namespace.is_empty()
        && !pod.contains('/')
    {
        return Err(Error::NoLocalPod {
            namespace: namespace.to_owned(),
            name: pod.to_owned(),
        });
    }
    by_id_prefix(network, text).ok_or_else(|| Error::Unknown(text.to_owned()))
}

/// The network namespace of a trace's source; `None` for the node.
pub fn source_netns(network: &str, from: &str) -> Result<Option<Netns>, Error> {
    match from {
        NODE => Ok(None),
        pod => Ok(find(network, pod)?.netns),
    }
}

/// Runs a function in a network namespace, or in the current one if that is `None`.
pub fn run_in<T: Send>(
    netns: Option<&Netns>,
    function: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match netns {
        Some(netns) => netns.run(function).map_err(io::Error::other)?,
        None => function(),
    }
}

fn by_netns_path(path: &str) -> Result<TraceEnd, Error> {
    let netns = Netns::open(Path::new(path))?;
    let addresses = addresses(&netns)?;
    if addresses.is_empty() {
        return Err(Error::NoAddress(path.to_owned()));
    }
    Ok(TraceEnd {
        name: path.to_owned(),
        netns: Some(netns),
        addresses,
    })
}

/// Finds a pod by the container id in its leases.
fn by_id_prefix(network: &str, prefix: &str) -> Option<TraceEnd> {
    if prefix.len() < MIN_ID_PREFIX {
        return None;
    }
    let cached = runtime::attachments(network);
    let is_configured = |lease: &&Lease| {
        let conf = cached
            .iter()
            .find(|conf| owner(lease) == Some(&conf.attachment));
        conf.is_none_or(|conf| runtime::is_configured(conf, lease.address))
    };
    let addresses: Vec<IpAddr> = readable_leases(network)
        .iter()
        .filter(|lease| owner(lease).is_some_and(|owner| owner.container_id.starts_with(prefix)))
        .filter(is_configured)
        .map(|lease| lease.address)
        .collect();
    let first = *addresses.first()?;
    Some(TraceEnd {
        name: prefix.to_owned(),
        netns: netns_with_address(first),
        addresses,
    })
}

/// Finds a pod by name in the runtime's cached ADD results. Entries for deleted sandboxes are
/// skipped.
fn by_name(network: &str, text: &str) -> Result<Option<TraceEnd>, Error> {
    let cached = runtime::attachments(network);
    let mut found: Vec<(PodName, TraceEnd)> = Vec::new();
    for attachment in &cached {
        let Some(name) = PodName::of(attachment) else {
            continue;
        };
        // A pod has several entries if it has several interfaces or has had several sandboxes.
        let is_new = found.iter().all(|(known, _)| *known != name);
        if !name.matches(text) || !is_new {
            continue;
        }
        if let Some(pod) = running(network, attachment, text) {
            found.push((name, pod));
        }
    }
    if found.len() > 1 {
        let pods = found
            .iter()
            .map(|(name, pod)| format!("{} ({name})", pod.addresses[0]));
        return Err(Error::Ambiguous {
            name: text.to_owned(),
            pods: pods.sorted().join(", "),
        });
    }
    Ok(found.pop().map(|(_, pod)| pod))
}

/// The pod for a cached attachment, if it is still running. If the namespace cannot be opened or
/// has no address, the cache entry is left over from a deleted sandbox.
fn running(network: &str, attachment: &RuntimeConf, name: &str) -> Option<TraceEnd> {
    let netns = match &attachment.netns {
        Some(path) => Netns::open(path).ok()?,
        // libcni before 1.2, which containerd 1.6 and 1.7 use, does not cache the path.
        None => netns_by_lease(network, &attachment.attachment)?,
    };
    let addresses = addresses(&netns).ok()?;
    if addresses.is_empty() {
        return None;
    }
    Some(TraceEnd {
        name: name.to_owned(),
        netns: Some(netns),
        addresses,
    })
}

/// The network namespace with the address that is leased to an attachment.
fn netns_by_lease(network: &str, attachment: &Attachment) -> Option<Netns> {
    let leases = readable_leases(network);
    leases
        .iter()
        .filter(|lease| owner(lease) == Some(attachment))
        .find_map(|lease| netns_with_address(lease.address))
}

/// The network's leases, or none if they cannot be read. An error would keep the caller from trying
/// the text as a DNS name or node name. The `leases` check in `heddle doctor` reports the error.
fn readable_leases(network: &str) -> Vec<Lease> {
    leases(network).unwrap_or_default()
}

/// Finds the network namespace that has this address, excluding the node's own.
fn netns_with_address(address: IpAddr) -> Option<Netns> {
    let mut all = netlink::netns::all().map(|(_path, netns)| netns);
    // A namespace that cannot be entered is skipped, since it could not be traced either.
    all.find(|netns| addresses(netns).is_ok_and(|own| own.contains(&address)))
}

/// The addresses at which other hosts reach the pod, IPv4 first.
fn addresses(netns: &Netns) -> netlink::Result<Vec<IpAddr>> {
    let all = Handle::in_netns(netns)?.addresses(None)?;
    let mut usable: Vec<IpAddr> = all
        .into_iter()
        .map(|address| address.network.ip())
        .filter(|ip| match ip {
            IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
            IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
        })
        .collect();
    usable.sort();
    Ok(usable)
}
