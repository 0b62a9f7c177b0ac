//! `macvlan`: connects the pod to the parent link's network, with a MAC of its own.

use cni::{AddResult, Call, Error, Plugin, Result};
use netlink::Mac;
use netlink::link::{MacVlanMode, NewLink};
use serde::Deserialize;

use crate::shared::child_link::{ChildLink, ChildLinkConf, ChildMac};
use crate::shared::interface::check::check_failed;
use crate::shared::keys::{self, MacSource, RawMac};
use crate::shared::{ipam, pod_link, undo};

#[derive(Debug)]
pub struct Macvlan;

const KIND: &str = "macvlan";

/// The values of `mode`; the first is the default.
const MODES: [(&str, MacVlanMode); 4] = [
    ("bridge", MacVlanMode::Bridge),
    ("private", MacVlanMode::Private),
    ("vepa", MacVlanMode::Vepa),
    ("passthru", MacVlanMode::Passthrough),
];

/// The validated macvlan-specific keys.
struct MacvlanConf {
    /// The entry in `MODES` selected by `mode`.
    mode: (&'static str, MacVlanMode),
    mac: Option<Mac>,
    /// Length of the broadcast queue, in packets; `None` for the kernel's default.
    broadcast_queue: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Raw {
    mode: String,
    mac: Option<String>,
    bcqueuelen: u32,
    #[serde(rename = "runtimeConfig")]
    runtime_config: RawMac,
}

impl MacvlanConf {
    fn from_call(call: &Call) -> Result<Self> {
        let raw: Raw = call.conf.parse()?;
        let mode = MODES
            .iter()
            .find(|(name, _)| raw.mode.is_empty() || *name == raw.mode);
        Ok(Self {
            mode: *mode.ok_or_else(|| {
                Error::invalid_config(format!(
                    "\"mode\": {:?} is not a macvlan mode: write bridge, private, vepa or passthru",
                    raw.mode
                ))
            })?,
            mac: keys::mac([
                MacSource::Key("runtimeConfig.mac", raw.runtime_config.mac),
                keys::mac_from_cni_args(call)?,
                MacSource::Key("mac", raw.mac),
            ])?,
            broadcast_queue: Some(raw.bcqueuelen).filter(|length| *length != 0),
        })
    }
}

impl Plugin for Macvlan {
    fn about(&self) -> &'static str {
        "CNI macvlan plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = ChildLinkConf::from_call(call)?;
        let macvlan = MacvlanConf::from_call(call)?;
        let (_, mode) = macvlan.mode;
        let mac = match macvlan.mac {
            Some(mac) => ChildMac::Configured(mac),
            // In passthru mode, setting a MAC would change the parent link's MAC, even beyond DEL.
            None if mode == MacVlanMode::Passthrough => ChildMac::Inherited,
            None => ChildMac::Derived,
        };
        let link = ChildLink {
            kind: KIND,
            mac,
            request: |link: NewLink<'_>| link.macvlan(mode, macvlan.broadcast_queue),
        };
        undo::on_failure(|undo| conf.add(call, None, link, undo))
    }

    fn del(&self, call: &Call) -> Result<()> {
        pod_link::del(call, KIND)
    }

    fn check(&self, call: &Call) -> Result<()> {
        let conf = ChildLinkConf::from_call(call)?;
        let (name, mode) = MacvlanConf::from_call(call)?.mode;
        let eth = conf.check(call, KIND)?;
        if eth.macvlan == Some(mode) {
            return Ok(());
        }
        Err(check_failed(format!(
            "{0} is not in mode {name}: run `ip link set {0} type macvlan mode {name}` in the pod",
            eth.name
        )))
    }

    fn gc(&self, call: &Call) -> Result<()> {
        ipam::gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        MacvlanConf::from_call(call)?;
        ChildLinkConf::from_call(call)?.status(call, KIND)
    }
}
