//! The names of the Services at an address, which the kernel's table does not contain.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use cni::files::{self, Limit};
use model::config::Config;
use model::socket::services::ServiceNames;
use serde::de::DeserializeOwned;
use services::{Compiler, Frontend, FrontendKind, Service, Snapshot};

use super::inputs::{OBJECTS_FILE, OWNERS_FILE};

/// The names at an address, from the copy on disk, which lags by up to two seconds. Empty if there is no copy.
pub fn stored_service_names(config: &Config, address: IpAddr) -> ServiceNames {
    let snapshot: Snapshot = read(&OBJECTS_FILE.path(&config.state_dir));
    let mut compiler = Compiler::default();
    *compiler.next_environment_mut() = snapshot.environment;
    compiler.prefer_owners(read(&OWNERS_FILE.path(&config.state_dir)));
    for (key, service) in snapshot.services {
        compiler.set_service(key, Some(service));
    }
    compiler.update();
    names_at(&compiler, address)
}

/// Drops `compiler`, which can be a lock, before it searches the ports.
pub(super) fn names_at(
    compiler: impl std::ops::Deref<Target = Compiler>,
    address: IpAddr,
) -> ServiceNames {
    let mut ranges = compiler.environment().service_cidrs.iter();
    let is_in_service_cidr = ranges.any(|range| range.contains(address));
    let owners: Vec<_> = compiler
        .routes()
        .filter(|(frontend, ..)| frontend.address == address)
        .filter_map(|(frontend, key, route)| {
            let service = Arc::clone(compiler.services().get(key)?);
            Some((frontend, route.kind, key.clone(), service))
        })
        .collect();
    drop(compiler);
    let frontends = owners.into_iter().map(|(frontend, kind, key, service)| {
        let name = match port_name(&service, frontend, kind) {
            "" => key.to_string(),
            port => format!("{key}:{port}"),
        };
        (frontend, name)
    });
    ServiceNames {
        frontends: frontends.collect(),
        is_in_service_cidr,
    }
}

fn port_name(service: &Service, frontend: Frontend, kind: FrontendKind) -> &str {
    let port = service.ports.iter().find(|port| {
        let number = if kind == FrontendKind::NodePort {
            port.node_port
        } else {
            Some(port.port.number)
        };
        (port.port.protocol, number) == (frontend.protocol, Some(frontend.port))
    });
    port.map_or("", |port| &port.port.name)
}

fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    let bytes = files::read_up_to(path, Limit::Large).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}
