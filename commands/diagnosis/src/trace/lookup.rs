//! Finds the pod that the user means, and its network namespace if it is on this node.

use std::net::IpAddr;
use std::path::Path;

use cni::Attachment;
use cni::runtime::RuntimeConf;
use itertools::Itertools;
use netlink::Handle;
use netlink::netns::Netns;
use node_host::leases::leases;
use node_host::pod_name::PodName;
use node_host::runtime;

use crate::directory::MIN_ID_PREFIX;

/// The name of the node itself as the source of a trace.
pub const NODE: &str = "node";

/// Why a pod cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Netns(#[from] netlink::Error),
    #[error("{0} has no address")]
    NoAddress(String),
    #[error("{namespace}/{name} is no pod of this node")]
    NoLocalPod { namespace: String, name: String },
    #[error("{0:?} is no address, and no name or id of a known container, pod or node")]
    Unknown(String),
    #[error("{name} is the name of several pods on this node: use one of the addresses {pods}")]
    Ambiguous { name: String, pods: String },
}

/// The source or destination of a trace.
#[derive(Debug)]
pub struct Pod {
    /// The text that the user gave.
    pub name: String,
    /// Its network namespace, if it is on this node.
    pub netns: Option<Netns>,
    /// At least one address.
    pub addresses: Vec<IpAddr>,
}

/// Finds a pod by an address, the path of its network namespace, a prefix of its container id, or its name. Any address
/// is accepted, also one that belongs to no pod of this node.
pub fn pod(network: &str, text: &str) -> Result<Pod, Error> {
    let name = text.to_owned();
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(Pod {
            netns: by_address(address),
            addresses: vec![address],
            name,
        });
    }
    // Before paths, because the working directory may contain a file with the name of a container.
    if let Some(pod) = by_name(network, text)? {
        return Ok(pod);
    }
    if Path::new(text).exists() {
        let netns = Netns::open(Path::new(text))?;
        let addresses = addresses(&netns)?;
        return match addresses.is_empty() {
            true => Err(Error::NoAddress(name)),
            false => Ok(Pod {
                netns: Some(netns),
                addresses,
                name,
            }),
        };
    }
    if let Some((namespace, pod)) = text.split_once('/')
        && !namespace.is_empty()
        && !pod.contains('/')
    {
        return Err(Error::NoLocalPod {
            namespace: namespace.to_owned(),
            name: pod.to_owned(),
        });
    }
    let leases = leases(network).unwrap_or_default().into_iter();
    let addresses: Vec<IpAddr> = leases
        .filter(|lease| {
            let id = lease.owner.as_ref().map(|owner| &owner.0.container_id);
            text.len() >= MIN_ID_PREFIX && id.is_some_and(|id| id.starts_with(text))
        })
        .map(|lease| lease.address)
        .collect();
    match addresses.first() {
        Some(first) => Ok(Pod {
            netns: by_address(*first),
            addresses,
            name,
        }),
        None => Err(Error::Unknown(name)),
    }
}

/// Finds a pod in the cached ADD results of the runtime. Entries of deleted sandboxes are skipped.
fn by_name(network: &str, text: &str) -> Result<Option<Pod>, Error> {
    let cached = runtime::local().attachments(network);
    let mut found: Vec<(PodName, Pod)> = Vec::new();
    for attachment in &cached {
        if let Some(name) = PodName::of(attachment)
            && name.matches(text)
            && found.iter().all(|(known, _)| *known != name)
            && let Some(pod) = running(network, attachment, text)
        {
            found.push((name, pod));
        }
    }
    if found.len() > 1 {
        let pods = found.iter();
        let pods = pods.map(|(name, pod)| format!("{} ({name})", pod.addresses[0]));
        return Err(Error::Ambiguous {
            name: text.to_owned(),
            pods: pods.sorted().join(", "),
        });
    }
    Ok(found.pop().map(|(_, pod)| pod))
}

fn running(network: &str, attachment: &RuntimeConf, name: &str) -> Option<Pod> {
    let netns = match &attachment.netns {
        Some(path) => Netns::open(path).ok(),
        // libcni before 1.2, which containerd 1.6 and 1.7 use, does not cache the path.
        None => by_lease(network, &attachment.attachment),
    }?;
    let addresses = addresses(&netns).ok().filter(|all| !all.is_empty())?;
    Some(Pod {
        name: name.to_owned(),
        netns: Some(netns),
        addresses,
    })
}

/// The network namespace with the address that is leased to an attachment.
fn by_lease(network: &str, attachment: &Attachment) -> Option<Netns> {
    let leases = leases(network).unwrap_or_default();
    let mut own = leases.iter().filter(|lease| {
        let owner = lease.owner.as_ref();
        owner.is_some_and(|owner| owner.0 == *attachment)
    });
    by_address(own.next()?.address)
}

fn by_address(address: IpAddr) -> Option<Netns> {
    let mut all = netlink::netns::all().map(|(_, netns)| netns);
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
