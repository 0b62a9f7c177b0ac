//! The kernel features that plugins and the daemon need with their default configuration.

pub use netlink::features::Feature;
use netlink::features::{self, BRIDGE, CONNTRACK, COUNTER, FIB, MASQUERADE, VETH, VXLAN};

/// The features that the kernel does not have; `None` without the privileges to probe.
pub fn missing_features() -> Option<Vec<Feature>> {
    features::missing(&[VETH, BRIDGE, VXLAN, MASQUERADE, CONNTRACK, FIB, COUNTER])
}
