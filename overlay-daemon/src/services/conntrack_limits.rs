//! The settings of connection tracking that kube-proxy would make.

use model::config::Config;
use netlink::sysctl::Tree;
use procfs::{CpuInfo, Current};
use tracing::info;

use crate::core::sysctls;

const ENTRIES_PER_CORE: usize = 32_768;
const MIN_ENTRIES: usize = 131_072;
const MAX_ENTRIES: usize = 1_048_576;
const ENTRIES_PER_BUCKET: usize = 4;
/// In seconds. The kernel's minute for `CLOSE_WAIT` would end translations of half-closed connections.
const TIMEOUTS: [(&str, usize); 2] = [
    ("tcp_timeout_established", 86_400),
    ("tcp_timeout_close_wait", 3600),
];

/// Sizes are only raised. A node in a container, as with kind, cannot change them, so a failure is only logged.
pub(super) fn apply(config: &Config) {
    let cores = CpuInfo::current().map_or(1, |info| info.num_cores());
    let entries = (ENTRIES_PER_CORE * cores).clamp(MIN_ENTRIES, MAX_ENTRIES);
    let key = |name: &str| format!("net/netfilter/nf_conntrack_{name}");
    let is_lower = |(name, wanted): &(&str, usize)| {
        let current = Tree::new(&config.sysctl_dir).get(&key(name));
        current.is_ok_and(|value| {
            value
                .parse()
                .is_ok_and(|value: usize| (1..*wanted).contains(&value))
        })
    };
    let sizes = [("max", entries), ("buckets", entries / ENTRIES_PER_BUCKET)]
        .into_iter()
        .filter(is_lower);
    for (name, value) in sizes.chain(TIMEOUTS) {
        if let Err(problem) = sysctls::ensure(config, &key(name), &value.to_string()) {
            info!("{problem}");
        }
    }
}
