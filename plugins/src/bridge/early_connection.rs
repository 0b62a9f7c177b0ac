//! Connects the port before the pod has addresses, for an IPAM plugin such as `dhcp`.
//!
//! The port is never up without its guards. While the IPAM plugin runs, the source check has no
//! addresses to allow, so little besides DHCP requests gets through. The container interface stays
//! down unless the IPAM plugin brings it up.

use cni::{Call, Result};
use netlink::netns::Netns;
use netlink::{Handle, link};

use super::conf::BridgeConf;
use super::{guards, port};
use crate::shared::error::kernel;
use crate::shared::rules::LazyHandle;
use crate::shared::source_check::{PodSources, PortOptions};
use crate::shared::undo::Undo;
use crate::shared::veth::VethPair;
use crate::shared::{interface, links};

/// Strict, because the pod's routers aren't known yet and one of them may have a link-local
/// address.
const OPTIONS: PortOptions = PortOptions {
    is_quiet: false,
    is_strict: true,
};

/// Adds provisional guards, and brings the port up.
pub fn start<'a>(
    host: &mut Handle,
    nft: &mut LazyHandle,
    call: &'a Call,
    conf: &BridgeConf,
    veth: &VethPair,
    netns: &Netns,
    undo: &mut Undo<'a>,
) -> Result<()> {
    if conf.source_check.is_some() {
        let ignore = || interface::ignore_router_advertisements(&call.attachment.ifname);
        netns.run(ignore).map_err(kernel)??;
    }
    let sources = PodSources {
        mac: veth.container_mac,
        addresses: &[],
        exemption: &conf.exemption,
    };
    guards::add(nft, call, conf, &sources, || OPTIONS, undo)?;
    port::set_up(host, &veth.host_name)
}

/// Takes a guarded port back down, because the switch from provisional to final guards is not
/// atomic. Returns whether the IPAM plugin used the container interface, in which case the lease
/// may be tied to its MAC.
pub fn finish(host: &mut Handle, conf: &BridgeConf, veth: &VethPair) -> Result<bool> {
    let port = links::require(host, &veth.host_name)?;
    if conf.mac_spoof_check || conf.source_check.is_some() {
        host.execute(vec![link::set_down(port.index)])
            .map_err(kernel)?;
    }
    Ok(port.carrier)
}
