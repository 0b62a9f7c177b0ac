//! The address leases and host links of this node's pods, and which of them belong together.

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

/// ADD writes the lease of a pod before it creates the link. A younger lease without a link counts as used.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the inventory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel does not list the links.
    #[error(transparent)]
    Links(#[from] netlink::Error),
    /// The directory of leases cannot be read.
    #[error("{0}")]
    Leases(String),
}

#[derive(Debug)]
pub struct Inventory {
    pub leases: Vec<Lease>,
    /// The directory of the leases.
    directory: PathBuf,
    /// Links with the label of an attachment to our network, by name.
    labels: BTreeMap<String, String>,
    /// Whether another plugin added pods to the bridge. Which leases belong to them is unknown.
    has_foreign_pods: bool,
}

impl Inventory {
    pub fn read(handle: &mut Handle, config: &Config) -> Result<Self, Error> {
        let links = handle.links()?;
        let bridge = links.iter().find(|link| link.name == config.bridge);
        let bridge = bridge.map(|link| link.index);
        let is_labelled = |link: &Link| {
            (link.alias.as_deref()).is_some_and(|alias| identity::parse_label(alias).is_some())
        };
        let mut ports = links
            .iter()
            .filter(|link| bridge.is_some_and(|bridge| is_pod_port(link, bridge)));
        let has_foreign_pods = ports.any(|port| !is_labelled(port));
        let leases = leases(&config.network).map_err(|error| Error::Leases(error.to_string()))?;
        let labels = links.into_iter();
        let labels = labels.filter_map(|Link { name, alias, .. }| Some((name, alias?)));
        Ok(Self {
            leases,
            directory: directory(&config.network),
            labels: labels
                .filter(|(_, label)| identity::belongs_to(label, &config.network))
                .collect(),
            has_foreign_pods,
        })
    }

    /// The leases without a pod.
    pub fn unused(&self) -> Vec<&Lease> {
        let leases = self.leases.iter();
        leases.filter(|lease| !self.is_used(lease)).collect()
    }

    /// The host links of pods without a lease.
    pub fn unleased(&self) -> Vec<&str> {
        let owners = self.leases.iter().filter_map(|lease| lease.owner.as_ref());
        // Old versions of host-local did not write the interface name: such a lease can belong to any link of its container.
        if owners.clone().any(|owner| owner.0.ifname.is_empty()) {
            return Vec::new();
        }
        let leased: BTreeSet<_> = owners
            .map(|owner| identity::host_link_name(&owner.0))
            .collect();
        let hosts = self.labels.keys().filter(|name| name.starts_with("veth"));
        hosts
            .filter(|name| !leased.contains(*name))
            .map(String::as_str)
            .collect()
    }

    /// The attachments that exist or are being created.
    pub fn attachments(&self) -> BTreeSet<Attachment> {
        let used = self.leases.iter().filter(|lease| self.is_used(lease));
        let leased = used.filter_map(|lease| Some(lease.owner.as_ref()?.0.clone()));
        let linked = self.labels.iter().filter_map(|(name, label)| {
            let (_, attachment) = identity::parse_label(label)?;
            (identity::host_link_name(&attachment) == *name).then_some(attachment)
        });
        leased.chain(linked).collect()
    }

    /// Whether an attachment has a lease or a link. Otherwise it has ended, and the path of its namespace may be that of another one.
    pub fn has_attachment(&self, attachment: &Attachment) -> bool {
        let mut owners = self.leases.iter().filter_map(|lease| lease.owner.as_ref());
        owners.any(|owner| owner.0 == *attachment)
            || self.has_link(&identity::host_link_name(attachment))
    }

    /// Whether this is a link of our network.
    pub fn has_link(&self, name: &str) -> bool {
        self.labels.contains_key(name)
    }

    /// The links of attachments that no longer exist, such as an ifb device.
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

    fn is_used(&self, lease: &Lease) -> bool {
        self.has_foreign_pods
            || self.is_recent(lease.address)
            || lease.owner.as_ref().is_some_and(|owner| {
                if owner.0.ifname.is_empty() {
                    let mut labels = self.labels.values();
                    return labels.any(|label| {
                        label.split('/').nth(2) == Some(owner.0.container_id.as_str())
                    });
                }
                self.labels
                    .contains_key(&identity::host_link_name(&owner.0))
            })
    }

    fn is_recent(&self, address: IpAddr) -> bool {
        let file = self.directory.join(address.to_string());
        let modified = fs::metadata(file).and_then(|metadata| metadata.modified());
        modified.is_ok_and(|time| {
            let age = SystemTime::now().duration_since(time);
            age.is_ok_and(|age| age < CREATION_TIMEOUT)
        })
    }
}
