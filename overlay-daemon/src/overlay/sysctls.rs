//! Sets the sysctls on the overlay's devices, and restores all sysctls that the daemon changed.
//!
//! For each host sysctl that it changes, the daemon saves the original value (`before`) and the
//! value it wrote (`now`).

use std::sync::Once;

use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::nft::IpFamily;
use netlink::sysctl::Tree;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::{DEVICES, TUNNELS, is_overlay_device};
use node_host::forwarding::{global_key, interface_key};
use node_host::own_conflist::OwnConflist;
use tracing::warn;

use super::forwarding::{IPV6_DEFAULT, has_later_runtime};
use crate::core::Cleanup;
use crate::core::sysctls::{self, SavedValue, ensure, has_value};

/// Programs that create links of these kinds usually need forwarding.
const ROUTED_KINDS: [&str; 3] = ["bridge", "tun", "wireguard"];

/// Sets forwarding, router advertisements and the reverse path filter on the overlay's devices.
/// Returns a problem for each sysctl that could not be set.
pub fn configure(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut ensure = |key: &str, value: &str| {
        if let Err(problem) = ensure(config, key, value) {
            problems.push(problem);
        }
    };
    for device in DEVICES.into_iter().chain(TUNNELS) {
        ensure(&interface_key(IpFamily::Ipv4, device), "1");
        ensure(&format!("net/ipv6/conf/{device}/accept_ra"), "0");
    }
    // Use loose mode, because a packet can arrive through VXLAN while its reply leaves on the
    // direct path, or through the overlay that Heddle is replacing. The kernel uses the higher of
    // this value and the one in `all`.
    let previous = config.previous_devices.iter().map(String::as_str);
    for device in DEVICES.into_iter().chain(TUNNELS).chain(previous) {
        ensure(&format!("net/ipv4/conf/{device}/rp_filter"), "2");
    }
    problems
}

/// Sets a new device's sysctls before peers can send to it. Otherwise the kernel would drop their
/// IPv4 packets.
pub fn prepare_new_device(config: &Config) {
    // Each pass ends by calling `configure` again, and reports any problems then.
    let _problems = configure(config);
}

/// Keeps the kernel from sending ICMP redirects to pods whose packets it routes back to the bridge.
/// Redirects share their rate limit with all ICMP errors for a pod (`ip_rt_send_redirect` in
/// net/ipv4/route.c), so it is not enough to drop them.
///
/// The kernel sends redirects if they are enabled in either `all` or the interface, so clearing
/// `all` leaves other interfaces with their own setting.
pub fn stop_redirects(config: &Config, ranges: &[IpNetwork]) {
    static WARNING: Once = Once::new();
    let mut keys = vec![
        "net/ipv4/conf/all/send_redirects".to_owned(),
        format!("net/ipv4/conf/{}/send_redirects", config.bridge),
    ];
    // IPv6 redirects can't be turned off. If all traffic between local pods is routed, the only
    // option is to lift the host-wide ICMPv6 rate limit.
    let has_ipv6_pods = ranges.iter().any(IpNetwork::is_ipv6);
    let routes_local_pods = config.network_policy
        || config.services
        || OwnConflist::read(&config.conflist_path()).routes_via_gateway();
    if routes_local_pods && has_ipv6_pods {
        keys.push("net/ipv6/icmp/ratelimit".to_owned());
    }
    for key in keys {
        if let Err(problem) = ensure(config, &key, "0") {
            WARNING.call_once(|| warn!("containers can miss ICMP errors: {problem}"));
        }
    }
}

/// Restores the saved values, unless someone has changed the sysctl since or another program may
/// rely on it.
pub fn restore(config: &Config, cleanup: &mut Cleanup) {
    let tree = Tree::new(&config.sysctl_dir);
    let global_keys = IpFamily::ALL.map(global_key);
    let saved = sysctls::changed(config).into_iter();
    // Restore the global switches first, because they determine whether the other sysctls are still
    // needed.
    let (global, others): (Vec<_>, Vec<_>) =
        saved.partition(|(key, _)| global_keys.contains(&key.as_str()));
    for (key, value) in global.into_iter().chain(others) {
        let may_have_users = may_have_users(config, &key).unwrap_or_else(|error| {
            cleanup.problems.push(error.into());
            // When in doubt, leave forwarding enabled.
            true
        });
        let is_needed = may_have_users || is_relied_on(config, &key, &value);
        if is_needed || !has_value(config, &key, &value.now) {
            continue;
        }
        match tree.set(&key, &value.before) {
            Ok(()) => cleanup
                .restored
                .push(format!("sysctl {key} = {}", value.before)),
            Err(error) => cleanup
                .problems
                .push(Problem::new(format!("sysctl {key}"), error)),
        }
    }
}

/// Whether `key` is a global forwarding switch that another program's links may need.
fn may_have_users(config: &Config, key: &str) -> netlink::Result<bool> {
    if key == global_key(IpFamily::Ipv6) && has_value(config, IPV6_DEFAULT, "0") {
        // Links that existed before the daemon enabled forwarding evidently don't need it.
        has_later_runtime(config)
    } else if IpFamily::ALL.map(global_key).contains(&key) {
        has_routed_links(config)
    } else {
        Ok(false)
    }
}

/// Whether other sysctls show that another program has enabled forwarding, and so needs the
/// daemon's value of `key`.
fn is_relied_on(config: &Config, key: &str, value: &SavedValue) -> bool {
    let ipv4 = global_key(IpFamily::Ipv4);
    let ipv6 = global_key(IpFamily::Ipv6);
    // No other sysctl reveals who needs `ip_forward`. `restore` looks at other programs' links
    // instead.
    if key == ipv4 {
        false
    } else if key == ipv6 {
        // Outside Kubernetes, the daemon reset `default` to 0. It only returns to 1 if another
        // program writes to `all`.
        value.is_of_this_boot()
            && has_value(config, IPV6_DEFAULT, "1")
            && !super::forwarding::is_global(config)
    } else if key.starts_with("net/ipv4/conf/") && key.ends_with("/forwarding") {
        // If the global switch is still on after being restored, the host is meant to keep
        // forwarding. The same goes for IPv6 below.
        has_value(config, ipv4, "1")
    } else if key.starts_with("net/ipv6/conf/") {
        has_value(config, ipv6, "1")
            && (key.ends_with("/accept_ra") || key.ends_with("/forwarding"))
    } else {
        false
    }
}

/// Whether another program has a bridge or tunnel with an address. That program may have found
/// forwarding already enabled and silently relied on it.
fn has_routed_links(config: &Config) -> netlink::Result<bool> {
    let mut handle = Handle::new()?;
    let addresses = handle.addresses(None)?;
    let links = handle.links()?;
    let mut foreign = links
        .iter()
        .filter(|link| link.name != config.bridge && !is_overlay_device(&link.name));
    Ok(foreign.any(|link| {
        link.kind
            .as_deref()
            .is_some_and(|kind| ROUTED_KINDS.contains(&kind))
            && addresses.iter().any(|address| address.index == link.index)
    }))
}
