//! The settings of connection tracking that kube-proxy would make.

use netlink::sysctl::Tree;
use node_api::config::Config;
use procfs::{CpuInfo, Current};
use tracing::info;

use crate::core::sysctls;

const MAX_ENTRIES: u32 = 1_048_576;
const ENTRIES_PER_BUCKET: u32 = 4;

/// Sizes are only raised. A node in a container, as with kind, cannot change them, so a failure is only logged.
pub(super) fn apply(config: &Config) {
    let cores = CpuInfo::current().map_or(1, |info| info.num_cores());
    let keys = config.conntrack.unwrap_or_default();
    let for_cores = keys
        .max_per_core
        .saturating_mul(cores.try_into().unwrap_or(1));
    let entries = if for_cores == 0 {
        0
    } else {
        for_cores.min(MAX_ENTRIES).max(keys.min)
    };
    let key = |name: &str| format!("net/netfilter/nf_conntrack_{name}");
    let is_lower = |(name, wanted): &(&str, u32)| {
        let current = Tree::new(&config.sysctl_dir).get(&key(name));
        current.is_ok_and(|value| {
            value
                .parse()
                .is_ok_and(|value: u32| (1..*wanted).contains(&value))
        })
    };
    let sizes = [("max", entries), ("buckets", entries / ENTRIES_PER_BUCKET)]
        .into_iter()
        .filter(is_lower);
    let others = [
        ("tcp_timeout_established", keys.tcp_established_seconds),
        ("tcp_timeout_close_wait", keys.tcp_close_wait_seconds),
        ("udp_timeout", keys.udp_seconds),
        ("udp_timeout_stream", keys.udp_stream_seconds),
        ("tcp_be_liberal", keys.tcp_be_liberal.into()),
    ];
    for (name, value) in sizes.chain(others).filter(|(_, value)| *value > 0) {
        if let Err(problem) = sysctls::ensure(config, &key(name), &value.to_string()) {
            info!("{problem}");
        }
    }
}
