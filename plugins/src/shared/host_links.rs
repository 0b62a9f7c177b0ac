//! A snapshot of the host's links, used to find out whether a pod still exists.
//!
//! Callers query it once per pod, so the links are indexed and no query scans them all.

use std::collections::{HashMap, HashSet};

use cni::identity::{self, AttachmentKey};
use cni::{Call, Result};
use netlink::{Handle, Link};

use crate::shared::error::kernel;

#[derive(Debug)]
pub struct HostLinks {
    by_name: HashMap<String, Link>,
    /// The attachments whose label is the alias of a veth.
    attachments: HashSet<AttachmentKey>,
}

impl HostLinks {
    pub fn read() -> Result<Self> {
        let links = Handle::new().and_then(|mut host| host.links());
        links.map(Self::new).map_err(kernel)
    }

    fn new(links: Vec<Link>) -> Self {
        // The `bandwidth` plugin's `ifb` carries the label too, but outlives the pod.
        let attachments = links
            .iter()
            .filter(|link| is_veth(link))
            .filter_map(|link| AttachmentKey::of(link.alias.as_deref()?))
            .collect();
        let by_name = links.into_iter().map(|link| (link.name.clone(), link));
        Self {
            by_name: by_name.collect(),
            attachments,
        }
    }

    pub fn get(&self, name: &str) -> Option<&Link> {
        self.by_name.get(name)
    }

    /// Whether we have a host link for the attachment with this label.
    pub fn has_attachment(&self, label: &str) -> bool {
        AttachmentKey::of(label).is_some_and(|key| self.attachments.contains(&key))
    }

    /// Whether all host links named in a recorded call's result exist. They are missing if the pod
    /// went away without a DEL, or if we are running in another network namespace that shares the
    /// records directory.
    pub fn has_all_of(&self, call: &Call) -> bool {
        names_in_result(call).all(|name| self.by_name.contains_key(name))
    }

    /// Whether any host link named in a recorded call's result exists and is a veth.
    pub fn has_veth_of(&self, call: &Call) -> bool {
        names_in_result(call).any(|name| self.get(name).is_some_and(is_veth))
    }
}

/// Whether the call's `prevResult` names a veth pair created by our `bridge` or `ptp`.
pub fn has_own_veth(call: &Call) -> bool {
    let own = identity::host_link_name(&call.attachment);
    names_in_result(call).any(|name| name == own)
}

fn names_in_result(call: &Call) -> impl Iterator<Item = &str> {
    call.conf
        .prev_result
        .iter()
        .flat_map(|result| &result.interfaces)
        .filter(|interface| interface.sandbox.as_deref().is_none_or(str::is_empty))
        .map(|interface| interface.name.as_str())
}

fn is_veth(link: &Link) -> bool {
    link.kind.as_deref() == Some("veth")
}

#[cfg(test)]
mod tests {
    use cni::Attachment;
    use cni::identity::{ALIAS_MAX, COMMENT_MAX};

    use super::*;

    /// The network name is long enough to be hashed in a comment, but not in an alias.
    fn label(container: usize, max: usize) -> String {
        let attachment = Attachment {
            container_id: format!("{container:064x}"),
            ifname: "eth0".into(),
        };
        identity::label(&"n".repeat(90), &attachment, max)
    }

    #[test]
    fn comment_finds_the_veth_of_its_attachment_but_no_ifb() {
        let link = |container: usize, kind: &str| Link {
            name: format!("link{container}"),
            kind: Some(kind.into()),
            alias: Some(label(container, ALIAS_MAX)),
            ..Link::default()
        };
        let links = HostLinks::new(vec![link(1, "veth"), link(2, "ifb")]);
        let found = [1, 2, 3].map(|container| links.has_attachment(&label(container, COMMENT_MAX)));
        assert_eq!(found, [true, false, false]);
        assert!(!links.has_attachment(&label(1, COMMENT_MAX).replace("eth0", "eth1")));
    }
}
