//! The address leases and host links of this node's pods, and which of them belong together.
//!
//! A lease names the attachment that owns it. A host link names its attachment in its alias, the
//! label `heddle/NETWORK/CONTAINER/INTERFACE`. `gc` and `doctor` compare the two to find what
//! deleted pods have left.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use cni::{Attachment, identity};
use ipam::Lease;
use netlink::{Handle, Link};
use node_api::config::Config;
use node_host::is_pod_port;
use node_host::leases::{directory, leases};

/// ADD writes a pod's lease before it creates the link, so a lease younger than this counts as used
/// even without a link.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Links(#[from] netlink::Error),
    #[error("{0}")]
    Leases(String),
}

/// The leases and links of one network at the time of [`Inventory::read`].
#[derive(Debug)]
pub struct Inventory {
    pub leases: Vec<Lease>,
    /// The lease directory.
    directory: PathBuf,
    /// The labels of the links attached to our network, keyed by link name.
    labels: BTreeMap<String, String>,
    /// Whether another plugin added pods to the bridge. We cannot tell which leases belong to those
    /// pods.
    has_foreign_pods: bool,
}

impl Inventory {
    pub fn read(handle: &mut Handle, config: &Config) -> Result<Self, Error> {
        let links = handle.links()?;
        let has_foreign_pods = has_unlabelled_pod_port(&links, &config.bridge);
        let leases = leases(&config.network).map_err(|error| Error::Leases(error.to_string()))?;
        let labels = links
            .into_iter()
            .filter_map(|Link { name, alias, .. }| Some((name, alias?)))
            .filter(|(_, label)| identity::belongs_to(label, &config.network))
            .collect();
        Ok(Self {
            leases,
            directory: directory(&config.network),
            labels,
            has_foreign_pods,
        })
    }

    /// The leases without a pod.
    pub fn unused(&self) -> Vec<&Lease> {
        let leases = self.leases.iter();
        leases.filter(|lease| !self.is_used(lease)).collect()
    }

    /// The host interface names of pods that have no lease.
    pub fn unleased(&self) -> Vec<&str> {
        // Old versions of host-local did not write the interface name: such a lease can belong to
        // any link of its container.
        if self
            .leases
            .iter()
            .filter_map(owner)
            .any(|owner| owner.ifname.is_empty())
        {
            return Vec::new();
        }
        let leased: BTreeSet<_> = self
            .leases
            .iter()
            .filter_map(owner)
            .map(identity::host_link_name)
            .collect();
        // Host ends are named `veth…`. Other links with a label, such as ifb devices, have no lease
        // of their own.
        self.labels
            .keys()
            .filter(|name| name.starts_with("veth") && !leased.contains(*name))
            .map(String::as_str)
            .collect()
    }

    /// The addresses that are leased to an attachment, IPv4 first.
    pub fn addresses_of(&self, attachment: &Attachment) -> Vec<IpAddr> {
        let mut addresses: Vec<IpAddr> = self
            .leases
            .iter()
            .filter(|lease| owner(lease) == Some(attachment))
            .map(|lease| lease.address)
            .collect();
        addresses.sort();
        addresses
    }

    /// The attachments that exist or are being created, meaning that they have a used lease or a
    /// host end.
    pub fn attachments(&self) -> BTreeSet<Attachment> {
        let used = self.leases.iter().filter(|lease| self.is_used(lease));
        let with_lease = used.filter_map(owner).cloned();
        let with_host_end = self.labels.iter().filter_map(|(name, label)| {
            let (_network, attachment) = identity::parse_label(label)?;
            // Other links, such as an ifb device, have a label too.
            let is_host_end = identity::host_link_name(&attachment) == *name;
            is_host_end.then_some(attachment)
        });
        with_lease.chain(with_host_end).collect()
    }

    /// Whether an attachment has a lease or a link. If it has neither, it is gone, and its
    /// namespace path may since have been reused by another attachment.
    pub fn has_attachment(&self, attachment: &Attachment) -> bool {
        let has_lease = self
            .leases
            .iter()
            .any(|lease| owner(lease) == Some(attachment));
        has_lease || self.has_link(&identity::host_link_name(attachment))
    }

    pub fn has_link(&self, name: &str) -> bool {
        self.labels.contains_key(name)
    }

    /// The links, such as ifb devices, whose attachment no longer exists. Each entry is the link's
    /// name and its former attachment.
    pub fn stale_links(&self) -> Vec<(&str, Attachment)> {
        let existing = self.attachments();
        let links = self.labels.iter().filter_map(|(name, label)| {
            let (_, attachment) = identity::parse_label(label)?;
            Some((name.as_str(), attachment))
        });
        links
            .filter(|(_, attachment)| !existing.contains(attachment))
            .collect()
    }

    /// Whether a lease belongs to a pod, or might.
    fn is_used(&self, lease: &Lease) -> bool {
        self.has_foreign_pods
            || self.is_recent(lease.address)
            || owner(lease).is_some_and(|owner| self.has_link_of(owner))
    }

    /// Whether the owner of a lease has a link. If the lease names no interface, any link of the
    /// container counts.
    fn has_link_of(&self, owner: &Attachment) -> bool {
        if !owner.ifname.is_empty() {
            return self.has_link(&identity::host_link_name(owner));
        }
        self.labels.values().any(|label| {
            // A label is `heddle/NETWORK/CONTAINER/INTERFACE`.
            let container = label.split('/').nth(2);
            container == Some(owner.container_id.as_str())
        })
    }

    /// Whether the address's lease was written within the last [`CREATION_TIMEOUT`].
    fn is_recent(&self, address: IpAddr) -> bool {
        let file = self.directory.join(address.to_string());
        // The file was readable during `read`, so an error means that the lease has since been
        // released.
        let Ok(written) = fs::metadata(file).and_then(|metadata| metadata.modified()) else {
            return false;
        };
        // An error means that the clock was set back. Such a lease must not count as recent until
        // the clock catches up.
        let age = SystemTime::now().duration_since(written);
        age.is_ok_and(|age| age < CREATION_TIMEOUT)
    }
}

/// The attachment that owns a lease; `None` if the lease's file is empty.
pub fn owner(lease: &Lease) -> Option<&Attachment> {
    lease.owner.as_ref().map(|owner| &owner.0)
}

/// Whether any pod port on the bridge lacks our label, which means that another plugin added the
/// pod.
fn has_unlabelled_pod_port(links: &[Link], bridge_name: &str) -> bool {
    let Some(bridge) = links.iter().find(|link| link.name == bridge_name) else {
        return false;
    };
    links
        .iter()
        .filter(|link| is_pod_port(link, bridge.index))
        .any(|port| {
            port.alias
                .as_deref()
                .and_then(identity::parse_label)
                .is_none()
        })
}
