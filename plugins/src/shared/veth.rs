//! veth pairs, for `bridge` and `ptp`. The host end's name and alias are derived from the
//! attachment, so DEL and GC can find it without stored state.

use cni::identity::{self, AttachmentKey};
use cni::{Call, Code, Error, Result};
use netlink::netns::Netns;
use netlink::{Handle, Link, Mac, Request, link};

use crate::shared::error::{ignore_missing, kernel, new_link};
use crate::shared::host_links::has_own_veth;
use crate::shared::interface::check::check_failed;
use crate::shared::undo::Undo;
use crate::shared::{link_removal, links, pod_netns, stale};

/// Which implementation attached a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creator {
    Heddle,
    /// The host end has a random name and no alias, and the pod's rules are the reference's.
    Reference,
}

#[derive(Clone, Copy, Debug)]
pub struct VethSettings {
    /// MTU of both ends, in bytes.
    pub mtu: u32,
    /// MAC of the host end; `None` derives it from the attachment.
    pub host_mac: Option<Mac>,
    /// MAC of the container end; `None` derives it from the attachment.
    pub container_mac: Option<Mac>,
    /// Index of the bridge to which the host end is attached.
    pub master: Option<u32>,
}

#[derive(Debug)]
pub struct VethPair {
    pub host_name: String,
    pub host_mac: Mac,
    pub container_mac: Mac,
}

/// Creates the pair, still down, with the container end in `netns`. The kernel ignores an alias in
/// the message that creates a link, so `set_alias` builds a separate request from the host end's
/// name and alias.
///
/// # Errors
/// Code 4 if the attachment already exists; otherwise the kernel's error.
pub fn create<'a>(
    host: &mut Handle,
    call: &'a Call,
    settings: VethSettings,
    netns: &Netns,
    set_alias: impl FnOnce(&str, &str) -> Request,
    undo: &mut Undo<'a>,
) -> Result<VethPair> {
    let attachment = &call.attachment;
    let derived = |end| Mac::from(identity::mac(attachment, end));
    let pair = VethPair {
        host_name: identity::host_link_name(attachment),
        host_mac: settings.host_mac.unwrap_or_else(|| derived("host")),
        container_mac: settings
            .container_mac
            .unwrap_or_else(|| derived("container")),
    };
    let veth = link::Veth {
        name: &pair.host_name,
        peer_name: &attachment.ifname,
        peer_netns: netns,
        mtu: Some(settings.mtu),
        mac: pair.host_mac,
        peer_mac: pair.container_mac,
        master: settings.master,
        up: false,
    };
    let alias = links::alias(call);
    let batch = vec![veth.request(), set_alias(&pair.host_name, &alias)];
    match host.execute(batch) {
        Ok(()) => undo.push("the veth pair", || delete_by_host_end(call).map(drop)),
        // The existing link belongs to an attachment that may be in use, so there is nothing to
        // undo.
        Err(error) if error.is_already_exists() => {
            return Err(already_attached(call, &pair.host_name));
        }
        // The pair may have been created even though setting the alias failed.
        Err(error) => {
            undo.push("the veth pair", || delete_by_host_end(call).map(drop));
            return Err(new_link("veth", error));
        }
    }
    Ok(pair)
}

/// Sets the MTU on both ends of a pair, ignoring ends that have been deleted in the meantime. The
/// host end goes last, so that the next ADD completes an interrupted change.
pub fn set_mtu(host: &mut Handle, host_end: &Link, netns: &Netns, mtu: u32) -> Result<()> {
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    if let Some(index) = host_end.peer_index {
        ignore_missing(pod.execute(vec![link::set_mtu(index, mtu)]))?;
    }
    ignore_missing(host.execute(vec![link::set_mtu(host_end.index, mtu)]))
}

/// The attachment's host end, or `None` if it doesn't exist or has a different alias.
pub fn host_end(host: &mut Handle, call: &Call) -> Result<Option<Link>> {
    let name = identity::host_link_name(&call.attachment);
    let alias = links::alias(call);
    let link = host.link(&name).map_err(kernel)?;
    Ok(link.filter(|link| link.alias.as_ref() == Some(&alias)))
}

/// The host end of the veth pair whose container end is `ifname`, found by the interface index that
/// the kernel reports. `None` if `ifname` is not a veth interface, or if its other end is not in
/// the network namespace of `host`.
pub fn peer(pod: &mut Handle, ifname: &str, host: &mut Handle) -> Result<Option<Link>> {
    let is_veth = |link: &Link| link.kind.as_deref() == Some("veth");
    let container_end = pod.link(ifname).map_err(kernel)?.filter(is_veth);
    // If the peer has no namespace id, both ends are in the pod.
    let Some(container_end) = container_end.filter(|link| link.peer_netns_id.is_some()) else {
        return Ok(None);
    };
    let Some(index) = container_end.peer_index else {
        return Ok(None);
    };
    let host_end = host.link_by_index(index).map_err(kernel)?;
    // Indexes are unique only within a namespace, so the link must also point back to the container
    // end.
    Ok(host_end.filter(|link| is_veth(link) && link.peer_index == Some(container_end.index)))
}

/// Finds the attachment's host end for CHECK. Unlike [`host_end`], this also finds pairs that the
/// reference plugins created, and tolerates an alias set by another program.
///
/// # Errors
/// Code 999 if the link does not exist, or has another attachment's label.
pub fn require_host_end(host: &mut Handle, call: &Call) -> Result<(Link, Creator)> {
    let name = identity::host_link_name(&call.attachment);
    let mut found = host.link(&name).map_err(kernel)?;
    let mut creator = Creator::Heddle;
    if found.is_none() && !has_own_veth(call) {
        let mut pod = Handle::in_netns(&pod_netns::open(call)?).map_err(kernel)?;
        found = peer(&mut pod, &call.attachment.ifname, host)?;
        creator = Creator::Reference;
    }
    let link = found.ok_or_else(|| {
        check_failed(
            "the host end of the pod's veth pair does not exist any more: recreate the pod",
        )
    })?;
    let label = link.alias.as_deref().unwrap_or_default();
    if AttachmentKey::of(label).is_some() && label != links::alias(call) {
        return Err(check_failed(format!(
            "host interface {} belongs to another attachment: its alias is {label:?}",
            link.name
        )));
    }
    Ok((link, creator))
}

/// Checks that the host end accepts the pod's largest packets.
///
/// # Errors
/// Code 999 if it drops them.
pub fn check_mtu(host_end: &Link, container_end: &Link) -> Result<()> {
    if container_end.mtu <= host_end.mtu {
        return Ok(());
    }
    Err(check_failed(format!(
        "{} has MTU {}, but its host end {} drops packets above {}: give both the same MTU",
        container_end.name, container_end.mtu, host_end.name, host_end.mtu
    )))
}

/// Deletes the attachment's veth pair, and returns whether Heddle's host end was found. If not,
/// deletes the container interface, which the reference plugin may have created. A missing pair is
/// not an error.
pub fn delete(call: &Call) -> Result<bool> {
    let was_found = delete_by_host_end(call)?;
    if !was_found {
        delete_by_container_end(call)?;
    }
    Ok(was_found)
}

fn delete_by_container_end(call: &Call) -> Result<()> {
    let Some(netns) = pod_netns::open_if_exists(call)? else {
        return Ok(());
    };
    let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
    match pod.link(&call.attachment.ifname).map_err(kernel)? {
        Some(eth) => netns
            .run(|| link_removal::delete(&mut pod, eth.index))
            .map_err(kernel)?,
        None => Ok(()),
    }
}

/// Deletes the pair by its host end. Returns false if the host end does not exist.
fn delete_by_host_end(call: &Call) -> Result<bool> {
    let mut host = Handle::new().map_err(kernel)?;
    match host_end(&mut host, call)? {
        Some(link) => link_removal::delete(&mut host, link.index).map(|()| true),
        None => Ok(false),
    }
}

/// Deletes the veth pairs of the network's stale attachments.
pub fn gc(call: &Call) -> Result<()> {
    let is_stale = stale::mark_filter(call, identity::ALIAS_MAX);
    let all = Handle::new()
        .and_then(|mut host| host.links())
        .map_err(kernel)?;
    let stale = all
        .iter()
        .filter(|link| link.alias.as_deref().is_some_and(&is_stale));
    links::delete_all(stale)
}

fn already_attached(call: &Call, host_name: &str) -> Error {
    Error::new(
        Code::InvalidEnvironment,
        format!(
            "CNI_IFNAME {}: container {} already has an interface of that name, or its host end {host_name} was not deleted: run DEL first",
            call.attachment.ifname, call.attachment.container_id
        ),
    )
}
