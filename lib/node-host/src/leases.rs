//! The leases of the pods on this node.

use base::Problem;
use ipam::Lease;
pub use ipam::default_directory as directory;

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
