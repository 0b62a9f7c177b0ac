//! `ipvlan`: connects the pod to the parent link's network, sharing the parent's MAC.

use cni::{AddResult, Call, Error, Plugin, Result};
use netlink::link::{IpVlanMode, NewLink};

use crate::shared::child_link::{ChildLink, ChildLinkConf, ChildMac};
use crate::shared::interface::check::check_failed;
use crate::shared::{ipam, pod_link, undo};

#[derive(Debug)]
pub struct Ipvlan;

const KIND: &str = "ipvlan";

/// The values of `mode`; the first is the default.
const MODES: [(&str, IpVlanMode); 3] = [
    ("l2", IpVlanMode::L2),
    ("l3", IpVlanMode::L3),
    ("l3s", IpVlanMode::L3S),
];

impl Plugin for Ipvlan {
    fn about(&self) -> &'static str {
        "CNI ipvlan plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let (_, mode) = parse_mode(call)?;
        let mut conf = ChildLinkConf::from_call(call)?;
        let previous = call.conf.prev_result.as_ref();
        if conf.parent.is_none()
            && let Some(previous) = previous
        {
            conf.parent = Some(only_interface(previous)?);
        }
        // In a chain without `ipam`, use the previous plugin's addresses.
        let has_ipam = ipam::is_configured(call)?;
        let addresses = previous.filter(|previous| !has_ipam && !previous.ips.is_empty());
        if addresses.is_none() {
            ipam::require(call)?;
        }
        let link = ChildLink {
            kind: KIND,
            mac: ChildMac::Inherited,
            request: |link: NewLink<'_>| link.ipvlan(mode),
        };
        undo::on_failure(|undo| conf.add(call, addresses, link, undo))
    }

    fn del(&self, call: &Call) -> Result<()> {
        pod_link::del(call, KIND)
    }

    fn check(&self, call: &Call) -> Result<()> {
        let (name, mode) = parse_mode(call)?;
        let eth = ChildLinkConf::from_call(call)?.check(call, KIND)?;
        if eth.ipvlan == Some(mode) {
            return Ok(());
        }
        Err(check_failed(format!(
            "{0} is not in mode {name}: run `ip link set {0} type ipvlan mode {name}` in the pod",
            eth.name
        )))
    }

    fn gc(&self, call: &Call) -> Result<()> {
        ipam::gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        parse_mode(call)?;
        ChildLinkConf::from_call(call)?.status(call, KIND)
    }
}

/// Parses `mode` and returns its entry in `MODES`. A missing or empty key selects the first entry.
fn parse_mode(call: &Call) -> Result<(&'static str, IpVlanMode)> {
    let mode: String = call.conf.parse_key(&["mode"])?;
    MODES
        .iter()
        .find(|(name, _)| mode.is_empty() || *name == mode)
        .copied()
        .ok_or_else(|| {
            Error::invalid_config(format!(
                "\"mode\": {mode:?} is not an ipvlan mode: write l2, l3 or l3s"
            ))
        })
}

/// The interface that the previous plugin created: the default parent link in a chain.
fn only_interface(previous: &AddResult) -> Result<String> {
    match previous.interfaces.as_slice() {
        [only] if !only.name.is_empty() => Ok(only.name.clone()),
        others => Err(Error::invalid_config(format!(
            "\"master\" is missing, and the previous plugin created {} interfaces, so the parent link is ambiguous: write its name",
            others.len()
        ))),
    }
}
