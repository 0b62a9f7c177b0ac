//! Attaches the VXLAN device to the pod bridge, and configures multicast snooping on that bridge.

use std::net::IpAddr;
use std::time::Duration;

use netlink::link::{self, QueryIntervals, Vxlan, VxlanInfo};
use netlink::{Handle, Link, Mac};
use node_api::config::Config;
use node_api::names::{DEVICE, MULTICAST_DEVICE, MULTICAST_VNI_BIT, vtep_mac};
use tracing::{debug, info};

use crate::core::sysctls;

/// The bridge querier's intervals, shorter than the kernel's defaults. A new pod is queried at
/// once, and receives no neighbour solicitations until it answers. The second query matters when
/// snooping is first enabled: the bridge floods the first reports, which suppresses other
/// listeners' reports (RFC 2236, section 3).
///
/// The queries have the kernel's default versions, IGMPv2 and MLDv1. The source check drops MLDv2
/// reports of pods that were added without snooping.
const INTERVALS: QueryIntervals = QueryIntervals {
    response: Duration::from_millis(100),
    startup: Duration::from_secs(2),
};

/// The desired configuration of the multicast VXLAN device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MulticastPort {
    /// The node's first underlay address. Multicast uses only this address's family, even on a
    /// dual-stack node: a VXLAN device supports one family, and bridging a second device for the
    /// other family would create forwarding loops unless the bridge ran STP.
    pub local: IpAddr,
    udp_port: u16,
    /// The peers' UDP port, if it differs from the device's.
    pub peer_port: Option<u16>,
    mtu: u32,
}

/// The interface indexes of the device and of the bridge.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkIndexes {
    pub device: u32,
    /// `None` until the plugin has added the first pod.
    pub bridge: Option<u32>,
}

impl MulticastPort {
    /// Derives the desired device from the address, UDP port and MTU of the overlay's first device.
    /// Returns `None` if that device doesn't exist. Its UDP port differs from the configured one
    /// while another process holds the configured port.
    pub fn read(handle: &mut Handle, config: &Config) -> netlink::Result<Option<Self>> {
        Ok(handle.link(DEVICE)?.and_then(|link| {
            let info = link.vxlan?;
            Some(Self {
                local: info.local?,
                udp_port: info.port,
                peer_port: Some(config.vxlan_port).filter(|port| *port != info.port),
                mtu: link.mtu,
            })
        }))
    }

    /// Creates or repairs the device and enables snooping on the bridge. The device is up only
    /// while it is a bridge port, because the filter sees only bridged frames. Returns `None` if
    /// another program deleted the new device.
    pub fn apply(
        self,
        handle: &mut Handle,
        config: &Config,
    ) -> netlink::Result<Option<LinkIndexes>> {
        let Some(device) = self.ensure_device(handle, config)? else {
            return Ok(None);
        };
        let index = device.index;
        if device.mtu != self.mtu {
            handle.execute(vec![link::set_mtu(index, self.mtu)])?;
        }
        let bridge = handle.link(&config.bridge)?;
        let bridge = bridge.and_then(|link| Some((link.index, link.bridge?)));
        match bridge {
            None if device.up => handle.execute(vec![link::set_down(index)])?,
            None => {}
            Some((bridge, settings)) => {
                let is_multicast_only = device.port.is_some_and(|port| port.multicast_only);
                let is_attached = is_multicast_only && device.up && device.master == Some(bridge);
                if !is_attached {
                    attach(handle, config, index, bridge)?;
                }
                // firewalld drops the bridge's own MLD queries. The host's memberships would
                // expire, and it would miss the neighbour solicitations for the gateway.
                if !settings.multicast_router {
                    handle.execute(vec![link::set_multicast_router(bridge, true)])?;
                }
                let is_snooping = settings.multicast_snooping && settings.multicast_querier;
                if !is_snooping {
                    handle.execute(vec![
                        INTERVALS.request(bridge),
                        link::set_multicast_snooping(bridge, true),
                        link::set_multicast_querier(bridge, true),
                    ])?;
                }
            }
        }
        Ok(Some(LinkIndexes {
            device: index,
            bridge: bridge.map(|(index, _)| index),
        }))
    }

    /// Returns the device, after creating it or replacing one with other VXLAN settings; `None` if
    /// another program has deleted the new device.
    fn ensure_device(self, handle: &mut Handle, config: &Config) -> netlink::Result<Option<Link>> {
        let info = VxlanInfo {
            vni: vni(config),
            local: Some(self.local),
            port: self.udp_port,
            learning: false,
        };
        match handle.link(MULTICAST_DEVICE)? {
            Some(device) if device.vxlan == Some(info) => return Ok(Some(device)),
            Some(outdated) => handle.execute(vec![link::delete(outdated.index)])?,
            None => {}
        }
        let device = Vxlan {
            name: MULTICAST_DEVICE,
            info,
            mac: Mac::from(vtep_mac(&config.node_name)),
            mtu: self.mtu,
        };
        handle.execute(vec![device.request()])?;
        handle.link(MULTICAST_DEVICE)
    }
}

/// The VNI of the device, which differs from the overlay's in one bit.
fn vni(config: &Config) -> u32 {
    config.vni ^ MULTICAST_VNI_BIT
}

/// Attaches the device to the bridge as a multicast-only port, and brings it up.
fn attach(handle: &mut Handle, config: &Config, device: u32, bridge: u32) -> netlink::Result<()> {
    // With IPv6 enabled, the device would send its own MLD reports, bypassing the filter. The
    // peers' filters drop them, so a failure here is harmless.
    let key = format!("net/ipv6/conf/{MULTICAST_DEVICE}/disable_ipv6");
    if let Err(problem) = sysctls::ensure(config, &key, "1") {
        debug!(%problem, "cannot disable IPv6 on the port for multicast");
    }
    handle.execute(vec![
        link::set_master(device, Some(bridge)),
        link::set_multicast_only(MULTICAST_DEVICE),
        link::set_up(device),
    ])?;
    info!(
        device = MULTICAST_DEVICE,
        "added the multicast device to the bridge"
    );
    Ok(())
}

/// Deletes a device that was created for another `vni`. The firewall rules that guard the VXLAN
/// port do not cover its VNI, which the overlay may also need for itself.
pub(super) fn delete_if_renumbered(handle: &mut Handle, config: &Config) -> netlink::Result<()> {
    let device = handle.link(MULTICAST_DEVICE)?;
    if device
        .and_then(|device| device.vxlan)
        .is_some_and(|info| info.vni != vni(config))
    {
        delete(handle)?;
    }
    Ok(())
}

/// Disables snooping on the device's bridge and deletes the device. Returns whether it existed.
pub(super) fn delete(handle: &mut Handle) -> netlink::Result<bool> {
    let Some(device) = handle.link(MULTICAST_DEVICE)? else {
        return Ok(false);
    };
    let mut requests = Vec::new();
    if let Some(bridge) = device.master {
        requests.push(link::set_multicast_querier(bridge, false));
        requests.push(link::set_multicast_snooping(bridge, false));
        requests.push(link::set_multicast_router(bridge, false));
        requests.push(QueryIntervals::DEFAULT.request(bridge));
    }
    requests.push(link::delete(device.index));
    // Another program may have deleted the bridge or the device meanwhile.
    handle.execute_ignoring(requests, netlink::Error::is_not_found)?;
    Ok(true)
}
