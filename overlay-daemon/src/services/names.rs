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

use super::environment;
use super::settings::service_settings;
use crate::kube::former_copy::FormerCopy;
use crate::membership::kubernetes::facts::stored_node_facts;

/// The names at an address, from the copies on disk, which lag by some seconds. Empty if there are none.
pub fn stored_service_names(config: &Config, address: IpAddr) -> ServiceNames {
    let stored = journals(config)
        .or_else(|| FormerCopy::load(config))
        .unwrap_or_default();
    let mut compiler = service_settings(config).compiler();
    *compiler.next_environment_mut() = stored.environment;
    let owners_file = state_files::PROXY_OWNERS.path(&config.state_dir);
    let owners = state_file::load(&owners_file, IfDamaged::Ignore);
    compiler.prefer_owners(owners.unwrap_or_default());
    for (key, service) in stored.services {
        compiler.set_service(key, Some(service));
    }
    compiler.update();
    names_at(&compiler, address)
}

/// The journal of the ServiceCIDRs exists only with `services`.
fn journals(config: &Config) -> Option<FormerCopy> {
    let ranges =
        stored_objects::<ApiServiceCidr>(&state_files::SERVICE_CIDRS.path(&config.state_dir))?;
    let services = stored_objects::<ApiService>(&state_files::SERVICES.path(&config.state_dir))?;
    let mut environment = service_settings(config)
        .compiler()
        .next_environment_mut()
        .clone();
    environment.service_cidrs = ranges
        .flat_map(|(_, object)| object.into_ranges())
        .collect();
    environment::set_nodes(&mut environment, &stored_node_facts(config)?);
    let addresses = netlink::Handle::new()
        .and_then(|mut handle| handle.addresses(None))
        .unwrap_or_default();
    environment::set_host(
        &mut environment,
        config,
        addresses.iter().map(|address| address.network),
    );
    Some(FormerCopy {
        environment,
        services: services
            .filter_map(|(key, object)| Some((key, Arc::new(object.into_model()?))))
            .collect(),
        ..FormerCopy::default()
    })
}

/// Drops `compiler`, which can be a lock, before it searches the ports.
pub(super) fn names_at(
    compiler: impl std::ops::Deref<Target = Compiler>,
    address: IpAddr,
) -> ServiceNames {
    let environment = compiler.environment();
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
