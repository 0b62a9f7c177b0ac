//! `loopback`: brings up the pod's `lo`.

use base::IpFamily;
use cni::{AddResult, Call, Code, Error, Interface, IpConfig, Plugin, Result};
use netlink::{Handle, Link, Mac, link};

use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::{interface, pod_netns};

/// The `loopback` plugin. It has no configuration keys.
#[derive(Debug)]
pub struct Loopback;

impl Plugin for Loopback {
    fn about(&self) -> &'static str {
        "CNI loopback plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let netns = pod_netns::open(call)?;
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        let lo = find_lo(&mut pod)?;
        pod.execute(vec![link::set_up(lo.index)]).map_err(kernel)?;
        let addresses = pod.addresses(Some(lo.index)).map_err(kernel)?;
        if let Some(other) = addresses
            .iter()
            .find(|address| !address.network.ip().is_loopback())
        {
            return Err(Error::new(
                Code::InvalidEnvironment,
                format!(
                    "lo has the address {}, which is not a loopback address: delete it from the pod's lo",
                    other.network
                ),
            ));
        }
        // In a chain, the previous result is passed on unchanged: `lo` is not the pod's interface.
        if let Some(previous) = &call.conf.prev_result {
            return Ok(previous.clone());
        }
        // Report one address per family, IPv4 first, like the reference plugin.
        let mut ips = Vec::new();
        for family in IpFamily::ALL {
            let first = addresses
                .iter()
                .find(|address| IpFamily::of(address.network.ip()) == family);
            if let Some(address) = first {
                ips.push(IpConfig {
                    interface: Some(0),
                    address: address.network,
                    gateway: None,
                });
            }
        }
        Ok(AddResult {
            interfaces: vec![Interface {
                name: lo.name,
                ..interface::result_entry(call, Some(Mac::default()), Some(lo.mtu))?
            }],
            ips,
            ..AddResult::default()
        })
    }

    fn del(&self, call: &Call) -> Result<()> {
        let Some(netns) = pod_netns::open_if_exists(call)? else {
            return Ok(());
        };
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        let lo = find_lo(&mut pod)?;
        pod.execute(vec![link::set_down(lo.index)]).map_err(kernel)
    }

    fn check(&self, call: &Call) -> Result<()> {
        let mut pod = Handle::in_netns(&pod_netns::open(call)?).map_err(kernel)?;
        let lo = find_lo(&mut pod)?;
        if lo.up {
            return Ok(());
        }
        Err(check_failed(
            "lo is down: run `ip link set lo up` in the pod",
        ))
    }

    fn gc(&self, _call: &Call) -> Result<()> {
        Ok(())
    }

    fn status(&self, _call: &Call) -> Result<()> {
        Ok(())
    }
}

fn find_lo(pod: &mut Handle) -> Result<Link> {
    pod.link("lo")
        .map_err(kernel)?
        .ok_or_else(|| Error::new(Code::Internal, "the pod's network namespace has no lo"))
}
