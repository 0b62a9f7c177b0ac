//! Distinguishes the devices that Heddle created for all pods to share from the host's own devices.

use netlink::Link;

/// The alias of Heddle's devices. Devices without it are never deleted.
pub const MARK: &str = "heddle";

pub fn is_own(device: &Link) -> bool {
    device.alias.as_deref() == Some(MARK)
}
