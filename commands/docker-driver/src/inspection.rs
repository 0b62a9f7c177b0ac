//! Container details that are only available from Docker's API, not from its calls to the driver.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use base::Protocol;
use base::nullable;
use node_host::port_mapping::PortMapping;
use serde::Deserialize;
use tracing::warn;

use super::api::Api;
use super::endpoint::Description;
use super::error::Error;
use super::healthy_name::{self, LABEL};
use super::protocol::optional;

pub const SERVICE_LABEL: &str = "com.docker.compose.service";
/// `True` for a container of `docker compose run`, which inherits its service's labels.
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
const VERSION_LABEL: &str = "com.docker.compose.version";
const SHORT_ID_LENGTH: usize = 12;

/// Host ports, keyed by container port (e.g. `80/tcp`).
type PortMap = BTreeMap<String, Option<Vec<HostPort>>>;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Inspection {
    #[serde(alias = "ID")]
    id: String,
    name: String,
    config: ContainerConfig,
    host_config: HostConfig,
    #[serde(deserialize_with = "nullable")]
    mounts: Vec<Mount>,
    network_settings: NetworkSettings,
    state: ContainerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ContainerState {
    /// `None` without a health check.
    health: Option<Health>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Health {
    /// `starting`, `healthy`, `unhealthy`, or `none` without a health check.
    status: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ContainerConfig {
    hostname: String,
    /// Empty unless the user has chosen the MAC.
    mac_address: String,
    #[serde(deserialize_with = "nullable")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    #[serde(deserialize_with = "nullable")]
    port_bindings: PortMap,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkSettings {
    #[serde(deserialize_with = "nullable")]
    ports: PortMap,
    #[serde(deserialize_with = "nullable")]
    networks: BTreeMap<String, Connection>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Connection {
    #[serde(rename = "EndpointID")]
    endpoint: String,
    gw_priority: i64,
    /// The container's aliases in this network, including its Compose service name.
    #[serde(deserialize_with = "nullable")]
    aliases: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostPort {
    #[serde(deserialize_with = "optional")]
    host_ip: Option<IpAddr>,
    /// In the ports that the user has requested, the host port can be empty or a range.
    host_port: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Mount {
    r#type: String,
    source: PathBuf,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl Inspection {
    /// Inspects a container; `None` if it has been removed. Docker responds only when the container
    /// has started and a change of its networks is complete.
    pub async fn read(api: &Api, container: &str) -> Result<Option<Self>, Error> {
        api.get(&format!("/containers/{container}/json")).await
    }

    /// Docker's API puts a slash before the name.
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// The container's endpoint ids, across all drivers.
    pub fn endpoint_ids(&self) -> impl Iterator<Item = &str> {
        let connections = self.network_settings.networks.values();
        connections.map(|connection| connection.endpoint.as_str())
    }

    /// The highest `gw_priority` among the endpoints whose id matches `is_meant`.
    pub fn priority(&self, is_meant: impl Fn(&str) -> bool) -> Option<i64> {
        let connections = self.network_settings.networks.values();
        connections
            .filter(|it| is_meant(&it.endpoint))
            .map(|it| it.gw_priority)
            .max()
    }

    /// Describes the endpoint with this Docker id. Returns `None` if the container has no such
    /// endpoint.
    pub fn description(&self, endpoint: &str) -> Option<Description> {
        let networks = &self.network_settings.networks;
        let connection = networks
            .values()
            .find(|connection| connection.endpoint == endpoint)?;
        // The container's own name must be the first one.
        let mut names = vec![self.name().to_owned()];
        names.extend(connection.aliases.iter().cloned());
        names.push(self.config.hostname.clone());
        if !self.is_outside_service(connection)
            && let Some(name) = self.healthy_name(&names)
        {
            names.push(name.clone());
        }
        let service = self.config.labels.get(SERVICE_LABEL);
        let has_volume = self.mounts.iter().any(Mount::can_hold_data);
        Some(Description {
            container: self.id.clone(),
            names,
            has_chosen_mac: !self.config.mac_address.is_empty(),
            docker_networks: networks.keys().cloned().collect(),
            service_with_volume: service.filter(|_| has_volume).cloned(),
        })
    }

    /// Whether this is a one-off container from which Compose withholds the service's name, because
    /// it serves nothing. `docker compose run --use-aliases` starts one that does serve.
    fn is_outside_service(&self, connection: &Connection) -> bool {
        let labels = &self.config.labels;
        let is_one_off = labels.get(ONE_OFF_LABEL).is_some_and(|it| it == "True");
        // Docker before version 26 appends the short id, and then the hostname. Compose 1 requests
        // the short id itself, in any position.
        let is_compose_1 = labels
            .get(VERSION_LABEL)
            .is_some_and(|it| it.starts_with("1."));
        let separator = self.id.get(..SHORT_ID_LENGTH).filter(|_| !is_compose_1);
        let aliases = connection.aliases.iter();
        let mut requested = aliases.take_while(|alias| Some(alias.as_str()) != separator);
        let has_service_name = requested.any(|alias| Some(alias) == labels.get(SERVICE_LABEL));
        is_one_off && !has_service_name
    }

    /// The name from the container's [`LABEL`], if it currently applies. An empty value overrides a
    /// label inherited from the image.
    fn healthy_name(&self, permanent: &[String]) -> Option<&String> {
        let labels = &self.config.labels;
        let name = labels.get(LABEL).filter(|name| !name.is_empty())?;
        if let Err(reason) = healthy_name::check(name, permanent) {
            let container = self.name();
            warn!(container, "the label {LABEL}={name:?} is ignored: {reason}");
            return None;
        }
        let status = self
            .state
            .health
            .as_ref()
            .map(|health| health.status.as_str());
        matches!(status, None | Some("none" | "healthy")).then_some(name)
    }

    /// The ports that Docker has published, each for one address family.
    pub fn bound_ports(&self) -> Vec<PortMapping> {
        mappings(&self.network_settings.ports)
    }

    /// The ports of `-p`. The host port is 0 if Docker has to choose it.
    pub fn requested_ports(&self) -> Vec<PortMapping> {
        mappings(&self.host_config.port_bindings)
    }
}

impl Mount {
    /// Whether the mount is a writable directory. A single file or a socket, such as Docker's own,
    /// is unlikely to hold a database.
    fn can_hold_data(&self) -> bool {
        // A source that cannot be examined counts as a directory, which at worst causes a needless
        // warning.
        let is_file = || fs::metadata(&self.source).is_ok_and(|source| !source.is_dir());
        match self.r#type.as_str() {
            "volume" => self.is_writable,
            "bind" => self.is_writable && !is_file(),
            _ => false,
        }
    }
}

fn mappings(ports: &PortMap) -> Vec<PortMapping> {
    let mut mappings = Vec::new();
    for (container_port, hosts) in ports {
        for host in hosts.iter().flatten() {
            mappings.extend(mapping(container_port, host));
        }
    }
    mappings
}

/// `None` if `container_port` is not a number with a protocol that has ports, such as `80/tcp`.
fn mapping(container_port: &str, host: &HostPort) -> Option<PortMapping> {
    let (port, protocol) = container_port
        .split_once('/')
        .unwrap_or((container_port, "tcp"));
    Some(PortMapping {
        host_ip: host.host_ip,
        // With an empty host port or a range, Docker picks the port. We represent that as 0.
        host_port: host.host_port.parse().unwrap_or(0),
        container_port: port.parse().ok()?,
        protocol: Protocol::from_keyword(protocol)?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_off_container_has_the_healthy_name_only_with_the_services_name() {
        for (one_off, version, aliases, has_name) in [
            ("False", "2.40.0", &["shop-app-1"][..], true),
            ("True", "2.40.0", &["shop-app-run"], false),
            ("True", "2.40.0", &["app"], true),
            ("True", "2.40.0", &["app", "0123456789ab"], true),
            ("True", "2.40.0", &["0123456789ab", "app"], false),
            ("True", "1.29.2", &["0123456789ab", "app"], true),
            ("True", "1.29.2", &["0123456789ab"], false),
        ] {
            let labels = json!({
                LABEL: "live",
                ONE_OFF_LABEL: one_off,
                SERVICE_LABEL: "app",
                VERSION_LABEL: version,
            });
            let connection = json!({"EndpointID": "e", "Aliases": aliases});
            let inspection = json!({
                "Id": "0123456789abcdef",
                "Name": "/container",
                "Config": {"Hostname": "app", "Labels": labels},
                "NetworkSettings": {"Networks": {"heddle": connection}},
            });
            let inspection = Inspection::deserialize(inspection).unwrap();
            let names = inspection.description("e").unwrap().names;
            assert_eq!(names.contains(&"live".to_owned()), has_name, "{names:?}");
        }
    }
}
