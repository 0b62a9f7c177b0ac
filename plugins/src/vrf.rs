//! `vrf`: puts the pod's interface into a VRF, so that its packets use only the VRF's routing
//! table. This file lays out the steps of each command.

mod member;

use cni::{AddResult, Call, Code, Error, Plugin, Result};
use netlink::link::{self, NewLink};
use netlink::netns::Netns;
use netlink::{Handle, Link, RouteFilter};
use serde::Deserialize;

use self::member::Member;
use crate::shared::error::{ignore_missing, kernel, unsupported_kind};
use crate::shared::interface;
use crate::shared::interface::check::{check_failed, require_link};
use crate::shared::lock::Lock;
use crate::shared::pod_link;
use crate::shared::routing_table::first_free;
use crate::shared::undo::{self, Undo};
use crate::shared::{links, pod_netns};

#[derive(Debug)]
pub struct Vrf;

const KIND: &str = "vrf";

/// Marks VRFs that this plugin created. Only those are deleted when their last member leaves.
const ALIAS: &str = "heddle";

#[derive(Debug)]
struct Conf {
    name: String,
    /// The VRF's routing table. `None` keeps an existing VRF's table, or picks an unused one for a
    /// new VRF.
    table: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Keys {
    vrfname: String,
    table: u32,
}

impl Conf {
    fn of(call: &Call) -> Result<Self> {
        let keys: Keys = call.conf.parse()?;
        if keys.vrfname.is_empty() {
            return Err(Error::invalid_config(
                "missing key \"vrfname\": set it to the name of the VRF for the interface",
            ));
        }
        cni::check_interface_name(&keys.vrfname)
            .map_err(|reason| Error::invalid_value("vrfname", &keys.vrfname, reason))?;
        Ok(Self {
            name: keys.vrfname,
            table: Some(keys.table).filter(|table| *table != 0),
        })
    }
}

impl Plugin for Vrf {
    fn about(&self) -> &'static str {
        "CNI vrf plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let result = call.require_prev_result()?;
        let conf = Conf::of(call)?;
        let netns = pod_netns::open(call)?;
        undo::on_failure(|undo| add(call, &conf, &netns, undo))?;
        Ok(result.clone())
    }

    /// Takes the interface out of its VRF, if that is the configured VRF or one that this plugin
    /// created. Does nothing if the namespace is gone, since the VRF went with it.
    fn del(&self, call: &Call) -> Result<()> {
        let Some(netns) = pod_netns::open_if_exists(call)? else {
            return Ok(());
        };
        let _lock = Lock::container(&call.attachment)?;
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        let eth = pod.link(&call.attachment.ifname).map_err(kernel)?;
        let master = match eth.as_ref().and_then(|eth| eth.master) {
            Some(index) => pod.link_by_index(index).map_err(kernel)?,
            None => None,
        };
        // An invalid key counts as absent: ADD rejects it, and DEL must succeed.
        let name: String = call.conf.parse_key(&["vrfname"]).unwrap_or_default();
        let vrf = master
            .filter(is_vrf)
            .filter(|vrf| vrf.name == name || is_created_by_plugin(vrf));
        if let (Some(eth), Some(vrf)) = (&eth, vrf) {
            // The field `vrf` is the VRF's routing table. The interface leaves the VRF, and its
            // routes return to the main table.
            Member::read(&mut pod, eth, vrf.vrf)?.set_vrf(&mut pod, None)?;
            return remove_if_unused(&mut pod, &vrf.name);
        }
        // An interrupted call may have left an empty VRF.
        remove_if_unused(&mut pod, &name)
    }

    fn check(&self, call: &Call) -> Result<()> {
        call.require_prev_result()?;
        let Conf { name: vrf, table } = Conf::of(call)?;
        let mut pod = Handle::in_netns(&pod_netns::open(call)?).map_err(kernel)?;
        let name = &call.attachment.ifname;
        let eth = require_link(pod.link(name), &format!("container interface {name}"))?;
        let link = require_link(pod.link(&vrf), &format!("VRF {vrf}"))?;
        if !is_vrf(&link) {
            return Err(check_failed(format!(
                "{vrf} is not a VRF: recreate the pod"
            )));
        }
        if let Some(table) = table.filter(|table| link.vrf != Some(*table)) {
            return Err(check_failed(format!(
                "VRF {vrf} has table {} instead of {table}: recreate the pod",
                link.vrf.unwrap_or_default()
            )));
        }
        if !link.up {
            return Err(check_failed(format!(
                "VRF {vrf} is down: run `ip link set {vrf} up` in the pod"
            )));
        }
        if eth.master == Some(link.index) {
            return Ok(());
        }
        Err(check_failed(format!(
            "{name} is not in VRF {vrf}: run `ip link set {name} master {vrf}` in the pod"
        )))
    }

    /// Does nothing: the kernel deletes the VRF with the pod's namespace.
    fn gc(&self, _call: &Call) -> Result<()> {
        Ok(())
    }

    fn status(&self, call: &Call) -> Result<()> {
        Conf::of(call)?;
        pod_link::status(KIND)
    }
}

fn add<'a>(call: &'a Call, conf: &'a Conf, netns: &'a Netns, undo: &mut Undo<'a>) -> Result<()> {
    let _lock = Lock::container(&call.attachment)?;
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let eth = interface::require(&mut pod, call)?;
    if let Some(index) = eth.master {
        let master = pod.link_by_index(index).map_err(kernel)?;
        let master = master.map_or_else(|| "another device".to_owned(), |master| master.name);
        if master != conf.name {
            return Err(Error::invalid_config(format!(
                "{} is already in {master}, and an interface can be in only one VRF or bridge: remove one of the plugins",
                eth.name
            )));
        }
    }
    let vrf = find_or_create(&mut pod, conf, netns, undo)?;
    if eth.master == Some(vrf.index) {
        // A repeated ADD: the interface is already in the VRF.
        return Ok(());
    }
    // The interface is not in a VRF yet. Moving it deletes its addresses and routes, so read them
    // first. The undo step needs them too.
    let member = Member::read(&mut pod, &eth, None)?;
    let before = member.clone();
    undo.push("the interface's routes", move || {
        let mut pod = Handle::in_netns(netns).map_err(kernel)?;
        before.set_vrf(&mut pod, None)
    });
    member.set_vrf(&mut pod, Some(&vrf))
}

/// Returns the configured VRF, creating it if the pod has no link with that name.
fn find_or_create<'a>(
    pod: &mut Handle,
    conf: &'a Conf,
    netns: &'a Netns,
    undo: &mut Undo<'a>,
) -> Result<Link> {
    if let Some(link) = pod.link(&conf.name).map_err(kernel)? {
        require_matching(&link, conf)?;
        return Ok(link);
    }
    let table = match conf.table {
        Some(table) => table,
        None => free_table(pod)?,
    };
    let new = NewLink {
        name: &conf.name,
        ..NewLink::default()
    };
    let created = pod.execute(vec![
        new.vrf(table),
        link::set_alias_by_name(&conf.name, ALIAS),
    ]);
    if matches!(&created, Err(error) if error.is_unknown_link_kind()) {
        return Err(unsupported_kind(KIND, Code::Internal));
    }
    // The VRF may have been created even though setting its alias failed.
    undo.push("the VRF", move || {
        let mut pod = Handle::in_netns(netns).map_err(kernel)?;
        remove_if_unused(&mut pod, &conf.name)
    });
    created.map_err(kernel)?;
    let vrf = links::require(pod, &conf.name)?;
    pod.execute(vec![link::set_up(vrf.index)]).map_err(kernel)?;
    Ok(vrf)
}

/// Checks that an existing link is a VRF with the configured table.
fn require_matching(link: &Link, conf: &Conf) -> Result<()> {
    if !is_vrf(link) {
        return Err(Error::invalid_value(
            "vrfname",
            &conf.name,
            format!(
                "the pod has a {} of this name: choose another one",
                link.kind.as_deref().unwrap_or("physical device")
            ),
        ));
    }
    match conf.table {
        Some(table) if link.vrf != Some(table) => Err(Error::invalid_value(
            "table",
            table,
            format!(
                "VRF {} exists with table {}: use that number, or remove the key",
                conf.name,
                link.vrf.unwrap_or_default()
            ),
        )),
        _ => Ok(()),
    }
}

/// The first routing table that no VRF, rule or route of the pod uses.
fn free_table(pod: &mut Handle) -> Result<u32> {
    let links = pod.links().map_err(kernel)?;
    let rules = pod.rules().map_err(kernel)?;
    let routes = pod.routes(RouteFilter::default()).map_err(kernel)?;
    let is_used = |table: u32| {
        links.iter().any(|link| link.vrf == Some(table))
            || rules.iter().any(|rule| rule.table == table)
            || routes.iter().any(|route| route.table == Some(table))
    };
    first_free(1, is_used)
        .ok_or_else(|| Error::invalid_config("the pod has no unused routing table: set \"table\""))
}

/// Deletes a VRF that this plugin created if it has no members.
fn remove_if_unused(pod: &mut Handle, name: &str) -> Result<()> {
    if cni::check_interface_name(name).is_err() {
        return Ok(());
    }
    let Some(vrf) = pod.link(name).map_err(kernel)? else {
        return Ok(());
    };
    if !is_created_by_plugin(&vrf) {
        return Ok(());
    }
    let links = pod.links().map_err(kernel)?;
    let has_member = links.iter().any(|link| link.master == Some(vrf.index));
    if has_member {
        Ok(())
    } else {
        ignore_missing(pod.execute(vec![link::delete(vrf.index)]))
    }
}

fn is_created_by_plugin(link: &Link) -> bool {
    is_vrf(link) && link.alias.as_deref() == Some(ALIAS)
}

fn is_vrf(link: &Link) -> bool {
    link.kind.as_deref() == Some(KIND)
}
