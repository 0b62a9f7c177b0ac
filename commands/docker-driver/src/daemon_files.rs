//! The files in `run_dir` from which the daemon learns what only Docker knows about containers.
//!
//! One file maps each container's address to its `--dns` servers, if it has any. The other lists
//! the Compose services that have a writable volume.

use std::fs;
use std::path::Path;

use cni::files::{self, Durability};
use node_host::resolver_files::ChosenServers;
use node_host::volumes::{self, ServiceWithVolume};

use super::endpoint::Endpoint;
use super::error::Error;

/// Writes both files, or removes those that would be empty. `endpoints` must hold all of this
/// node's endpoints.
pub fn write(run_dir: &Path, endpoints: &[&Endpoint]) -> Result<(), Error> {
    let mut chosen = ChosenServers::default();
    let mut services = Vec::new();
    for endpoint in endpoints {
        let servers = endpoint.details.dns.clone().unwrap_or_default();
        if !servers.is_empty() {
            for (own, _) in endpoint.name_servers() {
                chosen.0.insert(own, servers.clone());
            }
        }
        services.extend(service_with_volume(endpoint));
    }
    let services = if services.is_empty() {
        String::new()
    } else {
        serde_json::to_string(&services)?
    };
    replace(&run_dir.join(ChosenServers::FILE), &chosen.to_string())?;
    replace(&run_dir.join(volumes::FILE), &services)
}

/// Whether one of the files mentions the endpoint.
pub fn mention(endpoint: &Endpoint) -> bool {
    let servers = endpoint.details.dns.as_ref();
    servers.is_some_and(|servers| !servers.is_empty()) || service_with_volume(endpoint).is_some()
}

fn service_with_volume(endpoint: &Endpoint) -> Option<ServiceWithVolume> {
    let description = endpoint.details.description.as_ref()?;
    Some(ServiceWithVolume {
        address: endpoint.ips().next()?.address.ip(),
        container: description.names.first()?.clone(),
        service: description.service_with_volume.clone()?,
    })
}

/// Writes `text` to the file, or removes the file if `text` is empty.
fn replace(path: &Path, text: &str) -> Result<(), Error> {
    if text.is_empty() {
        return files::remove(path).map_err(Error::io(format!("write {}", path.display())));
    }
    // An unreadable file is replaced.
    let is_current = fs::read_to_string(path).is_ok_and(|stored| stored == text);
    if is_current {
        return Ok(());
    }
    let written = files::replace(path, text.as_bytes(), 0o644, Durability::None);
    written.map_err(Error::io(format!("write {}", path.display())))
}
