//! The sysctls that forwarding requires.

use netlink::sysctl::Tree;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::{DEVICES, TUNNELS};
use node_host::forwarding;

use super::underlay::Underlay;
use crate::core::sysctls::ensure;

/// Enables forwarding and the settings that it requires. Returns the sysctls that could not be set.
pub fn configure(underlay: &Underlay, config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut ensure = |key: &str, value: &str| problems.extend(ensure(config, key, value).err());
    ensure("net/ipv4/ip_forward", "1");
    // Network managers and `conf/default` can disable it for single interfaces.
    let named = [&underlay.name, &config.bridge].map(String::as_str);
    for interface in named.into_iter().chain(DEVICES).chain(TUNNELS) {
        ensure(&forwarding::ipv4_key(interface), "1");
    }
    // With forwarding enabled, `accept_ra` = 1 ignores router advertisements, so that the default route would expire
    // (Documentation/networking/ip-sysctl.rst).
    let accept_ra = format!("net/ipv6/conf/{}/accept_ra", underlay.name);
    let tree = Tree::new(&config.sysctl_dir);
    if tree.get(&accept_ra).is_ok_and(|value| value == "1") {
        ensure(&accept_ra, "2");
    }
    ensure("net/ipv6/conf/all/forwarding", "1");
    for device in DEVICES.into_iter().chain(TUNNELS) {
        ensure(&format!("net/ipv6/conf/{device}/accept_ra"), "0");
    }
    // Loose mode, because a packet can arrive through VXLAN and its reply can leave on the direct path, or by the overlay that Heddle
    // replaces. The kernel uses the maximum of this value and that of `all`.
    let previous = config.previous_devices.iter().map(String::as_str);
    for device in DEVICES.into_iter().chain(TUNNELS).chain(previous) {
        ensure(&format!("net/ipv4/conf/{device}/rp_filter"), "2");
    }
    problems
}
