//! CHECK for the container interface. Each difference is reported with the command that corrects
//! it.
//!
//! CHECK changes nothing. Some runtimes destroy a pod that fails it, so it tolerates legitimate
//! changes by other software: `tcpdump` enabling promiscuous mode, `tuning` setting a different
//! MTU, `sbr` moving routes to another table, or a VPN client taking over the default route.

use base::subnet_of;
use cni::{AddResult, Call, Code, Error, Interface, IpConfig, Result};
use netlink::{Handle, Link, Route, RouteFilter};

use crate::shared::error::kernel;
use crate::shared::{pod_netns, subnet};

/// What to expect of the interface, beyond what `prevResult` says.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    /// Link kind; `None` accepts any.
    pub kind: Option<&'a str>,
    /// Whether the interface must be up.
    pub up: bool,
}

impl<'a> Expected<'a> {
    /// Expects a link of this kind that is up.
    pub fn up(kind: &'a str) -> Self {
        Self {
            kind: Some(kind),
            up: true,
        }
    }
}

/// The result of ADD.
///
/// # Errors
/// Code 7 if the configuration has no `prevResult`.
pub fn previous(call: &Call) -> Result<&AddResult> {
    call.conf.prev_result.as_ref().ok_or_else(|| {
        Error::invalid_config("CHECK needs \"prevResult\", the result of ADD, in the configuration")
    })
}

/// Compares the interface, its addresses and its routes with `result`. Returns a handle in the
/// pod's namespace and the interface, for plugin-specific checks.
///
/// # Errors
/// Code 999 for the first difference.
pub fn compare(call: &Call, result: &AddResult, expected: Expected<'_>) -> Result<(Handle, Link)> {
    let netns = pod_netns::open(call)?;
    let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
    let name = &call.attachment.ifname;
    let eth = require_link(pod.link(name), &format!("container interface {name}"))?;
    if let Some(kind) = expected.kind
        && eth.kind.as_deref() != Some(kind)
    {
        return Err(check_failed(format!(
            "container interface {name} is not a {kind} any more"
        )));
    }
    let entry = result
        .interfaces
        .iter()
        .find(|entry| is_container_interface(call, entry));
    // An InfiniBand device has a longer address, which `Link` does not report.
    if let Some(mac) = entry.and_then(|entry| entry.mac.as_ref())
        && let Some(actual) = eth.mac
        && !mac.eq_ignore_ascii_case(&actual.to_string())
    {
        return Err(check_failed(format!(
            "{name} has MAC {actual} instead of {mac}"
        )));
    }
    if expected.up && !eth.up {
        return Err(check_failed(format!(
            "{name} is down: run `ip link set {name} up` in the pod"
        )));
    }
    check_addresses(call, &mut pod, &eth, result)?;
    check_routes(call, &mut pod, result)?;
    Ok((pod, eth))
}

fn check_addresses(call: &Call, pod: &mut Handle, eth: &Link, result: &AddResult) -> Result<()> {
    let actual = pod.addresses(Some(eth.index)).map_err(kernel)?;
    match attachment_ips(call, result)
        .find(|ip| !actual.iter().any(|address| address.network == ip.address))
    {
        Some(missing) => Err(check_failed(format!(
            "{0} does not have the address {1} any more: run `ip address add {1} dev {0}` in the pod",
            eth.name, missing.address
        ))),
        None => Ok(()),
    }
}

/// Checks the routes to the interface's subnets, and the routes listed in `result`.
fn check_routes(call: &Call, pod: &mut Handle, result: &AddResult) -> Result<()> {
    let mut expected: Vec<Route> = attachment_ips(call, result)
        .filter(|ip| !subnet::is_host(ip.address))
        .map(|ip| Route::to(subnet_of(ip.address)))
        .collect();
    expected.extend(result.routes.iter().map(|route| Route {
        // Like the reference plugins, accept any default route.
        gw: route.gw.filter(|_| route.dst.prefix() > 0),
        // Table 0 means the default table.
        table: route.table.filter(|table| *table != 0),
        ..Route::to(route.dst)
    }));
    require_routes(pod, &expected)
}

/// Checks that the pod has all `expected` routes, through any of its links: a result does not say
/// which interface a route belongs to. Gateway and table are compared only if the expected route
/// specifies them.
///
/// # Errors
/// Code 999 for the first missing route.
pub fn require_routes(pod: &mut Handle, expected: &[Route]) -> Result<()> {
    let actual = pod.routes(RouteFilter::default()).map_err(kernel)?;
    let is_present = |expected: &Route| {
        // The kernel treats the gateway 0.0.0.0 as none.
        let gateway = expected.gw.filter(|gateway| !gateway.is_unspecified());
        actual.iter().any(|route| {
            subnet_of(route.dst) == subnet_of(expected.dst)
                && (gateway.is_none() || route.gw == gateway)
                && (expected.table.is_none() || route.table == expected.table)
        })
    };
    match expected.iter().find(|route| !is_present(route)) {
        Some(missing) => Err(check_failed(format!(
            "the pod does not have the route to {} any more",
            subnet_of(missing.dst)
        ))),
        None => Ok(()),
    }
}

/// The addresses in `result` that are on the attachment's own interface, as opposed to interfaces
/// that other plugins in the chain created. Some plugins omit `sandbox`, in which case we match by
/// name alone.
pub fn attachment_ips<'a>(
    call: &'a Call,
    result: &'a AddResult,
) -> impl Iterator<Item = &'a IpConfig> {
    let has_sandboxes = result.interfaces.iter().any(is_in_sandbox);
    result.ips.iter().filter(move |ip| {
        let Some(entry) = ip.interface.and_then(|index| result.interfaces.get(index)) else {
            // An address that names no interface is assumed to be the attachment's.
            return true;
        };
        entry.name == call.attachment.ifname && (is_in_sandbox(entry) || !has_sandboxes)
    })
}

/// Whether an entry of a result's `interfaces` is the attachment's interface in the pod.
pub fn is_container_interface(call: &Call, entry: &Interface) -> bool {
    entry.name == call.attachment.ifname && is_in_sandbox(entry)
}

fn is_in_sandbox(entry: &Interface) -> bool {
    let sandbox = entry.sandbox.as_deref();
    sandbox.is_some_and(|sandbox| !sandbox.is_empty())
}

/// Unwraps a link that must exist; `what` describes it in the error message.
///
/// # Errors
/// Code 999 if it does not exist.
pub fn require_link(found: netlink::Result<Option<Link>>, what: &str) -> Result<Link> {
    found
        .map_err(kernel)?
        .ok_or_else(|| check_failed(format!("{what} does not exist any more: recreate the pod")))
}

/// An error with code 999, which CHECK returns if the state differs from the result of ADD.
pub fn check_failed(msg: impl Into<String>) -> Error {
    Error::new(Code::Internal, msg)
}
