//! The file in which the daemon lists the residents of some networks. It has two uses:
//!
//! - The Docker driver adds routes to a container's peers.
//! - If a container leaves a network while the daemon is stopped, the `bridge` plugin blocks the
//!   container's access to that network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;

use crate::files::{self, Durability, Limit};

/// The name of the file in `run_dir`.
pub const FILE: &str = "network-members.json";

/// The key of the entry that lists the nodes' own addresses. No network can have this name.
pub const HOSTS: &str = "-hosts";

/// The resident addresses, across all nodes, of each network that a local multi-interface container
/// is in. The default network is left out.
pub type NetworkResidents = BTreeMap<String, BTreeSet<IpAddr>>;

/// Reads the file. A missing file has no networks.
///
/// # Errors
/// If the file cannot be read or is damaged.
pub fn read(run_dir: &Path) -> io::Result<NetworkResidents> {
    let residents = files::read_json(&run_dir.join(FILE), Limit::Large)?;
    Ok(residents.unwrap_or_default())
}

/// Replaces the file, or removes it if there are no networks.
pub fn write(run_dir: &Path, residents: &NetworkResidents) -> io::Result<()> {
    let path = run_dir.join(FILE);
    if residents.is_empty() {
        return files::remove(&path);
    }
    let bytes = serde_json::to_vec(residents)?;
    files::replace(&path, &bytes, 0o644, Durability::None)
}
