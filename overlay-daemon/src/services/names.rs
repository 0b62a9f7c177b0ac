//! The names of the Services at an address, which the kernel's table does not contain.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use cni::files::{self, Limit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use services::{Compiler, Frontend, FrontendKind, Service, Snapshot};

use super::inputs::{OBJECTS_FILE, OWNERS_FILE};
use crate::config::Config;

/// What the objects say about an address, as `GET /services/at/ADDRESS` returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNames {
    /// Its frontends in order, each with `NAMESPACE/NAME:PORT`, or without a port that has no name.
    pub frontends: Vec<(Frontend, String)>,
    /// Whether it is in the range of the ClusterIPs.
    pub is_in_service_cidr: bool,
}

impl ServiceNames {
    /// From the copy on disk, which lags by up to two seconds. There are no names without it.
    pub fn stored(config: &Config, address: IpAddr) -> Self {
        let snapshot: Snapshot = read(&config.state_dir.join(OBJECTS_FILE));
        let mut compiler = Compiler::default();
        *compiler.next_environment_mut() = snapshot.environment;
        compiler.prefer_owners(read(&config.state_dir.join(OWNERS_FILE)));
        for (key, service) in snapshot.services {
            compiler.set_service(key, Some(service));
        }
        compiler.update();
        Self::of(&compiler, address)
    }

    /// Drops `compiler`, which can be a lock, before it searches the ports.
    pub(super) fn of(compiler: impl std::ops::Deref<Target = Compiler>, address: IpAddr) -> Self {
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
        Self {
            frontends: frontends.collect(),
            is_in_service_cidr,
        }
    }

    /// The name of a frontend, or its address and port if there is none.
    pub fn name(&self, frontend: Frontend) -> String {
        self.frontends
            .binary_search_by_key(&frontend, |(known, _)| *known)
            .map_or_else(
                |_| frontend.to_string(),
                |index| self.frontends[index].1.clone(),
            )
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
