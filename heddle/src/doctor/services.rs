//! kube-proxy's rules, without which pods of this node cannot reach a Service.

use std::path::Path;

use netlink::nft::{Family, Table};
use overlay_daemon::config::MembershipKind;

use super::context::Context;
use super::problem::Problem;
use crate::packet_filter::has_legacy_table;

/// The table in kube-proxy's `iptables` mode, and in its `nftables` mode.
const IPTABLES: Table = Table {
    family: Family::Ipv4,
    name: "nat",
};
const NFTABLES: Table = Table {
    family: Family::Ipv4,
    name: "kube-proxy",
};
const CHAIN: &str = "KUBE-SERVICES";
const REMEDY: &str = "kubectl -n kube-system logs -l k8s-app=kube-proxy --tail 20; restart its pod on this node, which writes the rules";

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    if context.config.membership != MembershipKind::Kubernetes {
        return None;
    }
    Some(missing_rules(context).into_iter().collect())
}

fn missing_rules(context: &mut Context) -> Option<Problem> {
    let rules = context.nft.rules(IPTABLES).unwrap_or_default();
    let uses_iptables = rules.iter().any(|rule| rule.chain == CHAIN);
    let uses_nftables = context
        .nft
        .chains(NFTABLES)
        .is_ok_and(|chains| !chains.is_empty());
    let uses_ipvs = Path::new("/proc/sys/net/ipv4/vs").is_dir()
        && matches!(context.route.link("kube-ipvs0"), Ok(Some(_)));
    if uses_iptables || uses_nftables || uses_ipvs {
        return None;
    }
    if has_legacy_table("iptables", "nat") {
        return Some(Problem::warning(
            "iptables-legacy",
            "the table \"nat\" exists and cannot be read by this command",
            format!("iptables-legacy -t nat -S {CHAIN} | head"),
        ));
    }
    let cause = match context.nft.chain(IPTABLES, CHAIN).ok().flatten() {
        Some(_) => "its chain KUBE-SERVICES is empty, so Services are unreachable from this node",
        None => "its rules are missing, so Services are unreachable from this node",
    };
    Some(Problem::error("kube-proxy", cause, REMEDY))
}
