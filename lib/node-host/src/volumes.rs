//! The file that tells the daemon which Docker containers keep data on this host.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The name of the file in `run_dir`. It contains a JSON list of [`ServiceWithVolume`].
pub const FILE: &str = "docker-volumes.json";

/// A Docker Compose container that has a writable volume. A container that is attached to several
/// networks has one entry for each network.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ServiceWithVolume {
    /// The container's first address in this entry's network.
    pub address: IpAddr,
    /// The container's name. Compose derives it from the project and service names, so it is the
    /// same on every host.
    pub container: String,
    /// The name of the service in the Compose file.
    pub service: String,
}
