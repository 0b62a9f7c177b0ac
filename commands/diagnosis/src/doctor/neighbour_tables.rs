//! Detects overflows of the kernel's ARP and NDP tables, which all containers on a host share.

use std::fs;

use node_host::cpu_statistics::column;

use super::context::Context;
use super::problem::NodeProblem;

/// Returns `None` outside the initial network namespace, the only one that exposes the counters and
/// limits.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut problems = None;
    for (family, table) in [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")] {
        let limit = context.sysctl(&format!("net/{family}/neigh/default/gc_thresh3"));
        if let Some(limit) = limit.and_then(|limit| limit.parse().ok())
            && let Ok(statistics) = fs::read_to_string(format!("/proc/net/stat/{table}"))
        {
            problems
                .get_or_insert_with(Vec::new)
                .extend(examine(family, &statistics, limit));
        }
    }
    problems
}

/// The kernel doesn't record when the table overflowed, so the severity depends on its current
/// size.
fn examine(family: &str, statistics: &str, limit: u64) -> Option<NodeProblem> {
    let entries = column(statistics, "entries").next()?;
    let overflows: u64 = column(statistics, "table_fulls").sum();
    // After an overflow, the kernel can shrink the table to `gc_thresh2`, usually half the limit.
    if overflows == 0 || entries < limit / 3 {
        return None;
    }
    let subject = format!("{family} neighbour table");
    let usage = format!(
        "{entries} of {limit} entries are in use, and it has overflowed {overflows} times since boot"
    );
    let key = format!("net.{family}.neigh.default.gc_thresh");
    let remedy = format!(
        "sysctl -w {key}2={} {key}3={}, and save both in /etc/sysctl.d",
        4 * limit,
        8 * limit
    );
    if entries < limit - limit / 10 {
        return Some(NodeProblem::warning(subject, usage, remedy));
    }
    Some(NodeProblem::error(
        subject,
        format!("it is full, so packets are lost: {usage}"),
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use node_api::Severity;

    use super::*;

    #[test]
    fn only_a_table_that_is_still_full_is_a_failure() {
        let severity = |entries: u64, overflows: u64| {
            let statistics = format!(
                "entries allocs table_fulls\n{entries:08x} ff 0\n{entries:08x} ff {overflows:08x}\n"
            );
            examine("ipv4", &statistics, 1024).map(|problem| problem.severity)
        };
        assert_eq!(severity(1024, 30), Some(Severity::Error));
        assert_eq!(severity(512, 30), Some(Severity::Warning));
        assert_eq!(severity(40, 30), None);
        // Permanent entries do not count towards the limit.
        assert_eq!(severity(5000, 0), None);
    }
}
