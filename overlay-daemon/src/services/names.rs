//! The names of the Services at an address, which the kernel's table does not contain.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_client::stored_objects;
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::state_files;
use node_host::state_file::{self, IfDamaged};
use services::api::{ApiService, ApiServiceCidr};
use services::{Compiler, Frontend, FrontendKind, Service};
use tracing::debug;

use super::environment;
use super::settings::service_settings;
use crate::membership::kubernetes::facts::stored_node_facts;

/// Looks up the names at an address in the on-disk copies, which lag by a few seconds. Returns no
/// names if there are no copies.
pub fn stored_service_names(config: &Config, address: IpAddr) -> ServiceNames {
    let compiler = compile_journals(config).unwrap_or_default();
    names_at(&compiler, address)
}

/// Compiles the Services from the on-disk journals, without their EndpointSlices. Returns `None` if
/// a journal is missing or unreadable. The ServiceCIDR journal only exists if the `services`
/// setting is on.
fn compile_journals(config: &Config) -> Option<Compiler> {
    let ranges =
        stored_objects::<ApiServiceCidr>(&state_files::SERVICE_CIDRS.path(&config.state_dir))?;
    let services = stored_objects::<ApiService>(&state_files::SERVICES.path(&config.state_dir))?;
    let mut compiler = service_settings(config).compiler();
    let environment = compiler.next_environment_mut();
    environment.service_cidrs = ranges
        .flat_map(|(_, object)| object.into_ranges())
        .collect();
    environment::set_nodes(environment, &stored_node_facts(config)?);
    let addresses = host_addresses();
    let networks = addresses.iter().map(|address| address.network);
    environment::set_host(environment, config, networks);

    let owners_file = state_files::PROXY_OWNERS.path(&config.state_dir);
    let owners = state_file::load(&owners_file, IfDamaged::Ignore);
    // If several Services claim a frontend, the stored owner keeps it, as in the daemon. If the
    // file is missing or damaged, no Service is preferred.
    compiler.prefer_owners(owners.unwrap_or_default());
    for (key, object) in services {
        compiler.set_service(key, object.into_model().map(Arc::new));
    }
    compiler.update();
    Some(compiler)
}

/// This host's addresses. Empty on failure, which only costs the names of NodePorts at additional
/// addresses.
fn host_addresses() -> Vec<netlink::Address> {
    let read = netlink::Handle::new().and_then(|mut handle| handle.addresses(None));
    read.unwrap_or_else(|error| {
        debug!(%error, "cannot read the addresses of this host");
        Vec::new()
    })
}

/// The frontends at an address, each named `NAMESPACE/NAME[:PORT]`. `compiler` may be a lock guard,
/// so it is dropped before the ports are searched.
pub(super) fn names_at(
    compiler: impl std::ops::Deref<Target = Compiler>,
    address: IpAddr,
) -> ServiceNames {
    let environment = compiler.environment();
    // A ServiceCIDR can cover the addresses of hosts by mistake.
    let is_in_service_cidr =
        services::within(&environment.service_cidrs, address) && !environment.may_be_host(address);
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

/// The name of the Service's port to which a frontend belongs; empty if it has none.
fn port_name(service: &Service, frontend: Frontend, kind: FrontendKind) -> &str {
    let port = service.ports.iter().find(|port| {
        let number = if kind == FrontendKind::NodePort {
            port.node_port
        } else {
            Some(port.port.number)
        };
        port.port.protocol == frontend.protocol && number == Some(frontend.port)
    });
    port.map_or("", |port| &port.port.name)
}
