//! Calls the network's IPAM plugin: in-process if it is one of Heddle's, otherwise as a child
//! process.
//!
//! [`check`], [`del_with`], [`gc`] and [`status`] do nothing for a network without `ipam`. These
//! functions read only `ipam.type`, so that DEL and GC work with a configuration that ADD would
//! reject.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use cni::{AddResult, Call, Command, Error, Plugin, Result, delegate};

use crate::shared::error::Failures;
use crate::shared::undo::Undo;

/// The plugin types that are not IPAM plugins. Configured as `ipam`, they would delegate to each
/// other forever.
pub const INTERFACE_PLUGINS: &[&str] = &[
    "bandwidth",
    "bridge",
    "dummy",
    "firewall",
    "host-device",
    "ipvlan",
    "loopback",
    "macvlan",
    "portmap",
    "ptp",
    "sbr",
    "tap",
    "tuning",
    "vlan",
    "vrf",
];

#[derive(Clone)]
pub enum Ipam {
    Bundled(Bundled),
    /// An external binary in `CNI_PATH`, identified by its type.
    Executable(String),
}

/// An IPAM plugin that is part of this executable.
#[derive(Clone, Copy)]
pub enum Bundled {
    HostLocal,
    Static,
}

impl Bundled {
    fn named(name: &str) -> Option<Self> {
        match without_prefix(name) {
            "host-local" => Some(Self::HostLocal),
            "static" => Some(Self::Static),
            _ => None,
        }
    }

    fn plugin(self) -> &'static dyn Plugin {
        match self {
            Self::HostLocal => &::ipam::HostLocal,
            Self::Static => &::ipam::Static,
        }
    }
}

impl Ipam {
    /// Returns the plugin named by `ipam.type`, or `None` if the network has no `ipam`. A bundled
    /// plugin runs in-process if `CNI_PATH` has no binary of that name, or if that binary is this
    /// one or a copy of it.
    ///
    /// # Errors
    /// Code 7 if the plugin is neither bundled nor in `CNI_PATH`, or is not an IPAM plugin.
    pub fn from_conf(call: &Call) -> Result<Option<Self>> {
        let name = plugin_type(call)?;
        if name.is_empty() {
            return Ok(None);
        }
        if is_interface_plugin(&name) {
            return Err(Error::invalid_value(
                "ipam.type",
                name,
                "this is not an IPAM plugin: use \"host-local\", \"static\" or \"dhcp\"",
            ));
        }
        let ipam = match (delegate::find(call, &name), Bundled::named(&name)) {
            (Ok(path), Some(bundled)) if is_this_executable(&path) => Self::Bundled(bundled),
            (Ok(_), _) => Self::Executable(name),
            // A bundled plugin needs no file in `CNI_PATH`.
            (Err(_), Some(bundled)) => Self::Bundled(bundled),
            (Err(error), None) => return Err(error),
        };
        Ok(Some(ipam))
    }

    /// The plugin that `ipam.type` names.
    ///
    /// # Errors
    /// Same as [`from_conf`](Self::from_conf), and code 7 if the network has no `ipam`.
    pub fn required(call: &Call) -> Result<Self> {
        Self::from_conf(call)?.ok_or_else(missing)
    }

    /// Whether this is the bundled `host-local`, whose leases we can read.
    pub fn has_leases(&self) -> bool {
        matches!(self, Self::Bundled(Bundled::HostLocal))
    }

    /// Whether the plugin needs the interface to be in the pod and connected during ADD, as `dhcp`
    /// does. `host-local` and `static` never use the interface, whoever provides the binary.
    pub fn needs_interface(&self) -> bool {
        matches!(self, Self::Executable(name) if Bundled::named(name).is_none())
    }

    /// Whether the plugin releases its lease by sending a packet from the pod's interface.
    fn releases_through_interface(&self) -> bool {
        matches!(self, Self::Executable(name) if name.contains("dhcp"))
    }

    /// Allocates the attachment's addresses and assigns them to the result's interface at index
    /// `interface`. The addresses are released if ADD fails later.
    ///
    /// # Errors
    /// The plugin's error; code 7 if it returns no address.
    pub fn allocate<'a>(
        &self,
        call: &'a Call,
        interface: usize,
        undo: &mut Undo<'a>,
    ) -> Result<AddResult> {
        let result = self.add(call, interface, undo)?;
        if result.ips.is_empty() {
            return Err(Error::invalid_config(format!(
                "IPAM plugin {:?} returned missing IP config: configure an address or a range, or remove \"ipam\" for a layer 2 network",
                plugin_type(call)?
            )));
        }
        Ok(result)
    }

    /// Like [`allocate`](Self::allocate), but accepts a result without addresses.
    pub fn add<'a>(
        &self,
        call: &'a Call,
        interface: usize,
        undo: &mut Undo<'a>,
    ) -> Result<AddResult> {
        let release = move || del(call);
        let mut result = match self {
            // A bundled plugin leaves nothing behind when it fails. Running DEL would even be
            // harmful: the ADD may have failed because this attachment already has a lease, which
            // must be kept.
            Self::Bundled(bundled) => {
                let result = bundled.plugin().add(call)?;
                undo.push("the IPAM allocation", release);
                result
            }
            // Other plugins rely on DEL after a failed ADD (specification, section 4).
            Self::Executable(name) => {
                undo.push("the IPAM allocation", release);
                delegate::add(call, name)?
            }
        };
        for ip in &mut result.ips {
            ip.interface = Some(interface);
        }
        Ok(result)
    }

    /// Runs the plugin's DEL, and returns its error.
    pub fn release(&self, call: &Call) -> Result<()> {
        match self {
            Self::Bundled(bundled) => bundled.plugin().del(call),
            Self::Executable(name) => delegate::run(call, name, Command::Del),
        }
    }
}

/// Whether the network has an IPAM plugin.
///
/// # Errors
/// Code 7 if `ipam.type` is not a string.
pub fn is_configured(call: &Call) -> Result<bool> {
    plugin_type(call).map(|name| !name.is_empty())
}

/// Checks that the network has an IPAM plugin, for plugins that need an address.
///
/// # Errors
/// Code 7 if it has none.
pub fn require(call: &Call) -> Result<()> {
    if is_configured(call)? {
        return Ok(());
    }
    Err(missing())
}

pub fn check(call: &Call) -> Result<()> {
    match Ipam::from_conf(call)? {
        None => Ok(()),
        Some(Ipam::Bundled(bundled)) => bundled.plugin().check(call),
        Some(Ipam::Executable(name)) => delegate::run(call, &name, Command::Check),
    }
}

/// Handles DEL for an attachment: calls `detach` to remove its interface, and releases its
/// addresses. Each step runs even if the other fails.
///
/// The interface is removed first, so that no other pod gets an address that is still in use. The
/// exception is DHCP, which needs the interface to send its release.
pub fn del_with(call: &Call, detach: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut failures = Failures::default();
    match for_cleanup(call) {
        Ok(Some(ipam)) if ipam.releases_through_interface() => {
            failures.record(ipam.release(call));
            failures.record(detach());
        }
        found => {
            failures.record(detach());
            if let Some(ipam) = failures.record(found).flatten() {
                failures.record(ipam.release(call));
            }
        }
    }
    failures.into_result()
}

/// Runs the IPAM plugin's DEL, which releases the addresses.
fn del(call: &Call) -> Result<()> {
    for_cleanup(call)?.map_or(Ok(()), |ipam| ipam.release(call))
}

/// Runs the IPAM plugin's GC, which releases the addresses of stale attachments.
pub fn gc(call: &Call) -> Result<()> {
    match for_cleanup(call)? {
        None => Ok(()),
        Some(Ipam::Bundled(bundled)) => bundled.plugin().gc(call),
        Some(Ipam::Executable(name)) => delegate::run(call, &name, Command::Gc),
    }
}

pub fn status(call: &Call) -> Result<()> {
    match Ipam::from_conf(call)? {
        None => Ok(()),
        Some(Ipam::Bundled(bundled)) => bundled.plugin().status(call),
        Some(Ipam::Executable(name)) => delegate::run(call, &name, Command::Status),
    }
}

/// The plugin that DEL and GC call.
fn for_cleanup(call: &Call) -> Result<Option<Ipam>> {
    if is_interface_plugin(&plugin_type(call)?) {
        // ADD rejects this configuration, so there is nothing to release.
        return Ok(None);
    }
    Ipam::from_conf(call)
}

fn missing() -> Error {
    Error::invalid_config(
        "\"ipam\" is missing, but this plugin needs an address for the pod: configure an IPAM plugin such as {\"type\": \"host-local\", \"subnet\": \"10.1.2.0/24\"}",
    )
}

fn plugin_type(call: &Call) -> Result<String> {
    call.conf.parse_key(&["ipam", "type"])
}

fn is_interface_plugin(name: &str) -> bool {
    INTERFACE_PLUGINS.contains(&without_prefix(name))
}

/// Returns a plugin's standard name. Heddle's plugins are also installed as `heddle-<type>`.
fn without_prefix(name: &str) -> &str {
    name.strip_prefix("heddle-").unwrap_or(name)
}

/// Whether `path` is this binary or a copy of it. Returns false if we can't tell, which is safe:
/// executing the file is merely slower.
fn is_this_executable(path: &Path) -> bool {
    match (outline(path), outline(Path::new("/proc/self/exe"))) {
        (Ok(found), Ok(own)) => found == own,
        _ => false,
    }
}

/// A cheap fingerprint of a binary: its size and its ELF headers, which include the entry point and
/// the size of each segment.
fn outline(program: &Path) -> io::Result<(u64, [u8; 1024])> {
    let mut file = File::open(program)?;
    let mut headers = [0; 1024];
    file.read_exact(&mut headers)?;
    Ok((file.metadata()?.len(), headers))
}
