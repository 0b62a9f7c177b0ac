//! A VLAN's gateway interface, `<bridge>.<vlan>`. It is one end of a veth pair on the host; the
//! other end is an access port in the VLAN. All pods in the VLAN share it, so DEL leaves it in
//! place.

use cni::{Attachment, Error, Interface, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Link, Mac, link};

use super::conf::BridgeConf;
use super::device::BridgeDevice;
use super::mark::MARK;
use crate::shared::error::{ignore_existing, kernel};
use crate::shared::{interface, links};

/// Finds or creates the interface. Returns its index and its entry in the result.
///
/// # Errors
/// Code 7 if the name is too long for an interface; otherwise the kernel's error.
pub fn ensure(
    host: &mut Handle,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    vlan: u16,
) -> Result<(u32, Interface)> {
    let name = format!("{}.{vlan}", bridge.name);
    cni::check_interface_name(&name).map_err(|error| {
        Error::invalid_config(format!(
                "\"bridge\": {:?} with \"vlan\": {vlan}: cannot create the gateway interface {name:?}: {}",
                bridge.name, error.msg
            ),
        )
    })?;
    let link = match host.link(&name).map_err(kernel)? {
        Some(link) => link,
        None => create(host, conf, bridge, vlan, &name)?,
    };
    let entry = interface::host_entry(&name, link.mac, Some(link.mtu));
    Ok((link.index, entry))
}

/// Creates the veth pair and returns the end called `name`. The other end becomes an access port in
/// the VLAN.
fn create(
    host: &mut Handle,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    vlan: u16,
    name: &str,
) -> Result<Link> {
    // The pair doesn't belong to a pod, but we derive its port name and MACs as if it were an
    // attachment.
    let attachment = Attachment {
        container_id: bridge.name.clone(),
        ifname: name.to_owned(),
    };
    let port = identity::host_link_name(&attachment);
    // Other hosts on the VLAN have a gateway interface with the same name, so mix in the bridge's
    // MAC to keep ours unique.
    let gateway_end = format!("gateway on {}", bridge.mac);
    let veth = link::Veth {
        name: &port,
        peer_name: name,
        peer_netns: &Netns::current().map_err(kernel)?,
        mtu: Some(bridge.mtu),
        mac: Mac::from(identity::mac(&attachment, "port")),
        peer_mac: Mac::from(identity::mac(&attachment, &gateway_end)),
        master: Some(bridge.index),
        up: true,
    };
    // A concurrent ADD may have created the pair.
    ignore_existing(host.execute(vec![veth.request()]))?;
    let index = links::require(host, &port)?.index;
    let gateway = links::require(host, name)?.index;
    let mut batch = super::port::leave_default_vlan(host, index, &conf.vlans)?;
    batch.push(link::PortVlan::add_pvid(index, vlan));
    // The alias marks a device that Heddle has created for all pods.
    batch.push(link::set_alias(index, MARK));
    batch.push(link::set_up(gateway));
    host.execute(batch).map_err(kernel)?;
    links::require(host, name)
}
