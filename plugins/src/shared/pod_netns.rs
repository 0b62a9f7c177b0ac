//! The pod's network namespace, which the runtime passes in `CNI_NETNS`.

use std::path::Path;

use cni::{Call, Code, Command, Error, Result};
use netlink::netns::Netns;

use crate::shared::error::kernel;

/// Opens the namespace for ADD and CHECK, which require it.
///
/// # Errors
/// Code 4 if `CNI_NETNS` is missing. Code 8 if it is not a network namespace, or if it is the
/// plugin's own namespace and `CNI_NETNS_OVERRIDE` is not set.
pub fn open(call: &Call) -> Result<Netns> {
    let path = path(call)?;
    let netns = Netns::open(path).map_err(|error| {
        Error::new(
            Code::InvalidNetns,
            format!("CNI_NETNS {}: {error}", path.display()),
        )
    })?;
    // For the other commands, the `cni` crate checks this before calling the plugin.
    if call.command == Command::Check && !call.netns_override && is_own(&netns)? {
        return Err(Error::new(
            Code::InvalidNetns,
            format!(
                "CNI_NETNS {} is the plugin's own network namespace, so the call would configure the host: pass the pod's network namespace, or set CNI_NETNS_OVERRIDE=1",
                path.display()
            ),
        ));
    }
    Ok(netns)
}

/// Opens the namespace for DEL, which must succeed without it. Returns `None` if `CNI_NETNS` is
/// empty, if the namespace is gone or its file is a plain file (both happen after a reboot), or if
/// it is the plugin's own namespace.
///
/// # Errors
/// If the namespace exists but cannot be opened.
pub fn open_if_exists(call: &Call) -> Result<Option<Netns>> {
    let Some(path) = call.netns.as_deref() else {
        return Ok(None);
    };
    match Netns::open(path) {
        Ok(netns) if call.netns_override || !is_own(&netns)? => Ok(Some(netns)),
        Ok(_) => Ok(None),
        Err(error) if error.is_not_netns() => Ok(None),
        Err(error) => Err(kernel(error)),
    }
}

/// The unmodified value of `CNI_NETNS`, as the result's `sandbox` must repeat it.
///
/// # Errors
/// Code 4 if it is missing.
pub fn path(call: &Call) -> Result<&Path> {
    call.netns.as_deref().ok_or_else(|| {
        Error::new(
            Code::InvalidEnvironment,
            "required env variables [CNI_NETNS] missing",
        )
    })
}

fn is_own(netns: &Netns) -> Result<bool> {
    Netns::current()
        .and_then(|own| own.is_same(netns))
        .map_err(kernel)
}
