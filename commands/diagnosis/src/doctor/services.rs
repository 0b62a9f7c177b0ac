//! The rules without which pods of this node cannot reach a Service: Heddle's with `services`, otherwise kube-proxy's.

use ipnetwork::IpNetwork;
use netlink::nft::Family;
use node_api::config::MembershipKind;
use node_host::tables::SERVICES_TABLE;
use overlay_daemon::inspect::InstalledTable;

use super::context::Context;
use super::kube_proxy::{self, CHAIN, Found};
use super::problem::Problem;
use super::{daemon, heartbeats, pods};
use crate::packet_filter::bridge_netfilter;

const UNREACHABLE: &str = "so Services are unreachable from this node";

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    if context.config.membership != MembershipKind::Kubernetes {
        return None;
    }
    let found = kube_proxy::find(context);
    let mut problems = Vec::new();
    if context.implements_services() {
        problems.push(own_table(context));
        problems.extend(invalid_parts(context));
        problems.extend(bridged_replies(context));
        problems.extend(leftovers(&found));
    } else {
        problems.extend(missing_rules(context, &found));
    }
    problems.extend(heartbeats::problems(context));
    problems.extend(daemon::warnings(context, "Services", daemon::SERVICES).unwrap_or_default());
    Some(problems)
}

fn own_table(context: &Context) -> Problem {
    let subject = format!("table inet {}", SERVICES_TABLE.name);
    let status = context.status.as_ref().ok();
    match (
        InstalledTable::open(),
        status.and_then(|status| status.services.as_ref()),
    ) {
        (Ok(Some(_)), Some(state)) if state.in_force => {
            Problem::ok(subject, format!("in force for {} Services", state.services))
        }
        (Ok(Some(_)), _) => Problem::warning(
            subject,
            "it works, but does not follow the changes of Services",
            "heddle status shows why",
        ),
        (Ok(None), _) => Problem::error(
            subject,
            "its rules are missing, so Heddle translates no address of a Service",
            "heddle status: a running daemon writes them as soon as it knows the Services",
        ),
        (Err(error), _) => Problem::unknown(subject, error),
    }
}

/// They affect only their own Service.
fn invalid_parts(context: &Context) -> Option<Problem> {
    let count = context.status.as_ref().ok()?.services.as_ref()?.problems;
    (count > 0).then(|| {
        Problem::warning(
            "Services",
            format!("{count} of their parts cannot be served"),
            "heddle services names them",
        )
    })
}

/// A reply that an endpoint sends directly to a pod on its bridge is translated only with br_netfilter.
fn bridged_replies(context: &mut Context) -> Option<Problem> {
    let mut affected = pods::bypassing_gateway(context);
    affected
        .retain(|(_, address)| context.sysctl(bridge_netfilter(*address)).as_deref() != Some("1"));
    let (first, address) = affected.first()?.clone();
    affected.dedup_by(|a, b| a.0 == b.0);
    Some(Problem::error(
        format!("{} pods, such as {first}", affected.len()),
        "they started without \"services\" and bypass the gateway, so other pods of this node cannot reach them through a Service",
        format!(
            "delete them, so that they are created again, or: modprobe br_netfilter; sysctl -w {}=1",
            bridge_netfilter(address).replace('/', ".")
        ),
    ))
}

fn leftovers(found: &Found) -> impl Iterator<Item = Problem> {
    let known = found.objects.iter().map(|objects| {
        Problem::warning(
            "kube-proxy",
            format!(
                "leftovers of its mode {}: {}; Heddle's rules come first, but these keep the addresses of deleted Services working",
                objects.mode,
                objects.name
            ),
            format!(
                "stop it on this node, then run kube-proxy --cleanup, or: {}",
                objects.removal
            ),
        )
    });
    known.chain(found.unreadable.iter().map(|program| unreadable(program)))
}

/// Only IPv4 is required on a node with both families.
fn missing_rules(context: &Context, found: &Found) -> Option<Problem> {
    let cidrs = context
        .status
        .as_ref()
        .map_or(&[][..], |status| &status.pod_cidrs);
    let is_ipv6_only = !cidrs.is_empty() && cidrs.iter().all(IpNetwork::is_ipv6);
    let other = if is_ipv6_only {
        Family::Ipv4
    } else {
        Family::Ipv6
    };
    let mut objects = found
        .objects
        .iter()
        .filter(|objects| objects.family != other);
    if objects.clone().any(|objects| !objects.is_empty) {
        return None;
    }
    if let Some(program) = found.unreadable.first() {
        return Some(unreadable(program));
    }
    let cause = match objects.next() {
        Some(objects) => format!("it has no rules in {}, {UNREACHABLE}", objects.name),
        None => format!("its rules are missing and \"services\" is false, {UNREACHABLE}"),
    };
    let remedy = "kubectl -n kube-system logs -l k8s-app=kube-proxy --tail 20; restart its pod on this node, which writes the rules; \
                  without kube-proxy, set \"services\" to true (Helm: services.enabled=true)";
    Some(Problem::error("kube-proxy", cause, remedy))
}

fn unreadable(program: &str) -> Problem {
    Problem::warning(
        program,
        "the table \"nat\" exists and cannot be read by this command",
        format!("{program} -t nat -S {CHAIN} | head"),
    )
}
