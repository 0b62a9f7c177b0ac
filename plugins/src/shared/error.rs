//! Converts kernel and file errors into CNI errors, and collects errors during DEL and GC.

use std::io;
use std::path::Path;

use cni::{Code, Error, Result, files};

/// Converts a kernel error into a CNI error: code 11 (try again later) if the kernel was busy,
/// otherwise 999.
pub fn kernel(error: netlink::Error) -> Error {
    let code = if error.is_busy() {
        Code::TryAgainLater
    } else {
        Code::Internal
    };
    Error::new(code, error.to_string())
}

pub fn unsupported_kind(kind: &str, code: Code) -> Error {
    let module = if kind == "vlan" { "8021q" } else { kind };
    Error::new(
        code,
        format!(
            "this kernel does not support {kind} links: load the module with `modprobe {module}`, or use a kernel with this feature"
        ),
    )
}

/// Converts the error of a request that creates a link of this kind.
pub fn new_link(kind: &str, error: netlink::Error) -> Error {
    if error.is_unknown_link_kind() {
        unsupported_kind(kind, Code::Internal)
    } else {
        kernel(error)
    }
}

/// Converts an error from a sysctl that exists on every kernel with IPv6.
pub fn ipv6_sysctl(error: netlink::Error) -> Error {
    if error.is_not_found() {
        Error::invalid_config(
            "this kernel has no IPv6: remove the IPv6 addresses from \"ipam\", or boot without ipv6.disable=1",
        )
    } else {
        kernel(error)
    }
}

pub fn io_error(action: &str, path: &Path, error: &io::Error) -> Error {
    Error::new(
        Code::Io,
        format!("cannot {action} {}: {error}", path.display()),
    )
}

/// Removes a file that may be gone already.
pub fn remove_file(path: &Path) -> Result<()> {
    match files::remove(path) {
        // A read-only file system reports an error even for a missing file, so fail only if the
        // file is still there.
        Err(error) if path.exists() => Err(io_error("remove", path, &error)),
        _ => Ok(()),
    }
}

/// Treats "not found" as success, for the removal of an object that may be gone already.
///
/// # Errors
/// Any other kernel error.
pub fn ignore_missing(result: netlink::Result<()>) -> Result<()> {
    match result {
        Err(error) if !error.is_not_found() => Err(kernel(error)),
        _ => Ok(()),
    }
}

/// Treats "already exists" as success, for the creation of an object that may be there already.
///
/// # Errors
/// Any other kernel error.
pub fn ignore_existing(result: netlink::Result<()>) -> Result<()> {
    match result {
        Err(error) if !error.is_already_exists() => Err(kernel(error)),
        _ => Ok(()),
    }
}

/// Treats a failure caused by a concurrent change of the ruleset as success. Use this for cleanups,
/// which can be left to the call that changed the ruleset.
pub fn ignore_concurrent_change(result: netlink::Result<()>) -> Result<()> {
    match result {
        Err(error) if !error.is_concurrent_change() => Err(kernel(error)),
        _ => Ok(()),
    }
}

/// Collects errors during a DEL or GC, which carry on with the next step when one fails.
#[derive(Debug, Default)]
pub struct Failures(pub Vec<Error>);

impl Failures {
    /// Returns the step's value if it succeeded. Otherwise records its error and returns `None`.
    pub fn record<T>(&mut self, step: Result<T>) -> Option<T> {
        step.map_err(|error| self.0.push(error)).ok()
    }

    /// Combines all errors into one.
    ///
    /// # Errors
    /// The first recorded error, with the others in its `details`.
    pub fn into_result(self) -> Result<()> {
        let mut errors = self.0.into_iter();
        let Some(mut first) = errors.next() else {
            return Ok(());
        };
        for error in errors {
            append_details(&mut first, &error.to_string());
        }
        Err(first)
    }
}

/// Appends `text` to the details of `error`, separated by a semicolon.
pub fn append_details(error: &mut Error, text: &str) {
    if !error.details.is_empty() {
        error.details.push_str("; ");
    }
    error.details.push_str(text);
}
