//! Saves, changes, restores and checks the pod's sysctls, and enforces the administrator's
//! allowlist.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use cni::{Error, Result, files};
use netlink::netns::Netns;
use netlink::sysctl;
use regex_lite::Regex;

use super::backup::Backup;
use super::conf::Sysctl;
use crate::shared::error::{Failures, ignore_missing, io_error, kernel};
use crate::shared::interface::check::check_failed;

/// One regular expression per line. If the file exists, every key must match one of them. The
/// reference plugin reads the same file.
const ALLOWLIST: &str = "/etc/cni/tuning/allowlist.conf";

/// Checks the keys against the allowlist.
///
/// # Errors
/// Code 7 for a key that is not allowed; code 5 if the allowlist cannot be read.
pub fn check_allowed(sysctls: &[Sysctl]) -> Result<()> {
    if sysctls.is_empty() {
        return Ok(());
    }
    let list = match files::read(Path::new(ALLOWLIST)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read", Path::new(ALLOWLIST), &error)),
    };
    for Sysctl { key, .. } in sysctls {
        if !is_listed(key, &list)? {
            return Err(Error::invalid_config(format!(
                "key {key:?} in \"sysctl\" is not allowed on this node: no line of {ALLOWLIST} matches it"
            )));
        }
    }
    Ok(())
}

/// Whether any line of the allowlist matches the key. Lines after the first match are not
/// validated.
fn is_listed(key: &str, list: &str) -> Result<bool> {
    for line in list.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let pattern = Regex::new(line).map_err(|error| {
            Error::invalid_config(format!(
                "{ALLOWLIST}: invalid regular expression {line:?}: {error}"
            ))
        })?;
        if pattern.is_match(key) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds the current values to the backup, unless it has values from an earlier ADD.
///
/// # Errors
/// Code 7 for a sysctl that does not exist.
pub fn save(netns: &Netns, sysctls: &[Sysctl], backup: &mut Backup) -> Result<()> {
    for_each(netns, sysctls, |sysctl| {
        if let Some(value) = other_value(sysctl)? {
            backup.sysctl.entry(sysctl.path.clone()).or_insert(value);
        }
        Ok(())
    })
}

/// Writes the values, even unchanged ones: a write to `net.ipv6.conf.all.disable_ipv6`, for
/// example, also changes each interface.
///
/// # Errors
/// If the kernel rejects a value.
pub fn apply(netns: &Netns, sysctls: &[Sysctl]) -> Result<()> {
    for_each(netns, sysctls, |sysctl| {
        let written = sysctl::set(&sysctl.path, &sysctl.value);
        // A read-only setting is fine if it already has the right value.
        let has_value = || sysctl::get(&sysctl.path).is_ok_and(|it| is_equal(&it, &sysctl.value));
        if written.is_err() && has_value() {
            return Ok(());
        }
        written
    })
}

/// Writes the saved values, by path. Sysctls of an interface that no longer exists are skipped.
///
/// # Errors
/// Any error of the kernel, after all values have been tried.
pub fn restore(netns: &Netns, saved: &BTreeMap<String, String>) -> Result<()> {
    if saved.is_empty() {
        return Ok(());
    }
    let write = || {
        let mut failures = Failures::default();
        for (path, value) in saved {
            failures.record(ignore_missing(sysctl::set(path, value)));
        }
        failures.into_result()
    };
    netns.run(write).map_err(kernel)?
}

/// Checks that the sysctls have the configured values.
///
/// # Errors
/// Code 999 for the first one that differs.
pub fn check(netns: &Netns, sysctls: &[Sysctl]) -> Result<()> {
    let mut difference = None;
    for_each(netns, sysctls, |sysctl| {
        if let Some(value) = other_value(sysctl)? {
            difference.get_or_insert((sysctl, value));
        }
        Ok(())
    })?;
    match difference {
        None => Ok(()),
        Some((Sysctl { path, value, .. }, found)) => Err(check_failed(format!(
            "sysctl {path} of the pod is {found:?} instead of {value:?}"
        ))),
    }
}

/// Calls `action` for each sysctl in the pod's network namespace, and stops at the first error.
fn for_each<'a>(
    netns: &Netns,
    sysctls: &'a [Sysctl],
    mut action: impl FnMut(&'a Sysctl) -> netlink::Result<()>,
) -> Result<()> {
    if sysctls.is_empty() {
        return Ok(());
    }
    let run = || {
        sysctls.iter().try_for_each(|sysctl| {
            action(sysctl).map_err(|error| {
                if error.is_not_found() {
                    Error::invalid_config(format!(
                        "invalid key {:?} in \"sysctl\": the kernel has no setting {}",
                        sysctl.key, sysctl.path
                    ))
                } else {
                    kernel(error)
                }
            })
        })
    };
    netns.run(run).map_err(kernel)?
}

/// Returns the current value if it differs from the configured one. Also returns `None` for an
/// unreadable setting: one that triggers an action, such as `net.ipv4.route.flush`, or an unset
/// `stable_secret`.
fn other_value(sysctl: &Sysctl) -> netlink::Result<Option<String>> {
    match sysctl::get(&sysctl.path) {
        Ok(value) => Ok(Some(value).filter(|value| !is_equal(value, &sysctl.value))),
        Err(error) if error.is_not_found() => Err(error),
        Err(_) if sysctl.path.ends_with("/stable_secret") => Ok(None),
        Err(netlink::Error::Io { source, .. })
            if source.kind() == io::ErrorKind::PermissionDenied =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Compares values regardless of white space: the kernel separates multiple values by tabs.
fn is_equal(found: &str, expected: &str) -> bool {
    found.split_whitespace().eq(expected.split_whitespace())
}
