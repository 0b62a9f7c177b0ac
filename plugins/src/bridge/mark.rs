//! Marks the shared devices that Heddle creates (bridges and VLAN gateways), to distinguish them
//! from the host's own devices.

use netlink::Link;

/// The alias of the shared devices that Heddle creates. Cleanup leaves a bridge without it alone.
pub const MARK: &str = "heddle";

pub fn is_own(device: &Link) -> bool {
    device.alias.as_deref() == Some(MARK)
}
