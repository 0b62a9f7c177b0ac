//! Lists how sources are validated: who we accept packets and claims from, and what enforces that.
//!
//! Kernel rules are looked up in the current ruleset. The daemon validates claims itself, so that
//! validation counts as enforced while the daemon is running.
//!
//! A claim is what the membership source says about a node, such as its endpoint and its pod CIDRs.
//! A row is one line of the output: a `NodeProblem`, which has the severity `Ok` if nothing is
//! wrong.

use netlink::nft::{Family, Table};
use node_api::Guard;
use node_api::config::{Config, MembershipKind};
use node_host::source_check;
use node_host::tables::TABLE;

use super::context::Context;
use super::problem::NodeProblem;
use crate::pods;

/// A kernel rule: what it validates, the chain that enforces it, and what happens without it.
struct KernelRule {
    subject: &'static str,
    table: Table,
    chain: &'static str,
    /// Returns the name of the setting that disables the rule, if it is disabled.
    disabled_by: fn(&Config) -> Option<&'static str>,
    /// What happens if the rule is missing.
    missing: &'static str,
    remedy: &'static str,
}

const KERNEL_RULES: [KernelRule; 4] = [
    KernelRule {
        subject: "frames from pods",
        table: source_check::TABLE,
        chain: "sources-check",
        disabled_by: |config| (!config.source_check).then_some("source_check"),
        missing: "a pod can use the addresses of other pods on this node",
        remedy: "recreate the pods; the check \"kernel\" shows whether the kernel supports the source check",
    },
    KernelRule {
        subject: "VXLAN packets from the underlay",
        table: TABLE,
        chain: "vxlan-peers",
        disabled_by: |config| disabled(config, Guard::VxlanSource),
        missing: "any host can send packets to pods",
        remedy: RESTORED,
    },
    KernelRule {
        subject: "packets from pods to the overlay's ports",
        table: TABLE,
        chain: "from-pods",
        disabled_by: |config| disabled(config, Guard::OverlayPorts),
        missing: "a pod can send VXLAN and gossip packets with the address of its node",
        remedy: RESTORED,
    },
    KernelRule {
        subject: "pod addresses on the underlay",
        table: TABLE,
        chain: "from-uplink",
        disabled_by: |config| disabled(config, Guard::UplinkSource),
        missing: "any host can send packets with the address of a pod",
        remedy: RESTORED,
    },
];

const RESTORED: &str = "heddle status: a running daemon restores the rules within a second";

/// Returns one row per kind of source. Rows are printed even if there is no problem.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut rows = Vec::new();
    for rule in &KERNEL_RULES {
        rows.push(kernel_row(context, rule));
    }
    rows.extend(dropping_pods(context));
    rows.extend(claim_rows(context));
    if context.config.membership == MembershipKind::Etcd {
        rows.push(etcd_row(context.config));
    }
    Some(rows)
}

/// The rows for the membership source's claims about nodes. Each row says who validates them while
/// the daemon is running.
fn claim_rows(context: &Context) -> Vec<NodeProblem> {
    const NODES: &str = "endpoints and subnets of nodes";
    const FILE: &str = "the nodes file, which only root can change";
    let row = |subject: &str, enforcer: &str| {
        if context.daemon_status().is_some() {
            NodeProblem::ok(subject, format!("enforced by {enforcer}"))
        } else {
            NodeProblem::warning(
                subject,
                "not validated, because the daemon is not running",
                "start the daemon (see the \"daemon\" check)",
            )
        }
    };
    match context.config.membership {
        MembershipKind::Static => vec![row(NODES, FILE), row("changes of the cluster", FILE)],
        MembershipKind::Gossip => vec![
            row(NODES, "the daemon, which validates each record"),
            row(
                "gossip datagrams",
                "the daemon, by encryption with the gossip key",
            ),
        ],
        MembershipKind::Etcd => vec![row(
            NODES,
            "the daemon, which compares each record with the claims",
        )],
        MembershipKind::Kubernetes => vec![
            row(NODES, "the daemon, which validates each Node"),
            row("changes of Nodes", "the Kubernetes API server"),
        ],
    }
}

/// What etcd can enforce, judging by the credentials that this node presents.
fn etcd_row(config: &Config) -> NodeProblem {
    const SUBJECT: &str = "changes in etcd";
    let workload = local_node::workload(config);
    let is_plain = |url: &&String| !url.to_ascii_lowercase().starts_with("https:");
    if let Some(url) = config.etcd_endpoints.iter().find(is_plain) {
        let effect = if config.etcd_user.is_some() {
            format!(
                "a host on the path can read the password and redirect the traffic of {workload}s"
            )
        } else {
            format!("any host that reaches it can redirect the traffic of {workload}s")
        };
        let cause = format!("not protected: {url} is plain HTTP, so {effect}");
        return NodeProblem::warning(
            SUBJECT,
            cause,
            "use https:// in \"etcd_endpoints\", with a client certificate or a user",
        );
    }
    let means = match (&config.etcd_certificate, &config.etcd_user) {
        (_, Some(_)) => "by passwords, if its authentication is enabled",
        (Some(_), None) => "by client certificates, if it runs with --client-cert-auth",
        (None, None) => {
            let cause = format!(
                "not protected: this node has no credentials, so any host that reaches etcd can redirect the traffic of {workload}s"
            );
            return NodeProblem::warning(
                SUBJECT,
                cause,
                "configure etcd to require a client certificate or a user",
            );
        }
    };
    NodeProblem::ok(SUBJECT, format!("enforced by etcd, {means}"))
}

/// If the guard is disabled, returns the name of the setting that disables it.
fn disabled(config: &Config, guard: Guard) -> Option<&'static str> {
    config
        .disabled_guards
        .contains(&guard)
        .then_some("disabled_guards")
}

/// The pods whose frames the source check has dropped in the last minute.
fn dropping_pods(context: &mut Context) -> Vec<NodeProblem> {
    let workload = context.workload();
    let ports = match source_check::dropping_ports(&mut context.nft) {
        Ok(ports) if ports.is_empty() => return Vec::new(),
        Ok(ports) => ports,
        Err(error) => return vec![NodeProblem::unknown("drops of the source check", error)],
    };
    let pods = match pods::pods(context.config) {
        Ok(pods) => pods,
        Err(error) => return vec![NodeProblem::unknown("drops of the source check", error)],
    };
    let problems = pods.into_iter().filter_map(|pod| {
        let port = pod.interface?;
        let count = ports.get(&port)?;
        Some(NodeProblem::warning(
            format!("{workload} {}", pod.name.unwrap_or(pod.container)),
            format!("the source check has dropped {count} of its frames on {port}, the last one within a minute"),
            source_check::REMEDY,
        ))
    });
    problems.collect()
}

/// The row for one rule: whether the configuration wants its chain, and whether the kernel has it.
fn kernel_row(context: &mut Context, rule: &KernelRule) -> NodeProblem {
    let workload = context.workload();
    if let Some(key) = (rule.disabled_by)(context.config) {
        let state = format!(
            "not enforced, because \"{key}\" turns it off: {}",
            rule.missing
        );
        return NodeProblem::ok(rule.subject, state);
    }
    let family = match rule.table.family {
        Family::Bridge => "bridge",
        _ => "inet",
    };
    let chain = format!("{family} {} {}", rule.table.name, rule.chain);
    match context.nft.rules(rule.table) {
        Ok(rules) if rules.iter().any(|found| found.chain == rule.chain) => NodeProblem::ok(
            rule.subject,
            format!("enforced by the nftables chain {chain}"),
        ),
        Ok(_) if rule.table == source_check::TABLE && has_no_pods(context.config) => {
            NodeProblem::ok(
                rule.subject,
                format!(
                    "this node has no {workload}s; the rules are added with the first {workload}"
                ),
            )
        }
        Ok(_) => NodeProblem::warning(
            rule.subject,
            format!(
                "not enforced, since the nftables chain {chain} does not exist: {}",
                rule.missing
            ),
            rule.remedy,
        ),
        Err(error) => NodeProblem::unknown(rule.subject, error),
    }
}

/// Returns false if the pods cannot be read, so that the missing chain is reported. The `leases`
/// check reports the read error.
fn has_no_pods(config: &Config) -> bool {
    pods::pods(config).is_ok_and(|pods| pods.is_empty())
}
