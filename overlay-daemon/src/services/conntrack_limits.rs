//! Applies the conntrack settings that kube-proxy would otherwise apply.

use netlink::sysctl::Tree;
use node_api::config::Config;
use procfs::{CpuInfo, Current};
use tracing::{debug, info};

use crate::core::sysctls;

/// Caps the table size that is derived from the number of cores.
const MAX_ENTRIES: u32 = 1_048_576;
const ENTRIES_PER_BUCKET: u32 = 4;

/// Sets the conntrack sizes and timeouts. Sizes are only ever raised, and a value of 0 leaves its
/// sysctl alone.
pub(super) fn apply(config: &Config) {
    let settings = config.conntrack.unwrap_or_default();
    let for_cores = settings.max_per_core.saturating_mul(core_count());
    if for_cores > 0 {
        let entries = for_cores.min(MAX_ENTRIES).max(settings.min);
        raise(config, "max", entries);
        raise(config, "buckets", entries / ENTRIES_PER_BUCKET);
    }
    for (name, value) in [
        ("tcp_timeout_established", settings.tcp_established_seconds),
        ("tcp_timeout_close_wait", settings.tcp_close_wait_seconds),
        ("udp_timeout", settings.udp_seconds),
        ("udp_timeout_stream", settings.udp_stream_seconds),
        ("tcp_be_liberal", settings.tcp_be_liberal.into()),
    ] {
        if value > 0 {
            set(config, name, value);
        }
    }
}

/// The host's core count, or 1 if it is unknown.
fn core_count() -> u32 {
    match CpuInfo::current() {
        // No host has enough cores to overflow this conversion.
        Ok(info) => info.num_cores().try_into().unwrap_or(1),
        Err(error) => {
            debug!(%error, "cannot count the cores, so connection tracking is sized for one");
            1
        }
    }
}

/// Raises a size if the current value is known to be lower. A size of 0 means unlimited.
fn raise(config: &Config, name: &str, wanted: u32) {
    let current = match Tree::new(&config.sysctl_dir).get(&sysctl_key(name)) {
        Ok(text) => text,
        Err(error) => {
            debug!(%error, "cannot read a size of connection tracking");
            return;
        }
    };
    // The kernel prints a decimal number, so parsing does not fail.
    let is_lower = current
        .parse()
        .is_ok_and(|size: u32| size != 0 && size < wanted);
    if is_lower {
        set(config, name, wanted);
    }
}

/// Sets a sysctl. A node in a container, as with kind, cannot change the sizes, so a failure is
/// only logged.
fn set(config: &Config, name: &str, value: u32) {
    if let Err(problem) = sysctls::ensure(config, &sysctl_key(name), &value.to_string()) {
        info!("{problem}");
    }
}

fn sysctl_key(name: &str) -> String {
    format!("net/netfilter/nf_conntrack_{name}")
}
