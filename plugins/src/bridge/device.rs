//! Finds or creates the bridge device, and adapts a bridge that Heddle created to the
//! configuration.

use std::time::Duration;

use cni::{Call, Code, Error, Result};
use netlink::{Handle, Link, Mac, link};

use super::conf::BridgeConf;
use super::mark::{MARK, is_own};
use super::{mac, mtu};
use crate::shared::error::{kernel, new_link};
use crate::shared::lock::Lock;
use crate::shared::undo::Undo;
use crate::shared::{links, uplink};

/// The properties of the bridge that other steps need.
#[derive(Debug)]
pub struct BridgeDevice {
    /// Interface index on the host.
    pub index: u32,
    pub name: String,
    pub mac: Mac,
    pub mtu: u32,
    /// Whether IGMP and MLD snooping is enabled.
    pub multicast_snooping: bool,
    /// Whether Heddle created the bridge.
    pub is_own: bool,
    /// The minimum time before STP lets a new port forward; `None` if STP is off.
    pub stp_delay: Option<Duration>,
}

impl BridgeDevice {
    /// Raises the MTU to the IPv6 minimum, if Heddle created the bridge.
    pub fn raise_mtu_for_ipv6(&mut self, host: &mut Handle, network: &str) -> Result<()> {
        if self.is_own {
            let link = links::require(host, &self.name)?;
            self.mtu = mtu::change(host, network, &link, uplink::MIN_IPV6_MTU)?;
            links::disable_ipv6_autoconfiguration(&self.name);
        }
        Ok(())
    }
}

/// Finds or creates the bridge. Takes the shared host lock, and returns the bridge along with a
/// lock that keeps other calls from deleting it. That is `lock` itself, or the exclusive lock if
/// the bridge was missing or its MAC was not pinned.
///
/// # Errors
/// Code 7 if a device of another kind has the name; otherwise the kernel's error.
pub fn ensure<'a>(
    host: &mut Handle,
    call: &Call,
    conf: &'a BridgeConf,
    lock: Lock,
    undo: &mut Undo<'a>,
) -> Result<(BridgeDevice, Lock)> {
    // The shared lock is enough only if the MAC is already pinned. Otherwise concurrent calls could
    // pin different MACs.
    if let Some(link) = host.link(&conf.bridge).map_err(kernel)?
        && let Some(mac) = mac::pinned(&link)
    {
        require_bridge(&link)?;
        return Ok((adapt(host, call, conf, link, mac)?, lock));
    }
    drop(lock);
    let lock = Lock::host_exclusive()?;
    // Another call may have created the bridge while this one held no lock.
    let device = match host.link(&conf.bridge).map_err(kernel)? {
        Some(link) => adopt(host, call, conf, link)?,
        None => {
            undo.push("the new bridge", || delete_if_unused(&conf.bridge));
            create(host, call, conf)?
        }
    };
    Ok((device, lock))
}

/// STATUS: checks that ADD could use or create the bridge.
///
/// # Errors
/// Code 50 if a device of another kind has the name.
pub fn status(conf: &BridgeConf) -> Result<()> {
    let link = Handle::new()
        .and_then(|mut host| host.link(&conf.bridge))
        .map_err(kernel)?;
    let Some(link) = link else {
        return Ok(());
    };
    require_bridge(&link).map_err(|error| Error::new(Code::NotAvailable, error.msg))
}

fn require_bridge(link: &Link) -> Result<()> {
    let kind = link.kind.as_deref().unwrap_or("physical device");
    match kind {
        "bridge" => Ok(()),
        _ => Err(Error::invalid_config(format!(
            "\"bridge\": {:?} already exists but is not a bridge, it is a {kind}: choose another name, or remove it with `ip link delete {}`",
            link.name, link.name
        ))),
    }
}

/// Like [`adapt`], but first pins the bridge's MAC if necessary.
fn adopt(host: &mut Handle, call: &Call, conf: &BridgeConf, link: Link) -> Result<BridgeDevice> {
    require_bridge(&link)?;
    let mac = match mac::pinned(&link) {
        Some(mac) => mac,
        None => mac::pin(host, call, &link)?,
    };
    adapt(host, call, conf, link, mac)
}

/// Brings up an existing bridge, whose MAC is `mac`, and enables promiscuous mode if configured.
/// The MTU and VLAN filtering are changed only if Heddle created the bridge.
fn adapt(
    host: &mut Handle,
    call: &Call,
    conf: &BridgeConf,
    link: Link,
    mac: Mac,
) -> Result<BridgeDevice> {
    let is_own = is_own(&link);
    let settings = link.bridge.unwrap_or_default();
    let mut changes = Vec::new();
    let mtu = match conf.mtu.filter(|mtu| is_own && *mtu != link.mtu) {
        Some(mtu) => mtu::change(host, &call.conf.name, &link, mtu)?,
        None => link.mtu,
    };
    if is_own && conf.vlans.any() && !settings.vlan_filtering {
        changes.push(link::set_vlan_filtering(link.index, true));
    }
    // A bridge that isn't ours may be promiscuous only temporarily, for example because of tcpdump,
    // so always set the flag there.
    if conf.promisc && (!is_own || link.promiscuity == 0) {
        changes.push(link::set_promisc(link.index, true));
    }
    if !link.up {
        changes.push(link::set_up(link.index));
    }
    host.execute(changes).map_err(kernel)?;
    Ok(BridgeDevice {
        index: link.index,
        name: link.name,
        mac,
        mtu,
        multicast_snooping: settings.multicast_snooping,
        is_own,
        stp_delay: settings.stp_delay,
    })
}

fn create(host: &mut Handle, call: &Call, conf: &BridgeConf) -> Result<BridgeDevice> {
    let mtu = match conf.mtu {
        Some(mtu) => mtu,
        None => uplink::mtu(host)?,
    };
    let new = link::Bridge {
        name: &conf.bridge,
        mtu: Some(mtu),
        vlan_filtering: conf.vlans.any(),
    };
    match host.execute(vec![new.request()]) {
        // A program that does not hold our lock has just created the bridge.
        Err(error) if error.is_already_exists() => {
            let link = links::require(host, &conf.bridge)?;
            return adopt(host, call, conf, link);
        }
        // A kernel without VLAN filtering returns the same error as one without bridges.
        Err(error) if new.vlan_filtering => return Err(kernel(error)),
        outcome => outcome.map_err(|error| new_link("bridge", error))?,
    }
    let link = links::require(host, &conf.bridge)?;
    links::disable_ipv6_autoconfiguration(&conf.bridge);
    // Setting the MAC pins it: see `super::mac`.
    let mac = mac::other_than(link.mac.unwrap_or_default());
    let mut changes = vec![
        link::set_alias(link.index, MARK),
        link::set_mac(link.index, mac),
    ];
    if let Some(is_on) = conf.multicast_snooping {
        changes.push(link::set_multicast_snooping(link.index, is_on));
    }
    if conf.promisc {
        changes.push(link::set_promisc(link.index, true));
    }
    changes.push(link::set_up(link.index));
    host.execute(changes).map_err(kernel)?;
    Ok(BridgeDevice {
        index: link.index,
        name: link.name,
        mac,
        mtu,
        // The kernel enables snooping by default.
        multicast_snooping: conf.multicast_snooping.unwrap_or(true),
        is_own: true,
        stp_delay: None,
    })
}

/// Undoes [`create`], unless another call has attached a port in the meantime.
fn delete_if_unused(name: &str) -> Result<()> {
    let _lock = Lock::host_exclusive()?;
    let mut host = Handle::new().map_err(kernel)?;
    let Some(bridge) = host.link(name).map_err(kernel)? else {
        return Ok(());
    };
    let links = host.links().map_err(kernel)?;
    let has_port = links.iter().any(|port| port.master == Some(bridge.index));
    if has_port {
        return Ok(());
    }
    host.execute(vec![link::delete(bridge.index)])
        .map_err(kernel)
}
