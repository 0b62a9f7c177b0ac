//! `vlan`: connects the pod to one VLAN (IEEE 802.1Q) of the parent link.

use cni::{AddResult, Call, Error, Plugin, Result};
use netlink::link::NewLink;
use serde::Deserialize;

use crate::shared::child_link::{ChildLink, ChildLinkConf, ChildMac};
use crate::shared::interface::check::check_failed;
use crate::shared::{ipam, pod_link, undo};

#[derive(Debug)]
pub struct Vlan;

const KIND: &str = "vlan";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    vlan_id: i64,
}

impl Plugin for Vlan {
    fn about(&self) -> &'static str {
        "CNI vlan plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let (conf, id) = parse(call)?;
        let link = ChildLink {
            kind: KIND,
            mac: ChildMac::Inherited,
            request: |link: NewLink<'_>| link.vlan(id),
        };
        undo::on_failure(|undo| conf.add(call, None, link, undo))
    }

    fn del(&self, call: &Call) -> Result<()> {
        pod_link::del(call, KIND)
    }

    fn check(&self, call: &Call) -> Result<()> {
        let (conf, id) = parse(call)?;
        let eth = conf.check(call, KIND)?;
        match eth.vlan {
            Some(actual) if actual == id => Ok(()),
            actual => Err(check_failed(format!(
                "{} is in VLAN {} instead of {id}: recreate the pod",
                eth.name,
                actual.unwrap_or_default()
            ))),
        }
    }

    fn gc(&self, call: &Call) -> Result<()> {
        ipam::gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        let (conf, _) = parse(call)?;
        conf.status(call, KIND)
    }
}

/// The common keys, and the VLAN ID.
fn parse(call: &Call) -> Result<(ChildLinkConf, u16)> {
    let raw: Raw = call.conf.parse()?;
    let conf = ChildLinkConf::from_call(call)?;
    if conf.parent.is_none() {
        return Err(Error::invalid_config(
            "\"master\" is missing: write the name of the link that carries the VLAN",
        ));
    }
    match u16::try_from(raw.vlan_id) {
        Ok(id @ 0..=4094) => Ok((conf, id)),
        _ => Err(Error::invalid_config(format!(
            "\"vlanId\": {} is not a VLAN ID: write 0 to 4094",
            raw.vlan_id
        ))),
    }
}
