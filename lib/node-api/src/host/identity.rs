//! The name and addresses that this node had when it last owned its CIDRs. They distinguish a
//! renamed host from a clone.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cni::files::{self, Limit};
use serde::{Deserialize, Serialize};

/// Reads the addresses of this host: `node_host::host_addresses`. It is called only if the stored
/// identity is in doubt.
pub type HostAddresses = fn() -> Vec<IpAddr>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIdentity {
    /// The node name.
    pub name: String,
    /// The underlay addresses.
    pub endpoints: Vec<IpAddr>,
}

impl StoredIdentity {
    pub fn path(state_dir: &Path) -> PathBuf {
        crate::state_files::NODE.path(state_dir)
    }

    /// Reads the stored identity; `None` if the file is missing or damaged.
    pub fn load(state_dir: &Path) -> Option<Self> {
        // The daemon logs a damaged file, and sets it aside, before it writes a new one.
        files::read_json(&Self::path(state_dir), Limit::Default).unwrap_or(None)
    }

    /// Whether the identity was stored on a different host: none of the stored addresses is in
    /// `addresses`. Returns false if this host has no global address, because then its network is
    /// not configured yet.
    pub fn is_elsewhere(&self, addresses: &[IpAddr]) -> bool {
        let is_global = |ip: &IpAddr| match ip {
            IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
            IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
        };
        addresses.iter().any(is_global) && !addresses.iter().any(|ip| self.endpoints.contains(ip))
    }
}

/// The node's name if `node_name` is unset. This is the stored name, even if the hostname has
/// changed. The hostname is used instead if the state comes from another host, or if `nodes_file`
/// lists that hostname.
pub fn default_name(
    state_dir: &Path,
    host_name: String,
    nodes_file: Option<&Path>,
    host_addresses: HostAddresses,
) -> String {
    let Some(stored) = StoredIdentity::load(state_dir) else {
        return host_name;
    };
    if stored.name == host_name || stored.is_elsewhere(&host_addresses()) {
        return host_name;
    }
    let is_host_name_listed =
        nodes_file.is_some_and(|file| listed_endpoints(file, &host_name).is_some());
    if is_host_name_listed {
        host_name
    } else {
        stored.name
    }
}

/// Whether the state was copied from a node with a different name and addresses. This node must not
/// use that node's keys and claims.
pub fn is_copied(state_dir: &Path, name: &str, host_addresses: HostAddresses) -> bool {
    StoredIdentity::load(state_dir)
        .is_some_and(|stored| stored.name != name && stored.is_elsewhere(&host_addresses()))
}

/// Detects a clone that kept the original's name. Returns the original's address, which is in the
/// stored identity and listed for `name` in `nodes_file`, but is not on this host.
pub fn listed_original(
    state_dir: &Path,
    name: &str,
    nodes_file: &Path,
    host_addresses: HostAddresses,
) -> Option<IpAddr> {
    let stored = StoredIdentity::load(state_dir)
        .filter(|stored| stored.name == name && stored.is_elsewhere(&host_addresses()))?;
    let mut listed = listed_endpoints(nodes_file, name)?.into_iter();
    listed.find(|ip| stored.endpoints.contains(ip))
}

/// The addresses that `nodes_file` lists for a node; `None` if the node is not listed. An
/// unreadable or invalid file also yields `None`, since the membership source reports that error.
fn listed_endpoints(nodes_file: &Path, name: &str) -> Option<Vec<IpAddr>> {
    // Each entry has the fields of `StoredIdentity`, plus others that are ignored.
    #[derive(Deserialize)]
    struct File {
        node: Vec<StoredIdentity>,
    }
    let text = super::nodes_file::read(nodes_file).ok()?;
    let file: File = toml::from_str(&text).ok()?;
    let entry = file.node.into_iter().find(|entry| entry.name == name)?;
    Some(entry.endpoints)
}
