//! The leases of the pods on this node.

use std::path::{Path, PathBuf};

use base::Problem;
use ipam::Lease;

/// The default directory of `host-local`.
const LEASE_DIRECTORY: &str = "/var/lib/cni/networks";

pub fn directory(network: &str) -> PathBuf {
    Path::new(LEASE_DIRECTORY).join(network)
}

/// Reads a network's leases, skipping leases from earlier boots, which count as free. Returns an
/// empty list before the first pod.
pub fn leases(network: &str) -> Result<Vec<Lease>, Problem> {
    let directory = directory(network);
    match ipam::read_current_leases(&directory) {
        Ok(leases) => Ok(leases),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Problem::new(
            directory.display(),
            format!("cannot read the leases: {error}"),
        )),
    }
}
