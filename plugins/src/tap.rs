//! `tap`: an interface in the pod through which a program, such as a virtual machine, sends and
//! receives Ethernet frames.

use cni::{AddResult, Call, Code, Dns, Error, Plugin, Result, identity};
use netlink::{Mac, link, tap};
use serde::Deserialize;

use crate::shared::error::{kernel, unsupported_kind};
use crate::shared::interface::check::{Expected, compare, previous};
use crate::shared::ipam;
use crate::shared::keys::{self, MacSource, RawDns, RawMac};
use crate::shared::lock::Lock;
use crate::shared::pod_link::{self, PodLinkBuilder};
use crate::shared::undo::{self, Undo};

#[derive(Debug)]
pub struct Tap;

/// The kernel's link kind for TAP devices.
const KIND: &str = "tun";

#[derive(Debug)]
struct TapConf {
    /// In bytes; `None` for the kernel's default, 1500.
    mtu: Option<u32>,
    mac: Option<Mac>,
    /// Whether the program can open several queues, one per thread.
    multi_queue: bool,
    /// The user and group that may use the device without `CAP_NET_ADMIN`. `None` allows any.
    owner: Option<u32>,
    group: Option<u32>,
    selinux_label: Option<String>,
    /// A bridge inside the pod to attach the device to.
    bridge: Option<String>,
    /// DNS settings that override the IPAM plugin's.
    dns: Option<Dns>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    multi_queue: bool,
    mtu: i64,
    mac: Option<String>,
    owner: Option<u32>,
    group: Option<u32>,
    selinux_context: String,
    bridge: String,
    dns: Option<RawDns>,
    runtime_config: RawMac,
}

impl TapConf {
    fn from_call(call: &Call) -> Result<Self> {
        let raw: Raw = call.conf.parse()?;
        Ok(Self {
            mtu: keys::mtu(raw.mtu, "1500")?,
            mac: keys::mac([
                MacSource::Key("runtimeConfig.mac", raw.runtime_config.mac),
                keys::mac_from_cni_args(call)?,
                MacSource::Key("mac", raw.mac),
            ])?,
            multi_queue: raw.multi_queue,
            owner: raw.owner,
            group: raw.group,
            selinux_label: Some(raw.selinux_context).filter(|label| !label.is_empty()),
            bridge: Some(raw.bridge).filter(|name| !name.is_empty()),
            dns: raw.dns.and_then(RawDns::replacement),
        })
    }
}

impl Plugin for Tap {
    fn about(&self) -> &'static str {
        "CNI tap plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = TapConf::from_call(call)?;
        undo::on_failure(|undo| add(call, &conf, undo))
    }

    fn del(&self, call: &Call) -> Result<()> {
        pod_link::del(call, KIND)
    }

    fn check(&self, call: &Call) -> Result<()> {
        TapConf::from_call(call)?;
        ipam::check(call)?;
        compare(call, previous(call)?, Expected::up(KIND)).map(drop)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        ipam::gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        TapConf::from_call(call)?;
        if !tap::is_supported().map_err(kernel)? {
            return Err(unsupported_kind(KIND, Code::NotAvailable));
        }
        ipam::status(call)
    }
}

fn add<'a>(call: &'a Call, conf: &TapConf, undo: &mut Undo<'a>) -> Result<AddResult> {
    let mut builder = PodLinkBuilder::open(call)?;
    // `/dev/net/tun` opens an existing device with the same name instead of failing. The lock keeps
    // two concurrent calls from both finding the name unused.
    let lock = Lock::container(&call.attachment)?;
    builder.require_unused_name()?;
    let device = tap::Tap {
        name: &call.attachment.ifname,
        multi_queue: conf.multi_queue,
        label: conf.selinux_label.as_deref(),
        owner: conf.owner,
        group: conf.group,
    };
    let created = builder.netns.run(|| device.create()).map_err(kernel)?;
    match created {
        Ok(()) => {}
        Err(error) if error.is_already_exists() => return Err(pod_link::name_in_use(call)),
        // The kernel has no `/dev/net/tun`.
        Err(error) if error.is_not_found() => {
            return Err(unsupported_kind(KIND, Code::Internal));
        }
        Err(error) => return Err(kernel(error)),
    }
    let index = builder.adopt_link(KIND, undo)?;
    drop(lock);
    let mac = conf
        .mac
        .unwrap_or_else(|| Mac::from(identity::mac(&call.attachment, "container")));
    let mut changes = vec![link::set_mac(index, mac)];
    if let Some(mtu) = conf.mtu {
        changes.push(link::set_mtu(index, mtu));
    }
    if let Some(name) = &conf.bridge {
        let bridge = builder.pod.link(name).map_err(kernel)?;
        let bridge = bridge.ok_or_else(|| {
            Error::invalid_config(format!(
                "\"bridge\": the pod has no link {name:?}: create the bridge before this interface"
            ))
        })?;
        changes.push(link::set_master(index, Some(bridge.index)));
    }
    builder.pod.execute(changes).map_err(kernel)?;
    let result = builder.allocate(undo)?;
    builder.configure(result, conf.dns.as_ref())
}
