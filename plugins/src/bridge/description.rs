//! Reconstructs the rules of a recorded `bridge` ADD for [`crate::repair`].

use cni::{Call, Error, Result};
use ipnetwork::IpNetwork;
use netlink::Mac;

use super::conf::BridgeConf;
use super::port;
use crate::shared::contents::Contents;
use crate::shared::host_links::HostLinks;
use crate::shared::interface::check::{attachment_ips, is_container_interface, previous};
use crate::shared::source_check::{self, PodSources};
use crate::shared::{mac_spoof, masquerade};

/// Adds the attachment's rules to `contents`.
///
/// # Errors
/// If the configuration or the result is invalid.
pub fn describe(call: &Call, links: &HostLinks, contents: &mut Contents) -> Result<()> {
    let conf = BridgeConf::from_call(call)?;
    let result = previous(call)?;
    let addresses: Vec<IpNetwork> = attachment_ips(call, result).map(|ip| ip.address).collect();
    if conf.ip_masq {
        masquerade::describe(contents, call, &addresses);
    }
    if conf.mac_spoof_check {
        mac_spoof::describe(contents, call, container_mac(call)?);
    }
    if conf.source_check.is_some() {
        let sources = PodSources {
            mac: container_mac(call)?,
            addresses: &addresses.iter().map(IpNetwork::ip).collect::<Vec<_>>(),
            exemption: &conf.exemption,
        };
        let bridge = links.get(&conf.bridge);
        let is_snooping = bridge
            .and_then(|link| link.bridge.as_ref())
            .is_some_and(|info| info.multicast_snooping);
        let options = port::options(&conf, is_snooping, &result.routes);
        source_check::describe(contents, call, &sources, options);
    }
    Ok(())
}

/// Reads the container interface's MAC from the result of a recorded ADD.
fn container_mac(call: &Call) -> Result<Mac> {
    let mut interfaces = previous(call)?.interfaces.iter();
    let interface = interfaces.find(|entry| is_container_interface(call, entry));
    let mac = interface.and_then(|entry| entry.mac.as_ref()?.parse().ok());
    mac.ok_or_else(|| Error::invalid_config("its result has no MAC address: create the pod again"))
}
