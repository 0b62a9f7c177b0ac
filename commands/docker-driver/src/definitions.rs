//! Lets commands read and change the definitions that are in force for Docker's networks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cni::daemon;
use cni::files::{self, Limit};
use cni::networks::Networks;
use hyper::StatusCode;
use node_api::config::Config;
use node_api::state_files::DOCKER_NETWORKS;
use serde_json::json;

use super::api::Api;
use super::error::Error;
use super::network::{self, Network};
use super::protocol::{CHANGE_PORTS, NAME, PortChange};
use super::server::SOCKET;

/// How long a change waits for a driver that is restarting.
const PATIENCE: Duration = Duration::from_secs(5);

/// Lists all Docker networks by name. Each network that uses this driver comes with the cluster
/// network that it maps to.
pub async fn list_networks(config: &Config) -> Result<Vec<(String, Option<Networks>)>, Error> {
    // The driver also falls back to Docker's options without its catalog.
    let catalog = files::read_json(&DOCKER_NETWORKS.path(&config.state_dir), Limit::Large);
    let mut catalog: BTreeMap<String, Networks> = catalog.ok().flatten().unwrap_or_default();
    let describe = |network: Network| {
        let in_force = || {
            catalog
                .remove(&network.id)
                .map_or_else(|| network.in_cluster(), Ok)
        };
        let in_cluster = (network.driver == NAME).then(in_force).transpose()?;
        Ok((network.name, in_cluster))
    };
    let all = network::all(&Api::local()).await?;
    all.into_iter().map(describe).collect()
}

/// Makes the driver use a new port list for the containers that join a Docker network.
pub async fn change_ports(name: &str, networks: Networks) -> Result<(), Error> {
    let found = network::inspect(&Api::local(), name).await?;
    let Network { id, .. } = found.ok_or_else(|| Error::Docker(format!("no network {name}")))?;
    let change = json!(PortChange { id, networks });
    match daemon::post(Path::new(SOCKET), CHANGE_PORTS, &change, PATIENCE) {
        Ok((status, _)) if status == StatusCode::OK.as_u16() => Ok(()),
        _ => Err(Error::UnchangedPorts),
    }
}
