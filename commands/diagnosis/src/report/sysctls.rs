//! Collects the sysctls for a report. We use an allowlist because some sysctls hold secret keys,
//! and a new kernel may add more such sysctls. `sysctl -a` would also take seconds on a host with
//! hundreds of interfaces.

use std::fs;
use std::path::{Path, PathBuf};

use itertools::Itertools;

const ROOT: &str = "/proc/sys";
/// The allowlist. Each entry has a glob for directories below `/proc/sys/net`, and space-separated
/// globs for the files to read in those directories.
const LISTED: [(&str, &str); 9] = [
    ("bridge", "*"),
    (
        "core",
        "[rw]mem_max [rw]mem_default optmem_max netdev_max_backlog somaxconn bpf_jit_enable",
    ),
    (
        "ipv4",
        "ip_forward ip_local_port_range ip_nonlocal_bind ip_no_pmtu_disc tcp_mtu_probing \
         icmp_ratelimit icmp_ratemask vs/conntrack",
    ),
    ("ipv[46]", "fib_multipath_hash_policy nexthop_compat_mode"),
    (
        "ipv4/conf/*",
        "forwarding rp_filter src_valid_mark route_localnet accept_local accept_redirects \
         send_redirects proxy_arp arp_announce arp_filter arp_ignore arp_notify",
    ),
    (
        "ipv6/conf/*",
        "forwarding accept_redirects proxy_ndp accept_ra accept_dad disable_ipv6 mtu",
    ),
    ("ipv6/icmp", "ratelimit ratemask"),
    ("ipv[46]/neigh/default", "*"),
    ("netfilter", "nf_conntrack_*"),
];

/// One line for each listed sysctl that this kernel has, in the format of sysctl(8).
pub fn listing() -> String {
    let mut text = String::new();
    for (directories, files) in LISTED {
        for directory in matches(&format!("{ROOT}/net/{directories}")) {
            let directory = glob::Pattern::escape(&directory.to_string_lossy());
            let patterns = files.split(' ').map(|file| format!("{directory}/{file}"));
            for path in patterns.flat_map(|pattern| matches(&pattern)) {
                if let Ok(value) = fs::read_to_string(&path) {
                    text += &format!("{} = {}\n", key(&path), value.trim_end());
                }
            }
        }
    }
    text
}

fn matches(pattern: &str) -> Vec<PathBuf> {
    glob::glob(pattern)
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// The sysctl name for a path. As in sysctl(8), dots in an interface's name become slashes.
fn key(path: &Path) -> String {
    let parts = path.strip_prefix(ROOT).unwrap_or(path).iter();
    parts
        .map(|it| it.to_string_lossy().replace('.', "/"))
        .join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_has_each_interface_and_no_secret() {
        let text = listing();
        for key in ["net.ipv4.ip_forward = ", "net.ipv4.conf.lo.rp_filter = "] {
            assert!(text.lines().any(|line| line.starts_with(key)), "{key}");
        }
        assert!(!text.contains("secret") && !text.contains("_key"), "{text}");
    }
}
