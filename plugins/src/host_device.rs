//! `host-device`: moves a network device of the host into the pod, and back on DEL.

mod conf;
mod host_network;
mod transfer;

use cni::{AddResult, Call, Plugin, Result};
use netlink::Handle;

use self::conf::HostDeviceConf;
use crate::shared::error::{Failures, ignore_existing, kernel};
use crate::shared::interface::check::{Expected, check_failed, compare, previous};
use crate::shared::pod_link::PodLinkBuilder;
use crate::shared::undo::{self, Undo};
use crate::shared::{interface, ipam, pod_netns};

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
            mtu: None,
            up: true,
        };
        let (_, eth) = compare(call, result, expected)?;
        // DEL needs the alias to give the device its former name back.
        match eth.alias {
            Some(_) => Ok(()),
            None => Err(check_failed(format!(
                "{0} has no alias any more, which contains its name on the host: run `ip link set {0} alias NAME` in the pod",
                eth.name
            ))),
        }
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
    let device = transfer::find_device(&mut host, &conf.device)?;
    // The addresses are allocated first: the move deletes the device's addresses and routes, so it
    // should not be in vain.
    let mut result = builder.allocate(undo)?;
    if let Some(device) = device {
        // The device's addresses, routes and routing rules on the host are read before the move
        // deletes them.
        let rules = if conf.use_interface_network {
            host_network::add_to_result(&mut host, &device, &mut result)?
        } else {
            Vec::new()
        };
        transfer::move_to_pod(&mut builder, device, undo)?;
        let result = builder.configure(result, conf.dns.as_ref())?;
        for rule in &rules {
            // The rule may exist: DEL leaves the rules in the pod, as the reference does.
            ignore_existing(builder.pod.execute(vec![rule.create()]))?;
        }
        return Ok(result);
    }
    // A device with a userspace driver has no link to move or to configure.
    result.interfaces = vec![interface::result_entry(call, None, None)?];
    if let Some(dns) = &conf.dns {
        result.dns = dns.clone();
    }
    Ok(result)
}
