//! `host-device`: moves one of the host's network devices into the pod, and back again on DEL.

mod conf;
mod host_network;
mod transfer;

use cni::{AddResult, Call, Plugin, Result};
use netlink::Handle;

use self::conf::HostDeviceConf;
use self::host_network::HostNetwork;
use crate::shared::error::{Failures, kernel};
use crate::shared::interface::check::{Expected, compare, previous};
use crate::shared::ipam::{self, Ipam};
use crate::shared::pod_link::PodLinkBuilder;
use crate::shared::undo::{self, Undo};
use crate::shared::{interface, pod_netns};

#[derive(Debug)]
pub struct HostDevice;

impl Plugin for HostDevice {
    fn about(&self) -> &'static str {
        "CNI host-device plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = HostDeviceConf::from_call(call)?;
        undo::on_failure(|undo| add(call, &conf, undo))
    }

    /// Identifies the device by its alias and alternative name, because the configuration may have
    /// changed since ADD.
    fn del(&self, call: &Call) -> Result<()> {
        ipam::del_with(call, || transfer::return_to_host(call))
    }

    fn check(&self, call: &Call) -> Result<()> {
        ipam::check(call)?;
        let result = previous(call)?;
        // A device with a userspace driver has no link to check. The result of ADD then contains no
        // MAC.
        let entry = result
            .interfaces
            .iter()
            .find(|entry| entry.name == call.attachment.ifname);
        if entry.is_some_and(|entry| entry.mac.is_none()) {
            return pod_netns::open(call).map(drop);
        }
        let expected = Expected {
            kind: None,
            up: true,
        };
        compare(call, result, expected).map(drop)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(transfer::gc(call));
        failures.record(ipam::gc(call));
        failures.into_result()
    }

    /// Does not check the device: it is normally in a pod already.
    fn status(&self, call: &Call) -> Result<()> {
        ipam::status(call)
    }
}

fn add<'a>(call: &'a Call, conf: &HostDeviceConf, undo: &mut Undo<'a>) -> Result<AddResult> {
    let mut builder = PodLinkBuilder::open(call)?;
    let mut host = Handle::new().map_err(kernel)?;
    let Some(device) = transfer::find_device(&mut host, &conf.device)? else {
        // A device with a userspace driver has no link to move or to configure.
        let mut result = builder.allocate(undo)?;
        result.interfaces = vec![interface::result_entry(call, None, None)?];
        if let Some(dns) = &conf.dns {
            result.dns = dns.clone();
        }
        return Ok(result);
    };
    // Moving the device deletes its addresses and routes, so allocate first unless the IPAM plugin
    // needs the interface.
    let moves_first = builder.ipam.as_ref().is_some_and(Ipam::needs_interface);
    let network = if conf.use_interface_network || moves_first {
        Some(HostNetwork::save(&mut host, &device, undo)?)
    } else {
        None
    };
    let mut result;
    if moves_first {
        transfer::move_to_pod(&mut builder, device, undo)?;
        result = allocate(&builder, conf, undo)?;
    } else {
        result = allocate(&builder, conf, undo)?;
        transfer::move_to_pod(&mut builder, device, undo)?;
    }
    let Some(network) = network.filter(|_| conf.use_interface_network) else {
        return builder.configure(result, conf.dns.as_ref());
    };
    result.ips.extend(network.result_ips());
    let mut result = builder.configure(result, conf.dns.as_ref())?;
    network.add_routing(&mut builder.pod, &call.attachment.ifname)?;
    result.routes.extend(network.result_routes());
    Ok(result)
}

fn allocate<'a>(
    builder: &PodLinkBuilder<'a>,
    conf: &HostDeviceConf,
    undo: &mut Undo<'a>,
) -> Result<AddResult> {
    match &builder.ipam {
        // The device brings its own addresses, so the IPAM plugin may contribute only routes.
        Some(ipam) if conf.use_interface_network => ipam.add(builder.call, 0, undo),
        _ => builder.allocate(undo),
    }
}
