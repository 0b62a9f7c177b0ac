//! `sbr`: source-based routing, so that replies leave through the interface on which the request
//! arrived. This file lays out the steps of each command.
//!
//! Each address gets its own routing table, filled with its interface's routes from the main table,
//! and a rule that selects that table. The rules and routes that we add carry the protocol number
//! [`plan::PROTOCOL`]. Routes moved from the main table keep their original protocol number, so
//! that DEL can recognize them and move them back.
//!
//! A *source hint* is a route to one of the pod's subnets that stays in the main table, with the
//! pod's address as its preferred source.

mod conf;
mod plan;
mod removal;

use cni::{AddResult, Call, Error, IpConfig, Plugin, Result};
use netlink::netns::Netns;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Request, Route, RouteFilter, SourceRule};

use self::conf::SbrConf;
use self::plan::{Plan, PodState};
use self::removal::{remove, remove_reference_rules};
use crate::shared::error::{ignore_existing, ignore_missing, kernel};
use crate::shared::interface;
use crate::shared::interface::check::{attachment_ips, check_failed, require_link};
use crate::shared::lock::Lock;
use crate::shared::pod_netns;
use crate::shared::undo::{self, Undo};

#[derive(Debug)]
pub struct Sbr;

impl Plugin for Sbr {
    fn about(&self) -> &'static str {
        "CNI sbr plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let result = call.require_prev_result()?;
        let conf = SbrConf::of(call)?;
        if result.ips.is_empty() {
            return Err(Error::invalid_config(
                "\"prevResult\" has no addresses, which sbr requires: put it after a plugin with \"ipam\"",
            ));
        }
        let netns = pod_netns::open(call)?;
        undo::on_failure(|undo| add(call, &conf, result, &netns, undo))?;
        Ok(result.clone())
    }

    /// Does nothing if the namespace is gone, since all rules and routes went with it.
    fn del(&self, call: &Call) -> Result<()> {
        let Some(netns) = pod_netns::open_if_exists(call)? else {
            return Ok(());
        };
        let _lock = Lock::container(&call.attachment)?;
        // After a complete ADD, the rules lead to every table, so we needn't pass extra ones.
        let had_rules = remove(call, &netns, &[])?;
        if had_rules {
            return Ok(());
        }
        remove_reference_rules(call, &netns)
    }

    fn check(&self, call: &Call) -> Result<()> {
        let result = call.require_prev_result()?;
        let conf = SbrConf::of(call)?;
        let mut pod = Handle::in_netns(&pod_netns::open(call)?).map_err(kernel)?;
        let name = &call.attachment.ifname;
        let eth = require_link(pod.link(name), &format!("container interface {name}"))?;
        let rules = pod.rules().map_err(kernel)?;
        let routes = pod.routes(RouteFilter::default()).map_err(kernel)?;
        for ip in attachment_ips(call, result).filter(|ip| conf.has_rule_for(ip)) {
            check_address(&conf, ip, &eth, &rules, &routes)?;
        }
        Ok(())
    }

    /// Does nothing: the kernel deletes rules and routes with the pod's namespace.
    fn gc(&self, _call: &Call) -> Result<()> {
        Ok(())
    }

    fn status(&self, call: &Call) -> Result<()> {
        SbrConf::of(call).map(drop)
    }
}

fn add<'a>(
    call: &'a Call,
    conf: &SbrConf,
    result: &AddResult,
    netns: &'a Netns,
    undo: &mut Undo<'a>,
) -> Result<()> {
    let _lock = Lock::container(&call.attachment)?;
    // A repeated ADD replaces the rules and routes of the first one.
    remove(call, netns, &[])?;
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let eth = interface::require(&mut pod, call)?;
    let rules = pod.rules().map_err(kernel)?;
    let routes = pod.routes(RouteFilter::default()).map_err(kernel)?;
    let state = PodState {
        dev: eth.index,
        rules: &rules,
        routes: &routes,
    };
    let ips: Vec<&IpConfig> = attachment_ips(call, result).collect();
    let Plan {
        routes,
        rules,
        mut moved,
    } = plan::plan(conf, &ips, &state);
    let tables: Vec<u32> = routes.iter().filter_map(|route| route.table).collect();
    undo.push("the source-based routes", move || {
        remove(call, netns, &tables).map(drop)
    });
    let (source_hints, routes): (Vec<_>, Vec<_>) = routes
        .into_iter()
        .partition(|route| route.table == Some(MAIN_TABLE));
    // The kernel requires a route to each gateway: delete routes with a gateway first.
    moved.sort_by_key(|route| route.gw.is_none());
    execute(&mut pod, routes.iter().map(Route::add_path))?;
    execute(&mut pod, rules.iter().map(SourceRule::create))?;
    for route in &moved {
        ignore_missing(pod.execute(vec![route.delete()]))?;
    }
    // The source hints come last, because they replace routes of the main table that were just
    // deleted.
    source_hints
        .iter()
        .try_for_each(|hint| add_optional_route(&mut pod, hint))
}

/// Executes the requests one by one, stopping at the first error. In a batch, the kernel would
/// carry on with the rest.
fn execute(pod: &mut Handle, requests: impl Iterator<Item = Request>) -> Result<()> {
    for request in requests {
        pod.execute(vec![request]).map_err(kernel)?;
    }
    Ok(())
}

/// Adds a non-essential route: a source hint, or a route that DEL moves back to the main table. If
/// the kernel rejects it, for example because its source address is still tentative, we only warn.
fn add_optional_route(pod: &mut Handle, route: &Route) -> Result<()> {
    match pod.execute(vec![route.add_path()]) {
        Err(error) if error.is_refusal() && !error.is_already_exists() => {
            cni::warn(format_args!("heddle: {error}"));
            Ok(())
        }
        outcome => ignore_existing(outcome),
    }
}

/// Checks the rule and the default route for one address.
fn check_address(
    conf: &SbrConf,
    ip: &IpConfig,
    eth: &Link,
    rules: &[SourceRule],
    routes: &[Route],
) -> Result<()> {
    let source = ip.address.ip();
    let tables: Vec<u32> = rules
        .iter()
        .filter(|rule| rule.source == source.into())
        .map(|rule| rule.table)
        .filter(|table| conf.table.is_none_or(|it| it == 0 || it == *table))
        .collect();
    // Take the last match: other programs' rules are usually newer and so are listed first.
    let Some(table) = tables.last() else {
        return Err(check_failed(format!(
            "packets from {source} are not routed by source: `ip rule show from {source}` in the pod is empty"
        )));
    };
    // sbr adds no route to a configured table.
    if conf.table.is_some() {
        return Ok(());
    }
    let Some(gateway) = conf.gateway_for(ip) else {
        return Ok(());
    };
    // Any default route will do. The reference plugin keeps an existing one instead of adding a
    // route via the gateway, and the workload may replace it.
    let has_default_route = routes.iter().any(|route| {
        route.dst.prefix() == 0
            && route.dst.contains(source)
            && route.table.is_some_and(|table| tables.contains(&table))
    });
    if has_default_route {
        return Ok(());
    }
    Err(check_failed(format!(
        "packets from {source} have no default route: run `ip route add default via {gateway} dev {} table {table}` in the pod",
        eth.name
    )))
}
