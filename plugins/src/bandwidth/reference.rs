//! Handles limits set by the reference plugin. Its `ifb` device has no alias, and is named after a
//! hash of the network and container id.

use cni::{Attachment, Call, Result};
use netlink::{Handle, Link};

use super::conf::BandwidthConf;
use super::shape::{self, IFB_DIGITS, IFB_PREFIX, remove_ifb};
use crate::shared::error::{Failures, kernel};
use crate::shared::{reference, stale};

/// Checks that the host end `link` has the limits that the reference plugin would set.
///
/// # Errors
/// Same as [`shape::check`].
pub fn check(host: &mut Handle, call: &Call, link: &Link) -> Result<()> {
    let conf = BandwidthConf::of_reference(call)?;
    shape::check(
        host,
        &conf,
        link,
        &ifb_name(&call.conf.name, &call.attachment),
    )
}

/// Removes the reference plugin's stale `ifb` devices. A device is stale if it belongs to no valid
/// attachment and no veth redirects packets to it. A device's name doesn't reveal its network, so
/// the second condition is needed to protect the pods of other networks.
pub fn gc(host: &mut Handle, links: &[Link], call: &Call) -> Result<()> {
    let valid_names: Vec<_> = stale::valid_attachments(call)
        .iter()
        .map(|attachment| ifb_name(&call.conf.name, attachment))
        .collect();
    let candidates: Vec<_> = links
        .iter()
        .filter(|link| is_from_reference(link) && !valid_names.contains(&link.name))
        .collect();
    if candidates.is_empty() {
        return Ok(());
    }
    let mut targets = Vec::new();
    for link in links {
        if link.kind.as_deref() == Some("veth") {
            let filters = host.ingress_filters(link.index).map_err(kernel)?;
            targets.extend(filters.iter().filter_map(|filter| filter.redirect));
        }
    }
    let mut failures = Failures::default();
    for link in candidates {
        if !targets.contains(&link.index) {
            failures.record(remove_ifb(host, &link.name));
        }
    }
    failures.into_result()
}

fn is_from_reference(link: &Link) -> bool {
    link.kind.as_deref() == Some("ifb")
        && link.alias.is_none()
        && reference::is_object_name(&link.name, IFB_PREFIX, IFB_DIGITS)
}

pub fn ifb_name(network: &str, attachment: &Attachment) -> String {
    reference::object_name(IFB_PREFIX, IFB_DIGITS, network, attachment)
}
