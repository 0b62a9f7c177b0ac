//! The file that tells the daemon which Docker containers keep data on this host.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The name of the file in `run_dir`. It contains a JSON list of [`ServiceWithVolume`].
pub const FILE: &str = "docker-volumes.json";

/// A Compose container with a writable volume, in one of its networks.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ServiceWithVolume {
    /// An address of the container.
    pub address: IpAddr,
    /// The name of the container. Compose derives it from project and service, so it is the same on
    /// each host.
    pub container: String,
    /// The name of the service in the Compose file.
    pub service: String,
}
