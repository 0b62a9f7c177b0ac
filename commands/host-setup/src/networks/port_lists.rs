//! Changes the port list of a network whose containers may be running.

use std::io;
use std::path::Path;

use cli_common::output::{Failure, Result};
use cni::admission;
use cni::files::{self, Durability, Limit};
use cni::netavark::NETWORKS_DIR;
use cni::networks::{Networks, PORTS_OPTION};
use host_facts::WantedNetwork;
use ipam::{Lease, NameStore};
use node_api::config::{Config, SOCKET};
use node_host::leases;
use serde_json::{Value, json};

/// Whether `wanted` differs from `found` only in the items of its port list.
pub fn differ(found: &Networks, wanted: &Networks) -> bool {
    let is_limited = |networks: &Networks| networks.lists().next().is_some();
    is_limited(found) && is_limited(wanted) && found.without_ports() == wanted.without_ports()
}

/// Gives the new list to the network's running containers, and waits until a running daemon has
/// applied it. The host allows only the ports that all of them list, so no step opens too much.
pub fn apply_to_containers(wanted: &Networks, config: &Config) -> io::Result<()> {
    let store = NameStore::new(&leases::directory(&config.network));
    for (address, details) in store.read_all()? {
        let old = &details.networks;
        let new = old.clone().with_ports(|name| {
            old.ports(name)
                .map(|own| wanted.ports(name).unwrap_or(own).clone())
        });
        if new != *old {
            let lease = Lease {
                address,
                owner: Some(details.owner),
            };
            store.change(&lease, |details| details.networks = new)?;
        }
    }
    admission::await_rules(&config.run_dir.join(SOCKET));
    Ok(())
}

/// podman cannot update a driver's options, but rereads its files when their directory changes.
pub fn change_for_podman(network: &WantedNetwork) -> Result<()> {
    let path = Path::new(NETWORKS_DIR).join(format!("{}.json", network.name));
    let failure =
        |cause: &dyn ToString| Failure::new(format!("{}: {}", path.display(), cause.to_string()));
    let definition = files::read_json::<Value>(&path, Limit::Default).map_err(|it| failure(&it))?;
    let mut definition = definition
        .filter(|it| it["options"].is_object())
        .ok_or_else(|| {
            failure(&"podman's definition is not there, so remove the network and create it again")
        })?;
    definition["options"][PORTS_OPTION] = json!(network.ports());
    files::replace(
        &path,
        &cni::format_json(&definition),
        0o644,
        Durability::Fsync,
    )
    .map_err(|it| failure(&it))
}
