//! Whether the kernel forwards the packets that arrive on an interface (Documentation/networking/ip-sysctl.rst).

use std::net::IpAddr;
use std::path::Path;

use base::IpFamily;
use netlink::sysctl::Tree;

/// The sysctl that enables forwarding on all interfaces.
pub fn global_key(family: IpFamily) -> &'static str {
    family.choose("net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding")
}

/// The sysctl of one interface, which a change of the global one overwrites. For IPv4 it decides about the packets from that interface. For
/// IPv6 it affects only neighbour discovery.
pub fn interface_key(family: IpFamily, interface: &str) -> String {
    format!(
        "net/{}/conf/{interface}/forwarding",
        family.choose("ipv4", "ipv6")
    )
}

/// The sysctl whose value 0 drops packets of the family of `address` that arrive on `interface`.
pub fn disabled_by(sysctl_dir: &Path, address: IpAddr, interface: &str) -> Option<String> {
    let tree = Tree::new(sysctl_dir);
    let is = |key: &str, value: &str| tree.get(key).is_ok_and(|found| found == value);
    let (key, is_forced) = match IpFamily::of(address) {
        IpFamily::Ipv4 => (interface_key(IpFamily::Ipv4, interface), false),
        // Since Linux 6.17, an interface can forward without the global setting.
        IpFamily::Ipv6 => (
            global_key(IpFamily::Ipv6).to_owned(),
            is(&format!("net/ipv6/conf/{interface}/force_forwarding"), "1"),
        ),
    };
    (is(&key, "0") && !is_forced).then_some(key)
}
