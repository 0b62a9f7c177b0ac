//! Whether the kernel forwards the packets that arrive on an interface
//! (Documentation/networking/ip-sysctl.rst).

use std::net::IpAddr;
use std::path::Path;

use base::IpFamily;
use netlink::sysctl::Tree;

/// The sysctl that enables forwarding on all interfaces.
pub fn global_key(family: IpFamily) -> &'static str {
    family.choose("net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding")
}

/// The per-interface forwarding sysctl, which is overwritten when the global one changes. For IPv4
/// it controls forwarding of the packets that arrive on the interface. For IPv6 it only affects
/// neighbour discovery.
pub fn interface_key(family: IpFamily, interface: &str) -> String {
    format!(
        "net/{}/conf/{interface}/forwarding",
        family.choose("ipv4", "ipv6")
    )
}

/// Returns the sysctl that disables forwarding for packets of `address`'s family that arrive on
/// `interface`. Returns `None` if they are forwarded, or if the sysctl cannot be read.
pub fn disabled_by(sysctl_dir: &Path, address: IpAddr, interface: &str) -> Option<String> {
    let tree = Tree::new(sysctl_dir);
    match IpFamily::of(address) {
        IpFamily::Ipv4 => {
            let key = interface_key(IpFamily::Ipv4, interface);
            has_value(&tree, &key, "0").then_some(key)
        }
        IpFamily::Ipv6 => {
            // Since Linux 6.17, an interface can forward without the global setting.
            let force_key = format!("net/ipv6/conf/{interface}/force_forwarding");
            let is_forced = has_value(&tree, &force_key, "1");
            let key = global_key(IpFamily::Ipv6);
            let is_disabled = has_value(&tree, key, "0") && !is_forced;
            is_disabled.then(|| key.to_owned())
        }
    }
}

/// Returns false if the sysctl cannot be read, e.g. because the kernel is too old or the interface
/// is gone.
fn has_value(tree: &Tree<&Path>, key: &str, expected: &str) -> bool {
    match tree.get(key) {
        Ok(value) => value == expected,
        Err(error) => {
            tracing::debug!(%error, key, "cannot read a sysctl");
            false
        }
    }
}

/// The sysctl that passes bridged packets through netfilter's IP rules.
pub fn bridge_netfilter(dst: IpAddr) -> &'static str {
    match dst {
        IpAddr::V4(_) => "net/bridge/bridge-nf-call-iptables",
        IpAddr::V6(_) => "net/bridge/bridge-nf-call-ip6tables",
    }
}
