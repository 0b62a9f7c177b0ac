//! Switches GRO off on the VXLAN devices.
//!
//! An Ethernet uplink with GRO has already merged the segments inside VXLAN packets. Running GRO
//! again on the VXLAN device would send every packet through an extra queue, which the fast path's
//! shortcut cannot enter. Other uplinks, such as a VPN tunnel, may not merge anything.

use netlink::{Handle, Link, ethtool};
use node_api::names::DEVICES;
use tracing::warn;

/// The interface indexes of the uplink, and of the VXLAN devices that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffloadedLinks {
    pub uplink: u32,
    pub devices: [Option<u32>; DEVICES.len()],
}

/// Configures each set of links once, so that an operator's later choice stays until the daemon
/// restarts.
#[derive(Debug, Default)]
pub(super) struct Offloads {
    configured: Option<OffloadedLinks>,
}

impl Offloads {
    /// Configures GRO on the VXLAN devices, once per set of links. Failures are only logged,
    /// because they only affect performance.
    pub fn configure(&mut self, route: &mut Handle, links: OffloadedLinks) {
        if self.configured == Some(links) {
            return;
        }
        self.configured = Some(links);
        if let Err(error) = set_gro(route, links) {
            warn!(%error, "cannot configure GRO on the VXLAN devices");
        }
    }
}

/// Switches GRO off on the VXLAN devices if the uplink merges segments, and otherwise on.
fn set_gro(route: &mut Handle, links: OffloadedLinks) -> netlink::Result<()> {
    let is_needed = match route.link_by_index(links.uplink)? {
        Some(uplink) => !delivers_merged_segments(&uplink)?,
        None => true,
    };
    for device in links.devices.into_iter().flatten() {
        ethtool::set_feature(device, ethtool::GRO, is_needed)?;
    }
    Ok(())
}

fn delivers_merged_segments(uplink: &Link) -> netlink::Result<bool> {
    // A veth pair does not split packets into segments in the first place.
    if uplink.kind.as_deref() == Some("veth") {
        return Ok(true);
    }
    let features = ethtool::active_features(uplink.index)?;
    let has_gro = features.iter().any(|feature| feature == ethtool::GRO);
    Ok(uplink.mac.is_some() && has_gro)
}
