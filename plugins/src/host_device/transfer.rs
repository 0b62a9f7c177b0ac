//! Moves a device into the pod and back.
//!
//! While the device is in the pod, its alias holds its name on the host (in the reference plugin's
//! format), followed by its previous alias, if any. An alternative name, the *mark*, identifies the
//! attachment. If the pod's network namespace is deleted, the kernel returns the device to the
//! host, possibly under another name such as `dev5`, but keeps the alias and the mark. DEL and GC
//! use them to restore the original name.

use cni::{Attachment, Call, Code, Error, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Link, link};

use super::conf::DeviceSelector;
use crate::shared::error::{Failures, ignore_missing, kernel};
use crate::shared::pod_link::{MARK_PREFIX, PodLinkBuilder};
use crate::shared::undo::Undo;
use crate::shared::{links, pod_netns, stale};

/// Finds the device on the host. Returns `None` for a device with a userspace driver.
///
/// # Errors
/// Code 7 if it does not exist.
pub fn find_device(host: &mut Handle, selector: &DeviceSelector) -> Result<Option<Link>> {
    let (link, description) = match selector {
        DeviceSelector::Userspace => return Ok(None),
        DeviceSelector::Name(name) => (host.link(name).map_err(kernel)?, name.clone()),
        DeviceSelector::Mac(mac) => {
            let links = host.links().map_err(kernel)?;
            let link = links.into_iter().find(|link| link.mac == Some(*mac));
            (link, mac.to_string())
        }
        DeviceSelector::Sysfs(device, description) => {
            let names = device.links().map_err(kernel)?;
            (first_link(host, &names)?, description.clone())
        }
    };
    link.map(Some).ok_or_else(|| {
        Error::invalid_config(format!(
                "the host has no network device {description:?}: choose another one, or delete the pod that uses it"
            ),
        )
    })
}

/// Returns the first of the named links that exists.
fn first_link(host: &mut Handle, names: &[String]) -> Result<Option<Link>> {
    for name in names {
        if let Some(link) = host.link(name).map_err(kernel)? {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// Moves the device into the pod and renames it to `CNI_IFNAME`.
///
/// # Errors
/// The kernel's error.
pub fn move_to_pod<'a>(
    builder: &mut PodLinkBuilder<'a>,
    device: Link,
    undo: &mut Undo<'a>,
) -> Result<()> {
    let call = builder.call;
    let name = &call.attachment.ifname;
    let mut alias = match &device.alias {
        Some(previous) => format!("{} {previous}", device.name),
        None => device.name.clone(),
    };
    // Truncate an overlong alias at the end, which preserves the name.
    while alias.len() > identity::ALIAS_MAX {
        alias.pop();
    }
    let mut host = Handle::new().map_err(kernel)?;
    let index = device.index;
    undo.push("the move of the device", move || undo_move(call, &device));
    let request = link::move_to_netns(index, &builder.netns, name, &alias);
    host.execute(vec![request]).map_err(kernel)?;
    let eth = links::require(&mut builder.pod, name)?;
    let mark = mark(&call.conf.name, &call.attachment);
    let request = link::add_alternative_name(eth.index, &mark);
    // The pod works without the mark, although DEL then needs the pod's network namespace. Two
    // errors are expected: Linux before 5.5 has no alternative names, and a device that missed its
    // DEL still carries the mark.
    if let Err(error) = builder.pod.execute(vec![request])
        && !error.is_unsupported()
        && !error.is_already_exists()
    {
        cni::warn(format!("heddle: {error}"));
    }
    Ok(())
}

/// Undoes [`move_to_pod`], which may have failed after any step. `before` is the device as it was
/// on the host.
fn undo_move(call: &Call, before: &Link) -> Result<()> {
    let Some(netns) = pod_netns::open_if_exists(call)? else {
        return Ok(());
    };
    let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
    // The kernel moves the device before renaming it, so it may have either name. Compare the MAC
    // and kind to avoid mistaking one of the pod's own links for it.
    for name in [&call.attachment.ifname, &before.name] {
        let link = pod.link(name).map_err(kernel)?;
        if let Some(link) = link.filter(|link| link.mac == before.mac && link.kind == before.kind) {
            move_to_host(&mut pod, &link, &before.name, before.alias.as_deref())?;
        }
    }
    let mut host = Handle::new().map_err(kernel)?;
    // Moving a device brings it down.
    match host.link(&before.name).map_err(kernel)? {
        Some(link) if before.up && !link.up => {
            host.execute(vec![link::set_up(link.index)]).map_err(kernel)
        }
        _ => Ok(()),
    }
}

/// Returns the attachment's device to the host, or restores its name if the kernel has already
/// returned it. A missing device is not an error.
pub fn return_to_host(call: &Call) -> Result<()> {
    let own_mark = mark(&call.conf.name, &call.attachment);
    // The network may have been renamed since ADD.
    let attachment = attachment_suffix(&call.attachment);
    if let Some(netns) = pod_netns::open_if_exists(call)? {
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        let link = pod.link(&call.attachment.ifname).map_err(kernel)?;
        // The reference plugin sets no mark.
        let is_own = |link: &Link| {
            let mut marks = marks(link).peekable();
            marks.peek().is_none() || marks.any(|mark| mark.ends_with(&attachment))
        };
        if let Some(link) = link.filter(is_own)
            && let Some((name, alias)) = link.alias.as_deref().and_then(parse_alias)
        {
            return move_to_host(&mut pod, &link, name, alias);
        }
    }
    let mut host = Handle::new().map_err(kernel)?;
    match host.link_by_alternative_name(&own_mark) {
        Ok(Some(link)) => restore_name(&mut host, &link),
        // If the network was renamed, the mark has a different prefix, so search all links for its
        // suffix.
        Ok(None) => {
            let links = host.links().map_err(kernel)?;
            let renamed = links
                .iter()
                .find(|link| marks(link).any(|mark| mark.ends_with(&attachment)));
            renamed.map_or(Ok(()), |link| restore_name(&mut host, link))
        }
        // Linux before 5.5 refuses the query. It has no alternative names, so no device has a mark.
        Err(error) if error.errno().is_some() => Ok(()),
        Err(error) => Err(kernel(error)),
    }
}

/// Restores the names of devices that the kernel returned to the host, if their attachment to this
/// network is stale.
pub fn gc(call: &Call) -> Result<()> {
    let network = &call.conf.name;
    let valid: Vec<_> = stale::valid_attachments(call)
        .iter()
        .map(|attachment| mark(network, attachment))
        .collect();
    let prefix = network_prefix(network);
    let mut host = Handle::new().map_err(kernel)?;
    let mut failures = Failures::default();
    for link in host.links().map_err(kernel)? {
        if marks(&link).any(|mark| mark.starts_with(&prefix) && !valid.contains(mark)) {
            failures.record(restore_name(&mut host, &link));
        }
    }
    failures.into_result()
}

/// Restores the name and alias of a device that is on the host again.
fn restore_name(host: &mut Handle, link: &Link) -> Result<()> {
    if let Some((name, alias)) = link.alias.as_deref().and_then(parse_alias) {
        // Older kernels rename only a link that is down.
        let mut requests = vec![link::set_down(link.index)];
        if link.name != name {
            requests.push(link::rename(link.index, name));
        }
        match host.execute(requests) {
            Err(error) if error.is_already_exists() => return Err(name_in_use(name)),
            result => ignore_missing(result)?,
        }
        let request = link::set_alias(link.index, alias.unwrap_or_default());
        ignore_missing(host.execute(vec![request]))?;
    }
    delete_marks(host, link)
}

/// Moves a device from the pod to the host, with this name and alias.
fn move_to_host(pod: &mut Handle, link: &Link, name: &str, alias: Option<&str>) -> Result<()> {
    // Check the name first, because the kernel reports a name conflict only after moving the
    // device.
    let mut host = Handle::new().map_err(kernel)?;
    if host.link(name).map_err(kernel)?.is_some() {
        return match pod.link_by_index(link.index).map_err(kernel)? {
            Some(current) if current.alias == link.alias => Err(name_in_use(name)),
            // A concurrent DEL of the same attachment has moved the device.
            _ => Ok(()),
        };
    }
    delete_marks(pod, link)?;
    let host_netns = Netns::current().map_err(kernel)?;
    let request = link::move_to_netns(link.index, &host_netns, name, alias.unwrap_or_default());
    ignore_missing(pod.execute(vec![request]))
}

fn name_in_use(name: &str) -> Error {
    Error::new(
        Code::Internal,
        format!(
            "cannot restore the device's name {name}, because the host has another link of that name: run `ip link set {name} name OTHER`"
        ),
    )
}

fn delete_marks(handle: &mut Handle, link: &Link) -> Result<()> {
    let requests = marks(link).map(|name| link::delete_alternative_name(link.index, name));
    handle
        .execute_ignoring(requests.collect(), netlink::Error::is_not_found)
        .map_err(kernel)
}

/// The alternative names of a link that identify attachments.
fn marks(link: &Link) -> impl Iterator<Item = &String> {
    link.alternative_names
        .iter()
        .filter(|name| name.starts_with(MARK_PREFIX))
}

/// The alternative name that identifies the attachment.
fn mark(network: &str, attachment: &Attachment) -> String {
    format!(
        "{}{}",
        network_prefix(network),
        attachment_suffix(attachment)
    )
}

/// The part of [`mark`] that does not depend on the network.
fn attachment_suffix(attachment: &Attachment) -> String {
    let input = format!("{}\n{}", attachment.container_id, attachment.ifname);
    identity::digest(&input, 16)
}

fn network_prefix(network: &str) -> String {
    format!("{MARK_PREFIX}{}-", identity::digest(network, 16))
}

/// Splits the alias of a device in a pod into the name and alias that it had on the host. Returns
/// `None` if the alias doesn't start with an interface name, and so wasn't set by this plugin.
fn parse_alias(alias: &str) -> Option<(&str, Option<&str>)> {
    let (name, previous) = match alias.split_once(' ') {
        Some((name, previous)) => (name, Some(previous)),
        None => (alias, None),
    };
    let is_interface_name = cni::check_interface_name(name).is_ok();
    is_interface_name.then_some((name, previous))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_contains_the_name_and_alias_on_the_host() {
        assert_eq!(parse_alias("ens5f0"), Some(("ens5f0", None)));
        assert_eq!(
            parse_alias("ens5f0 to the lab"),
            Some(("ens5f0", Some("to the lab")))
        );
    }

    #[test]
    fn alias_without_an_interface_name_is_ignored() {
        for alias in [
            "",
            "heddle/lab/pod/eth0",
            "a-name-that-is-too-long for an interface",
        ] {
            assert_eq!(parse_alias(alias), None, "{alias}");
        }
    }
}
