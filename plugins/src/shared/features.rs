//! STATUS: whether the kernel has the features that a configuration needs.
//!
//! Runtimes call STATUS every few seconds, and each probe creates a network namespace. So we cache
//! the features we find in a file that lasts until the next boot.

use std::io::Write;

use cni::files::{self, Limit};
use cni::{Code, Error, Result};
use netlink::features::{self, Feature};

use crate::shared::lock;

/// The cache file, which lists the features known to be present, one per line.
const FILE: &str = "features";

/// Checks that the kernel has the `needed` features. Also succeeds if they cannot be probed.
///
/// # Errors
/// Code 50 for the first feature that the kernel does not have.
pub fn require(needed: &[Feature]) -> Result<()> {
    // The file is only a cache. If we can't read it, we simply probe.
    let mut file = lock::open_file(FILE).ok();
    let mut bytes = Vec::new();
    if let Some(file) = &mut file {
        let _ = files::read_stream(file, Limit::Default, &mut bytes);
    }
    let present = String::from_utf8_lossy(&bytes);
    let is_unknown = |feature: &Feature| !present.lines().any(|name| name == feature.name);
    let unknown: Vec<_> = needed.iter().copied().filter(is_unknown).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    // If we can't probe, for example for lack of privileges, leave it to ADD to report a missing
    // feature.
    let Some(missing) = features::missing(&unknown) else {
        return Ok(());
    };
    if let Some(feature) = missing.first() {
        let message = format!("the kernel has no {}: {}", feature.name, feature.remedy());
        return Err(Error::new(Code::NotAvailable, message));
    }
    if let Some(file) = &mut file {
        let lines = unknown.iter().flat_map(|feature| [feature.name, "\n"]);
        // If this write fails, the next call just probes again.
        let _ = file.write_all(lines.collect::<String>().as_bytes());
    }
    Ok(())
}
