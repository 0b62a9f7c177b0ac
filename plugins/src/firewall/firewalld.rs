//! firewalld over D-Bus: makes the pod's addresses sources of a zone, so that firewalld forwards
//! the packets that the zone accepts.
//!
//! firewalld doesn't know which pod a source belongs to, so `source_owners` records the
//! attachment's label for each address.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use cni::{Call, Code, Error, Result, identity};
use dbus::{Arguments, Bus, Method, Reply};
use netlink::nft::Handle;

use super::conf::{Backend, FirewallConf};
use super::source_owners;
use crate::shared::interface::check::check_failed;
use crate::shared::rules;
use crate::shared::{records, stale};

const BUS_NAME: &str = "org.fedoraproject.FirewallD1";
/// firewalld doesn't reply while it reloads, which can take a minute. kubelet gives up after two
/// minutes.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection to a running firewalld.
struct Firewalld(Bus);

/// Adds the pod's addresses to the zone if `backend` requires it.
///
/// # Errors
/// Code 11 if firewalld is required but not running; code 7 if it does not have the zone.
pub fn add(nft: &mut Handle, call: &Call, conf: &FirewallConf, addresses: &[IpAddr]) -> Result<()> {
    match Firewalld::for_runtime(conf.backend)? {
        Some(mut firewalld) => firewalld.add_sources(nft, call, &conf.zone, addresses),
        None => Ok(()),
    }
}

/// Re-adds the pod's addresses to the zone during a repair, if any are missing. Returns whether any
/// were missing.
///
/// # Errors
/// Same as [`add`]. D-Bus failures are always reported, so that the daemon tries again.
pub fn restore(
    nft: &mut Handle,
    call: &Call,
    conf: &FirewallConf,
    addresses: &[IpAddr],
) -> Result<bool> {
    let Some(mut firewalld) = Firewalld::for_backend(conf.backend)? else {
        return Ok(false);
    };
    let is_incomplete = firewalld.missing_source(&conf.zone, addresses)?.is_some();
    if is_incomplete {
        firewalld.add_sources(nft, call, &conf.zone, addresses)?;
    }
    Ok(is_incomplete)
}

/// Removes the attachment's addresses from their zone.
///
/// # Errors
/// If firewalld is running but does not reply.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let owner = rules::owner_comment(call);
    remove_owned(nft, |label| label == owner)
}

/// Removes the addresses of the network's stale attachments from their zone.
///
/// # Errors
/// If firewalld is running but does not reply.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    remove_owned(nft, stale::mark_filter(call, identity::COMMENT_MAX))
}

/// Removes the addresses whose owner label satisfies `is_owned` from their zone, then deletes their
/// ownership records.
fn remove_owned(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<()> {
    let addresses = source_owners::addresses(nft, &is_owned)?;
    if addresses.is_empty() {
        return Ok(());
    }
    let connected = match Firewalld::connect() {
        Ok(connected) => connected,
        // A broken bus must not block the pod's deletion. Keep the ownership records for GC.
        Err(error) => {
            cni::warn(format_args!("heddle: {error}"));
            return Ok(());
        }
    };
    // A stopped firewalld has no sources: they are not part of its permanent configuration.
    if let Some(mut firewalld) = connected {
        for address in addresses {
            let source = source(address);
            if let Reply::String(zone) = firewalld.call_zone("getZoneOfSource", &source.as_str())?
                && !zone.is_empty()
            {
                // The reply does not matter: a concurrent call may have removed the source.
                firewalld.call_zone("removeSource", &(zone.as_str(), source.as_str()))?;
            }
        }
    }
    source_owners::remove(nft, is_owned)
}

/// Checks that the pod's addresses are in the zone, if `backend` requires it.
///
/// # Errors
/// Code 999 for the first missing address.
pub fn check(conf: &FirewallConf, addresses: &[IpAddr]) -> Result<()> {
    let Some(mut firewalld) = Firewalld::for_runtime(conf.backend)? else {
        return Ok(());
    };
    match firewalld.missing_source(&conf.zone, addresses)? {
        None => Ok(()),
        Some(address) => Err(check_failed(format!(
            "{address} is not in firewalld zone {:?}: run `{}` after `firewall-cmd --reload`",
            conf.zone,
            records::repair_command()
        ))),
    }
}

/// Whether firewalld is running and has all addresses in the zone, whatever `backend` says.
pub fn has_sources(conf: &FirewallConf, addresses: &[IpAddr]) -> Result<bool> {
    match Firewalld::for_runtime(Backend::Auto)? {
        Some(mut firewalld) => Ok(firewalld.missing_source(&conf.zone, addresses)?.is_none()),
        None => Ok(false),
    }
}

/// Checks that firewalld is running if `backend` requires it.
///
/// # Errors
/// Code 50 if it is not.
pub fn status(conf: &FirewallConf) -> Result<()> {
    Firewalld::for_runtime(conf.backend)
        .map(drop)
        .map_err(|error| Error::new(Code::NotAvailable, error.msg))
}

impl Firewalld {
    /// Like [`Self::for_backend`], for calls from the container runtime. If detection fails,
    /// firewalld is assumed not to be running. A busy firewalld gets extra time to reply.
    fn for_runtime(backend: Backend) -> Result<Option<Self>> {
        let mut firewalld = match Self::for_backend(backend) {
            Err(error) if backend == Backend::Auto => {
                cni::warn(format_args!("heddle: {error}: assuming it is not running"));
                None
            }
            connected => connected?,
        };
        if let Some(Self(bus)) = &mut firewalld {
            bus.set_reply_timeout(RUNTIME_TIMEOUT).map_err(dbus_error)?;
        }
        Ok(firewalld)
    }

    /// Connects to firewalld. Returns `None` if the backend never uses firewalld, or if firewalld
    /// is optional and not running.
    fn for_backend(backend: Backend) -> Result<Option<Self>> {
        match backend {
            Backend::Nftables => Ok(None),
            Backend::Auto => Self::connect(),
            Backend::Firewalld => match Self::connect()? {
                Some(firewalld) => Ok(Some(firewalld)),
                None => Err(Error::new(
                    Code::TryAgainLater,
                    "firewalld is not running: start it, or remove the key \"backend\"",
                )),
            },
        }
    }

    /// `None` if firewalld is not running.
    fn connect() -> Result<Option<Self>> {
        let Some(mut bus) = Bus::connect().map_err(dbus_error)? else {
            return Ok(None);
        };
        let is_running = bus.has_owner(BUS_NAME).map_err(dbus_error)?;
        Ok(is_running.then_some(Self(bus)))
    }

    fn add_sources(
        &mut self,
        nft: &mut Handle,
        call: &Call,
        zone: &str,
        addresses: &[IpAddr],
    ) -> Result<()> {
        let owner = rules::owner_comment(call);
        for address in addresses {
            // Record the owner first, so that DEL can find the source after an interrupted ADD.
            source_owners::record(nft, &owner, *address)?;
            let reply = self.call_zone("addSource", &(zone, source(*address).as_str()))?;
            if let Some(error) = refusal(reply, zone, *address) {
                // The address may belong to another zone, and DEL must not remove it from there.
                source_owners::forget(nft, &owner, *address)?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// The first address that is not a source of the zone.
    fn missing_source(&mut self, zone: &str, addresses: &[IpAddr]) -> Result<Option<IpAddr>> {
        for address in addresses {
            let reply = self.call_zone("querySource", &(zone, source(*address).as_str()))?;
            if reply != Reply::Bool(true) {
                return Ok(Some(*address));
            }
        }
        Ok(None)
    }

    /// Calls a method on firewalld's zone interface. If the method itself fails, the error is
    /// returned as a [`Reply`].
    fn call_zone(&mut self, member: &str, arguments: &impl Arguments) -> Result<Reply> {
        let method = Method {
            destination: BUS_NAME,
            path: "/org/fedoraproject/FirewallD1",
            interface: "org.fedoraproject.FirewallD1.zone",
            member,
        };
        self.0.call(method, arguments).map_err(dbus_error)
    }
}

/// Converts an `addSource` reply to an error. Returns `None` if the address is now in the zone.
fn refusal(reply: Reply, zone: &str, address: IpAddr) -> Option<Error> {
    let Reply::Error { message } = reply else {
        return None;
    };
    // The message starts with firewalld's error code: `CODE: details`.
    match message.split(':').next() {
        // An earlier pod had the address.
        Some("ZONE_ALREADY_SET") => None,
        Some("INVALID_ZONE") => Some(Error::invalid_value(
            "firewalldZone",
            zone,
            "firewalld does not have this zone: create it, or use another one",
        )),
        _ => Some(Error::new(
            Code::Internal,
            format!("firewalld refuses to add {address} to zone {zone:?}: {message}"),
        )),
    }
}

/// The address in firewalld's notation.
fn source(address: IpAddr) -> String {
    let length = IpFamily::of(address).bits();
    format!("{address}/{length}")
}

fn dbus_error(error: io::Error) -> Error {
    Error::new(
        Code::TryAgainLater,
        format!("cannot call firewalld over D-Bus: {error}"),
    )
}
