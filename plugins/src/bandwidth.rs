//! `bandwidth`: rate-limits traffic to and from a pod. This file lays out the steps of each
//! command.
//!
//! Packets to the pod go through a token bucket filter on the host end of its veth pair. Packets
//! from the pod arrive on that link's ingress, where the kernel cannot queue them, so they are
//! redirected to an `ifb` device with its own token bucket filter.

mod conf;
mod reference;
mod shape;

use cni::{AddResult, Call, Error, Plugin, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Link};

use self::conf::BandwidthConf;
use crate::shared::error::{Failures, kernel};
use crate::shared::interface;
use crate::shared::link_removal;
use crate::shared::links;
use crate::shared::pod_netns;
use crate::shared::stale;
use crate::shared::undo::{self, Undo};
use crate::shared::veth;

#[derive(Debug)]
pub struct Bandwidth;

impl Plugin for Bandwidth {
    fn about(&self) -> &'static str {
        "CNI bandwidth plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let mut result = call.require_prev_result()?.clone();
        let conf = BandwidthConf::of(call)?;
        if conf.is_empty() {
            return Ok(result);
        }
        let netns = pod_netns::open(call)?;
        let ifb = undo::on_failure(|undo| add(call, &conf, &netns, undo))?;
        if let Some(ifb) = ifb {
            let entry = interface::host_entry(&ifb.name, ifb.mac, None);
            result.interfaces.push(entry);
        }
        Ok(result)
    }

    /// Removes the `ifb`, whose name is derived from the attachment, and the limits on the host end
    /// if that link still exists.
    fn del(&self, call: &Call) -> Result<()> {
        let mut host = Handle::new().map_err(kernel)?;
        let ifb = find_ifb(&mut host, call)?;
        let mut failures = Failures::default();
        if let Some(link) = failures.record(find_host_end(call, &mut host)).flatten() {
            failures.record(host.delete_token_bucket(link.index).map_err(kernel));
            failures.record(shape::remove_redirect(&mut host, link.index, ifb.as_ref()));
        }
        if let Some(ifb) = ifb {
            failures.record(link_removal::delete(&mut host, ifb.index));
        }
        failures.into_result()
    }

    fn check(&self, call: &Call) -> Result<()> {
        let previous = call.require_prev_result()?;
        let conf = BandwidthConf::of(call)?;
        if conf.is_empty() {
            return Ok(());
        }
        let mut host = Handle::new().map_err(kernel)?;
        let link = host_end(call, &pod_netns::open(call)?, &mut host)?;
        let ifb_name = shape::ifb_name(call);
        let own = shape::check(&mut host, &conf, &link, &ifb_name);
        let had_own_ifb = previous.interfaces.iter().any(|it| it.name == ifb_name);
        if own.is_ok() || had_own_ifb {
            return own;
        }
        reference::check(&mut host, call, &link).or(own)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        // The alias of an `ifb` names its attachment. The filters of a host end disappear with the
        // veth pair.
        let is_stale = stale::mark_filter(call, identity::ALIAS_MAX);
        let mut host = Handle::new().map_err(kernel)?;
        let mut failures = Failures::default();
        let all = host.links().map_err(kernel)?;
        let stale = all.iter().filter(|link| {
            link.kind.as_deref() == Some("ifb") && link.alias.as_deref().is_some_and(&is_stale)
        });
        failures.record(links::delete_all(stale));
        failures.record(reference::gc(&mut host, &all, call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        BandwidthConf::of(call).map(drop)
    }
}

/// Applies the configured limits, replacing any earlier limit in the same direction. Returns the
/// `ifb` device if traffic from the pod is limited.
fn add<'a>(
    call: &'a Call,
    conf: &BandwidthConf,
    netns: &'a Netns,
    undo: &mut Undo<'a>,
) -> Result<Option<Link>> {
    let mut host = Handle::new().map_err(kernel)?;
    let link = host_end(call, netns, &mut host)?;
    if conf.egress.is_some() {
        let ifb = find_ifb(&mut host, call)?;
        shape::prepare_redirect(&mut host, call, &link, ifb.as_ref())?;
        undo.push("the limit for packets from the pod", move || {
            let mut host = Handle::new().map_err(kernel)?;
            let ifb = find_ifb(&mut host, call)?;
            shape::remove_redirect(&mut host, link.index, ifb.as_ref())?;
            shape::remove_ifb(&mut host, &shape::ifb_name(call))
        });
    }
    if conf.ingress.is_some() {
        undo.push("the limit for packets to the pod", move || {
            let mut host = Handle::new().map_err(kernel)?;
            host.delete_token_bucket(link.index).map_err(kernel)
        });
    }
    shape::apply(&mut host, call, conf, &link)
}

/// Finds the attachment's `ifb`, falling back to the name that the reference plugin would give it.
fn find_ifb(host: &mut Handle, call: &Call) -> Result<Option<Link>> {
    if let Some(own) = host.link(&shape::ifb_name(call)).map_err(kernel)? {
        return Ok(Some(own));
    }
    let name = reference::ifb_name(&call.conf.name, &call.attachment);
    host.link(&name).map_err(kernel)
}

fn host_end(call: &Call, netns: &Netns, host: &mut Handle) -> Result<Link> {
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let ifname = &call.attachment.ifname;
    veth::peer(&mut pod, ifname, host)?.ok_or_else(|| {
        Error::invalid_config(format!(
            "{ifname} is not a veth interface with its other end on the host: put bandwidth after bridge or ptp"
        ))
    })
}

/// The host end for DEL: the peer of the pod's interface if the pod is accessible, otherwise the
/// link that `bridge` or `ptp` created for the attachment.
fn find_host_end(call: &Call, host: &mut Handle) -> Result<Option<Link>> {
    if let Ok(Some(netns)) = pod_netns::open_if_exists(call) {
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        if let Some(link) = veth::peer(&mut pod, &call.attachment.ifname, host)? {
            return Ok(Some(link));
        }
    }
    veth::host_end(host, call)
}
