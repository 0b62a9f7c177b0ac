//! Code shared by `macvlan`, `ipvlan` and `vlan`: a link in the pod that sends and receives through
//! a parent link (configuration key `master`). The parent is on the host or in the pod.

use cni::{AddResult, Call, Code, Dns, Error, Result};
use netlink::link::NewLink;
use netlink::{Handle, Link, Mac, Request};
use serde::Deserialize;

use crate::shared::error::kernel;
use crate::shared::interface::check::{Expected, check_failed, compare, previous};
use crate::shared::ipam;
use crate::shared::keys::{self, RawDns};
use crate::shared::pod_link::{self, LinkNetns, PodLinkBuilder};
use crate::shared::undo::Undo;
use crate::shared::{lan_mac, uplink};

/// The common configuration keys, validated.
#[derive(Debug)]
pub struct ChildLinkConf {
    /// The parent link's name. `None` means the default route's link.
    pub parent: Option<String>,
    /// MTU in bytes. `None` means the parent link's MTU.
    mtu: Option<u32>,
    parent_netns: LinkNetns,
    /// DNS settings that override the IPAM plugin's.
    dns: Option<Dns>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    master: String,
    mtu: i64,
    link_in_container: bool,
    source_check: bool,
    dns: Option<RawDns>,
}

/// The properties of a new link that depend on the plugin.
pub struct ChildLink<F> {
    pub kind: &'static str,
    pub mac: ChildMac,
    /// Converts the common settings to the netlink request for this kind.
    pub request: F,
}

/// Where the MAC of a new link comes from.
#[derive(Clone, Copy, Debug)]
pub enum ChildMac {
    /// The kernel copies the parent's MAC.
    Inherited,
    Configured(Mac),
    /// Derived from the attachment, so every ADD yields the same MAC.
    Derived,
}

impl ChildLinkConf {
    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Code 7 for an invalid value, code 2 for `sourceCheck`.
    pub fn from_call(call: &Call) -> Result<Self> {
        let raw: Raw = call.conf.parse()?;
        if raw.source_check {
            return Err(Error::new(
                Code::UnsupportedField,
                "\"sourceCheck\" is only supported by bridge and ptp, because packets of this interface do not pass the host's network: check their sources on the switch",
            ));
        }
        Ok(Self {
            parent: Some(raw.master).filter(|name| !name.is_empty()),
            mtu: keys::mtu(raw.mtu, "that of the parent link")?,
            parent_netns: if raw.link_in_container {
                LinkNetns::Pod
            } else {
                LinkNetns::Host
            },
            dns: raw.dns.and_then(RawDns::replacement),
        })
    }

    /// Creates and configures the link. Uses the addresses in `previous` if given, and allocates
    /// new ones otherwise.
    ///
    /// # Errors
    /// Code 7 if the parent link doesn't exist or its MTU is less than `mtu`. See
    /// [`PodLinkBuilder`] for other errors.
    pub fn add<'a, F: FnOnce(NewLink<'_>) -> Request>(
        &self,
        call: &'a Call,
        previous: Option<&AddResult>,
        link: ChildLink<F>,
        undo: &mut Undo<'a>,
    ) -> Result<AddResult> {
        let mut builder = PodLinkBuilder::open(call)?;
        let parent = match self.parent_netns {
            LinkNetns::Pod => self.find_parent(&mut builder.pod)?,
            LinkNetns::Host => self.find_parent(&mut Handle::new().map_err(kernel)?)?,
        };
        // The kernel and the reference plugin let an ipvlan exceed its parent's MTU.
        if let Some(mtu) = self.mtu.filter(|mtu| *mtu > parent.mtu)
            && link.kind != "ipvlan"
        {
            return Err(Error::invalid_config(format!(
                "\"mtu\": {mtu} is more than the MTU of {0}: write at most {1}, or 0 for {1}",
                parent.name, parent.mtu
            )));
        }
        let mac = match link.mac {
            ChildMac::Inherited => None,
            ChildMac::Configured(mac) => Some(mac),
            ChildMac::Derived => Some(lan_mac::derive(
                call,
                builder.ipam.as_ref(),
                &parent.name,
                parent.mac,
            )),
        };
        let settings = NewLink {
            lower: Some(parent.index),
            mtu: self.mtu,
            mac,
            ..NewLink::default()
        };
        builder.create_link(self.parent_netns, settings, link.kind, link.request, undo)?;
        let mut result = match previous {
            Some(previous) => previous.clone(),
            None => builder.allocate(undo)?,
        };
        // The new link will be the only entry of the result's `interfaces`; addresses from
        // `previous` may refer to another index.
        for ip in &mut result.ips {
            ip.interface = Some(0);
        }
        builder.configure(result, self.dns.as_ref())
    }

    /// Compares the link with `prevResult`, and returns it for plugin-specific checks.
    ///
    /// # Errors
    /// Code 999 for the first difference.
    pub fn check(&self, call: &Call, kind: &str) -> Result<Link> {
        ipam::check(call)?;
        let (mut pod, eth) = compare(call, previous(call)?, Expected::up(kind))?;
        // Without `master`, the parent was whichever link had the default route during ADD. That
        // may have changed since, so we can't check it.
        if self.parent.is_some() {
            let parent = match self.parent_netns {
                LinkNetns::Pod => self.find_parent(&mut pod),
                LinkNetns::Host => self.find_parent(&mut Handle::new().map_err(kernel)?),
            };
            let parent = parent.map_err(|error| check_failed(error.msg))?;
            if eth.peer_index != lower_index(kind, &parent) {
                return Err(check_failed(format!(
                    "the parent link of {} is not {} any more: recreate the pod",
                    eth.name, parent.name
                )));
            }
        }
        Ok(eth)
    }

    /// Checks that ADD would find the parent link and that the kernel supports links of this kind.
    ///
    /// # Errors
    /// Code 50 if not.
    pub fn status(&self, call: &Call, kind: &'static str) -> Result<()> {
        pod_link::status(kind)?;
        // STATUS has no pod, so a parent link in the pod cannot be checked.
        if self.parent_netns == LinkNetns::Host {
            self.find_parent(&mut Handle::new().map_err(kernel)?)
                .map_err(|error| Error::new(Code::NotAvailable, error.msg))?;
        }
        ipam::status(call)
    }

    fn find_parent(&self, handle: &mut Handle) -> Result<Link> {
        let place = match self.parent_netns {
            LinkNetns::Pod => "pod",
            LinkNetns::Host => "host",
        };
        match &self.parent {
            Some(name) => handle.link(name).map_err(kernel)?.ok_or_else(|| {
                Error::invalid_config(format!(
                    "\"master\": the {place} has no link {name:?}: write the name of a link that `ip link` lists"
                ))
            }),
            None => uplink::link(handle)?.ok_or_else(|| {
                Error::invalid_config(format!(
                    "\"master\" is missing, and the {place} has no default route to select a link: write the name of a link"
                ))
            }),
        }
    }
}

/// The index of the link that the kernel actually uses as the parent. It doesn't stack a macvlan on
/// a macvlan or an ipvlan on an ipvlan, but uses the parent's own parent instead
/// (`macvlan_common_newlink`, `ipvlan_link_new`).
fn lower_index(kind: &str, parent: &Link) -> Option<u32> {
    match (kind, parent.kind.as_deref()) {
        ("macvlan", Some("macvlan" | "macvtap")) | ("ipvlan", Some("ipvlan" | "ipvtap")) => {
            parent.peer_index
        }
        _ => Some(parent.index),
    }
}
