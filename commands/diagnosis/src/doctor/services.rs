//! Checks the rules that this node's pods need to reach a Service: Heddle's if `services` is on,
//! and otherwise kube-proxy's.

use ipnetwork::IpNetwork;
use netlink::nft::Family;
use node_api::config::MembershipKind;
use node_host::forwarding::bridge_netfilter;
use node_host::tables::SERVICES_TABLE;
use overlay_daemon::inspect::InstalledTable;

use super::context::Context;
use super::kube_proxy::{self, CHAIN, ProxyInventory};
use super::problem::NodeProblem;
use super::{daemon, heartbeats, pods};

const UNREACHABLE: &str = "so Services are unreachable from this node";

/// Checks whatever implements Services on this node, and the load balancer heartbeats. Applies only
/// to Kubernetes.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if context.config.membership != MembershipKind::Kubernetes {
        return None;
    }
    let mut problems = Vec::new();
    let implements_services = context.implements_services();
    if implements_services {
        problems.push(own_table(context));
        problems.extend(invalid_parts(context));
        problems.extend(bridged_replies(context));
    }
    match kube_proxy::find(context) {
        Ok(found) if implements_services => problems.extend(leftovers(&found)),
        Ok(found) => problems.extend(missing_rules(context, &found)),
        Err(error) => problems.push(NodeProblem::unknown("kube-proxy", error)),
    }
    problems.extend(heartbeats::problems(context));
    if let Some(warnings) = daemon::warnings(context, "Services", daemon::SERVICES) {
        problems.extend(warnings);
    }
    Some(problems)
}

/// The state of Heddle's Services table. This is printed even if there is no problem.
fn own_table(context: &Context) -> NodeProblem {
    let subject = format!("table inet {}", SERVICES_TABLE.name);
    let reported = context
        .daemon_status()
        .and_then(|status| status.services.as_ref());
    match (InstalledTable::open(), reported) {
        (Ok(Some(_)), Some(state)) if state.in_force => {
            NodeProblem::ok(subject, format!("active for {} Services", state.services))
        }
        (Ok(Some(_)), _) => NodeProblem::warning(
            subject,
            "it works, but does not pick up changes to Services",
            "heddle status shows why",
        ),
        (Ok(None), _) => NodeProblem::error(
            subject,
            "its rules are missing, so Heddle does not translate Service addresses",
            "heddle status: a running daemon writes them as soon as it knows the Services",
        ),
        (Err(error), _) => NodeProblem::unknown(subject, error),
    }
}

/// The parts of Services that the daemon cannot serve. Each affects only its own Service, so this
/// is a warning.
fn invalid_parts(context: &Context) -> Option<NodeProblem> {
    let count = context.daemon_status()?.services.as_ref()?.problems;
    (count > 0).then(|| {
        NodeProblem::warning(
            "Services",
            format!("{count} of their parts cannot be served"),
            "heddle services lists them",
        )
    })
}

/// Reports pods whose replies bypass the Service rules. If an endpoint replies directly to a pod on
/// its bridge, the reply is only translated when br_netfilter is on.
fn bridged_replies(context: &mut Context) -> Option<NodeProblem> {
    let mut affected = pods::bypassing_gateway(context);
    for end in &mut affected {
        end.on_link
            .retain(|address| context.sysctl(bridge_netfilter(*address)).as_deref() != Some("1"));
    }
    affected.retain(|end| !end.on_link.is_empty());
    let first = affected.first()?;
    Some(NodeProblem::error(
        format!("{} pods, such as {}", affected.len(), first.name),
        "they started without \"services\" and bypass the gateway, so other pods on this node cannot reach them through a Service",
        format!(
            "delete them, so that they are recreated, or: modprobe br_netfilter; sysctl -w {}=1",
            bridge_netfilter(first.on_link[0]).replace('/', ".")
        ),
    ))
}

/// Warns about leftover kube-proxy objects on a node where Heddle has replaced kube-proxy.
fn leftovers(found: &ProxyInventory) -> impl Iterator<Item = NodeProblem> {
    let known = found.objects.iter().map(|objects| {
        NodeProblem::warning(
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

/// Reports that kube-proxy has no rules on this node. A dual-stack node only needs the IPv4 rules.
fn missing_rules(context: &Context, found: &ProxyInventory) -> Option<NodeProblem> {
    let is_ipv6_only = context.daemon_status().is_some_and(|status| {
        !status.pod_cidrs.is_empty() && status.pod_cidrs.iter().all(IpNetwork::is_ipv6)
    });
    let ignored_family = if is_ipv6_only {
        Family::Ipv4
    } else {
        Family::Ipv6
    };
    let relevant: Vec<_> = found
        .objects
        .iter()
        .filter(|objects| objects.family != ignored_family)
        .collect();
    // Rules from any one mode are enough. If we found none, they may still be in a table that we
    // cannot read.
    if relevant.iter().any(|objects| !objects.is_empty) {
        return None;
    }
    if let Some(program) = found.unreadable.first() {
        return Some(unreadable(program));
    }
    let cause = match relevant.first() {
        Some(objects) => format!("it has no rules in {}, {UNREACHABLE}", objects.name),
        None => format!("its rules are missing and \"services\" is false, {UNREACHABLE}"),
    };
    let remedy = "kubectl -n kube-system logs -l k8s-app=kube-proxy --tail 20; restart its pod on this node, which writes the rules; \
                  without kube-proxy, set \"services\" to true (Helm: services.enabled=true)";
    Some(NodeProblem::error("kube-proxy", cause, remedy))
}

/// Warns about an unreadable iptables-legacy table, which may contain kube-proxy's rules.
fn unreadable(program: &str) -> NodeProblem {
    NodeProblem::warning(
        program,
        "the table \"nat\" exists and cannot be read by this command",
        format!("{program} -t nat -S {CHAIN} | head"),
    )
}
