//! Whether the kernel forwards the packets that arrive on an interface (Documentation/networking/ip-sysctl.rst).

use std::net::IpAddr;
use std::path::Path;

use netlink::sysctl::Tree;

/// The sysctl that enables forwarding on all interfaces for the family of `address`.
pub fn global_key(address: IpAddr) -> &'static str {
    match address {
        IpAddr::V4(_) => "net/ipv4/ip_forward",
        IpAddr::V6(_) => "net/ipv6/conf/all/forwarding",
    }
}

/// The sysctl that decides for IPv4 packets from an interface. A change of `ip_forward` overwrites it.
pub fn ipv4_key(interface: &str) -> String {
    format!("net/ipv4/conf/{interface}/forwarding")
}

/// The sysctl whose value 0 drops packets of the family of `address` that arrive on `interface`.
///
/// For IPv6, `forwarding` of an interface only affects neighbour discovery, and `force_forwarding` (Linux 6.17) can only enable it.
pub fn disabled_by(sysctl_dir: &Path, address: IpAddr, interface: &str) -> Option<String> {
    let tree = Tree::new(sysctl_dir);
    let is = |key: &str, value: &str| tree.get(key).is_ok_and(|found| found == value);
    let global = global_key(address);
    let own = match address {
        IpAddr::V4(_) => ipv4_key(interface),
        IpAddr::V6(_) => format!("net/ipv6/conf/{interface}/force_forwarding"),
    };
    if is(global, "0") {
        (!is(&own, "1")).then(|| global.to_owned())
    } else {
        (address.is_ipv4() && is(&own, "0")).then_some(own)
    }
}
