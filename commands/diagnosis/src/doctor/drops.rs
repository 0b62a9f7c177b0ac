//! Packets that the kernel or a guard dropped recently, and a connection tracking table that is almost full.

use itertools::Itertools;
use node_api::Guard;
use node_api::config::Config;
use node_api::names::DEVICE;
use node_api::status::drops::{CHECKSUM, CONNTRACK, REVERSE_PATH, VXLAN};

use super::context::Context;
use super::problem::Problem;

const CONNTRACK_MAX: &str = "net.netfilter.nf_conntrack_max";

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let mut problems: Vec<_> = connection_tracking(context).into_iter().collect();
    if let Ok(status) = &context.status {
        let uplink = context.uplink.as_deref().unwrap_or("IFACE");
        let drops = status.drops.iter();
        problems.extend(drops.filter_map(|(reason, count)| explain(reason, *count, uplink)));
        problems.extend(Guard::ALL.into_iter().filter_map(|guard| {
            let count = status.drops.get(guard.name())?;
            Some(explain_guard(guard, *count, context.config))
        }));
    }
    Some(problems)
}

/// The table is 90 % full.
fn connection_tracking(context: &Context) -> Option<Problem> {
    let number = |key: &str| context.sysctl(key)?.parse::<u64>().ok();
    let count = number("net/netfilter/nf_conntrack_count")?;
    let limit = number("net/netfilter/nf_conntrack_max")?;
    (limit > 0 && count * 10 >= limit * 9).then(|| {
        Problem::error(
            "connection tracking",
            format!("{count} of {limit} entries are in use; if the table is full, new connections are dropped"),
            format!("sysctl -w {CONNTRACK_MAX}={}", limit * 2),
        )
    })
}

fn explain(reason: &str, count: u64, uplink: &str) -> Option<Problem> {
    let dropped = format!("{count} packets dropped in the last 10 seconds");
    Some(match reason {
        CHECKSUM => Problem::error(
            "UDP checksums",
            format!("{dropped}: a network card or hypervisor on the path corrupts checksums"),
            format!(
                "ethtool -K {uplink} tx off rx off, on this node and its peers; if it helps, make it permanent"
            ),
        ),
        CONNTRACK => Problem::error(
            "connection tracking",
            format!("{dropped}: the table is full"),
            format!("double {CONNTRACK_MAX}; conntrack -S shows the drops"),
        ),
        REVERSE_PATH => Problem::warning(
            "reverse path filter",
            dropped,
            "sysctl -a -r '\\.rp_filter' | grep '= 1' shows the strict filters; 2 is loose",
        ),
        VXLAN => Problem::warning(
            DEVICE,
            dropped,
            "heddle peers shows which peer loses packets, and ip -s -s link show type vxlan the kind of error",
        ),
        _ => return None,
    })
}

fn explain_guard(guard: Guard, count: u64, config: &Config) -> Problem {
    let (packets, remedy) = match guard {
        Guard::ConnectionLimit => (
            "new connections of a pod that has too many, or opens them too fast".to_owned(),
            "conntrack -L shows them; \"max_connections_per_pod\" is the limit",
        ),
        Guard::OverlayPorts => (
            format!(
                "datagrams from pods to the UDP ports {} of nodes",
                config
                    .guarded_ports()
                    .iter()
                    .map(|(_, port)| port)
                    .join(", ")
            ),
            "let the pods use other ports, or change those of the daemon on all nodes",
        ),
        Guard::VxlanSource => (
            "VXLAN packets of hosts that are no peers".to_owned(),
            "heddle peers shows the known nodes; another overlay needs another \"vni\"",
        ),
        Guard::UplinkSource => (
            "uplink packets with a pod source address that fail the reverse-path check".to_owned(),
            "set \"routing\" to the same value on all nodes; otherwise a host forges addresses",
        ),
        Guard::StatusRate => (
            "connections of unprivileged processes to the status port".to_owned(),
            "ss -tnp shows the clients of the port in \"http\"",
        ),
    };
    Problem::warning(
        format!("guard {}", guard.name()),
        format!("{count} packets dropped in the last 10 seconds: {packets}"),
        format!("{remedy}; \"disabled_guards\" turns the guard off"),
    )
}
