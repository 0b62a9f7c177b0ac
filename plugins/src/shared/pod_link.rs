//! Container interfaces without a host end: created in the pod's network namespace, or moved to it.
//! The kernel deletes them with the namespace, so GC only has to release addresses.

use cni::identity::AttachmentKey;
use cni::{AddResult, Call, Code, Dns, Error, Result, identity};
use netlink::link::{self, NewLink};
use netlink::netns::Netns;
use netlink::{Handle, Link, Request};

use crate::shared::error::{kernel, unsupported_kind};
use crate::shared::interface::{self, ContainerInterface};
use crate::shared::ipam::{self, Ipam};
use crate::shared::undo::Undo;
use crate::shared::{link_removal, links, pod_netns};

/// Prefix of the alternative names that `host-device` uses to identify a device's attachment.
pub const MARK_PREFIX: &str = "heddle-";

/// The steps of an ADD that creates such an interface, in this order: [`open`](Self::open),
/// [`create_link`](Self::create_link) or [`adopt_link`](Self::adopt_link),
/// [`allocate`](Self::allocate), [`configure`](Self::configure).
pub struct PodLinkBuilder<'a> {
    pub call: &'a Call,
    /// The pod's network namespace.
    pub netns: Netns,
    /// A handle in that namespace.
    pub pod: Handle,
    pub ipam: Option<Ipam>,
}

/// The network namespace in which a link is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkNetns {
    /// The host's namespace, where the parent link is. The new link is then moved to the pod.
    Host,
    Pod,
}

impl<'a> PodLinkBuilder<'a> {
    /// Opens the pod's namespace and finds the IPAM plugin, if the network has one.
    ///
    /// # Errors
    /// Code 8 if `CNI_NETNS` is not a network namespace, code 4 if the pod already has an interface
    /// of that name, code 7 if the IPAM plugin does not exist.
    pub fn open(call: &'a Call) -> Result<Self> {
        let netns = pod_netns::open(call)?;
        let mut builder = Self {
            call,
            ipam: Ipam::from_conf(call)?,
            pod: Handle::in_netns(&netns).map_err(kernel)?,
            netns,
        };
        builder.require_unused_name()?;
        Ok(builder)
    }

    /// Checks that the pod has no interface of this name yet.
    ///
    /// # Errors
    /// Code 4 if the name is taken.
    pub fn require_unused_name(&mut self) -> Result<()> {
        let name = &self.call.attachment.ifname;
        match self.pod.link(name).map_err(kernel)? {
            Some(_) => Err(name_in_use(self.call)),
            None => Ok(()),
        }
    }

    /// Creates a link of the given kind. `request` converts the common settings to the netlink
    /// request for this kind.
    ///
    /// # Errors
    /// Code 4 if the pod already has an interface of that name; otherwise the kernel's error.
    pub fn create_link(
        &mut self,
        netns: LinkNetns,
        settings: NewLink<'_>,
        kind: &'static str,
        request: impl FnOnce(NewLink<'_>) -> Request,
        undo: &mut Undo<'a>,
    ) -> Result<()> {
        let call = self.call;
        let name = &call.attachment.ifname;
        let mark = links::alias(call);
        let temporary_name = temporary_name(call);
        let result = match netns {
            LinkNetns::Pod => {
                let new = NewLink { name, ..settings };
                self.pod
                    .execute(vec![request(new), link::set_alias_by_name(name, &mark)])
            }
            // The host may have its own link with the final name, so use a temporary name and
            // rename the link after the move.
            LinkNetns::Host => {
                let new = NewLink {
                    name: &temporary_name,
                    netns: Some(&self.netns),
                    ..settings
                };
                Handle::new().and_then(|mut host| host.execute(vec![request(new)]))
            }
        };
        match result {
            Err(error) if error.is_already_exists() => {
                self.require_unused_name()?;
                // The name is free, so it must be the VLAN ID that is taken (`vlan_check_real_dev`,
                // net/8021q/vlan.c).
                return Err(Error::invalid_config(format!(
                    "{error}: each VLAN of a parent link can have only one link, which another pod or the host uses: choose another \"vlanId\" or \"master\", or connect the pods by a bridge"
                )));
            }
            Err(error) if error.is_unknown_link_kind() => {
                return Err(unsupported_kind(kind, Code::Internal));
            }
            // Require an errno, because `is_busy` also covers errors that didn't come from the
            // kernel.
            Err(error) if error.errno().is_some() && error.is_busy() => {
                return Err(Error::invalid_config(format!(
                    "{error}: the parent link is a port of a bridge or bond, or is used exclusively by another link: choose another \"master\""
                )));
            }
            // The link may have been created even though a later request in the batch failed.
            Err(error) => {
                undo.push("the pod's link", move || delete(call, kind));
                return Err(kernel(error));
            }
            Ok(()) => undo.push("the pod's link", move || delete(call, kind)),
        }
        if netns == LinkNetns::Host {
            let index = links::require(&mut self.pod, &temporary_name)?.index;
            let changes = vec![link::set_alias(index, &mark), link::rename(index, name)];
            self.pod.execute(changes).map_err(kernel)?;
        }
        Ok(())
    }

    /// Marks a link that was created in the pod by other means, and arranges for it to be deleted
    /// if ADD fails. Returns its index.
    pub fn adopt_link(&mut self, kind: &'static str, undo: &mut Undo<'a>) -> Result<u32> {
        let call = self.call;
        undo.push("the pod's link", move || delete(call, kind));
        let index = links::require(&mut self.pod, &call.attachment.ifname)?.index;
        let set_mark = vec![link::set_alias(index, &links::alias(call))];
        self.pod.execute(set_mark).map_err(kernel)?;
        Ok(index)
    }

    /// Allocates the addresses; returns an empty result if the network has no IPAM plugin.
    ///
    /// The link is still down at this point, because the kernel announces only the addresses that a
    /// link has when it comes up. `dhcp` brings the link up itself.
    ///
    /// # Errors
    /// Same as [`Ipam::allocate`].
    pub fn allocate(&self, undo: &mut Undo<'a>) -> Result<AddResult> {
        match &self.ipam {
            // The link is the only entry of the result's `interfaces`, and so has index 0.
            Some(ipam) => ipam.allocate(self.call, 0, undo),
            None => Ok(AddResult::default()),
        }
    }

    /// Configures the interface according to `result` and brings it up. Returns `result` with the
    /// interface and `dns` added.
    pub fn configure(&mut self, mut result: AddResult, dns: Option<&Dns>) -> Result<AddResult> {
        let name = &self.call.attachment.ifname;
        if result.ips.is_empty() {
            let index = links::require(&mut self.pod, name)?.index;
            let up = vec![link::set_up(index)];
            self.pod.execute(up).map_err(kernel)?;
        } else {
            let interface = ContainerInterface {
                netns: &self.netns,
                name,
                duplicate_address_detection: false,
                subnet_via_gateway: false,
                ignore_router_advertisements: false,
                announce: true,
                mac: None,
            };
            // There is no host end, so the `connect` callback has nothing to do.
            interface.configure(&mut self.pod, &result, || Ok(()))?;
        }
        let link = links::require(&mut self.pod, name)?;
        result.interfaces = vec![interface::result_entry(
            self.call,
            link.mac,
            Some(link.mtu),
        )?];
        if let Some(dns) = dns {
            result.dns = dns.clone();
        }
        Ok(result)
    }
}

/// Handles DEL for a plugin that creates links of this kind: deletes the link and releases the
/// addresses.
///
/// # Errors
/// Everything that could not be removed. Missing objects are not an error.
pub fn del(call: &Call, kind: &str) -> Result<()> {
    ipam::del_with(call, || delete(call, kind))
}

/// Whether `host-device` moved the link into the pod, and so has to move it back.
fn is_host_device(link: &Link) -> bool {
    let mut names = link.alternative_names.iter();
    names.any(|name| name.starts_with(MARK_PREFIX))
}

/// Deletes the pod's link if it carries the attachment's mark, even if the network was renamed
/// since ADD. An unmarked link is deleted if it is of this kind, because the reference plugins set
/// no mark and the workload may have changed the alias.
fn delete(call: &Call, kind: &str) -> Result<()> {
    let Some(netns) = pod_netns::open_if_exists(call)? else {
        return Ok(());
    };
    let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
    let mark = links::alias(call);
    // After an interrupted ADD, the link can still have its temporary name.
    for name in [&temporary_name(call), &call.attachment.ifname] {
        let link = pod.link(name).map_err(kernel)?;
        let own = link.filter(
            |link| match link.alias.as_deref().and_then(AttachmentKey::of) {
                Some(key) => Some(key) == AttachmentKey::of(&mark),
                None => link.kind.as_deref() == Some(kind) && !is_host_device(link),
            },
        );
        if let Some(link) = own {
            netns
                .run(|| link_removal::delete(&mut pod, link.index))
                .map_err(kernel)??;
        }
    }
    Ok(())
}

/// STATUS: checks that the kernel supports links of this kind.
///
/// # Errors
/// Code 50 if it does not.
pub fn status(kind: &'static str) -> Result<()> {
    let is_supported = Handle::new().and_then(|mut host| host.supports_link_kind(kind));
    if is_supported.map_err(kernel)? {
        return Ok(());
    }
    Err(unsupported_kind(kind, Code::NotAvailable))
}

pub fn name_in_use(call: &Call) -> Error {
    Error::new(
        Code::InvalidEnvironment,
        format!(
            "CNI_IFNAME {}: container {} already has an interface of that name: run DEL first",
            call.attachment.ifname, call.attachment.container_id
        ),
    )
}

/// The link's name until it has moved into the pod: the attachment's host link name, with `temp` in
/// place of `veth`.
fn temporary_name(call: &Call) -> String {
    identity::host_link_name(&call.attachment).replacen("veth", "temp", 1)
}
