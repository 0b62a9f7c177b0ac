//! Parses the input of `setup` and `teardown` (netavark's `NetworkPluginExec`) and translates it to
//! CNI parameters.

use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::network;
use crate::networks::{self, Networks};
use crate::runtime::RuntimeConf;
use crate::{Attachment, Error, Result, go_json, names};

/// The capability for published ports.
pub const PORTS: &str = "portMappings";
/// The maximum number of published ports, after expanding ranges and protocols.
const MAX_PORTS: usize = 65_536;
/// The maximum length of a value in `CNI_ARGS`.
const MAX_ARG_LENGTH: usize = 255;

/// A request with a valid container id and interface name.
#[derive(Debug)]
pub struct Request {
    pub attachment: Attachment,
    pub conflist: PathBuf,
    networks: Networks,
    netns: PathBuf,
    raw: RawRequest,
}

/// The fields of the request as netavark writes them, before validation.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawRequest {
    container_id: String,
    container_name: String,
    port_mappings: Vec<PortRange>,
    network_options: NetworkOptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NetworkOptions {
    interface_name: String,
    aliases: Vec<String>,
    static_ips: Vec<String>,
    static_mac: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PortRange {
    host_ip: String,
    host_port: u16,
    container_port: u16,
    /// One or more, separated by commas.
    protocol: String,
    /// The number of ports; 0 means 1.
    range: u16,
}

impl Request {
    /// Validates a JSON request for the network namespace at `netns`.
    pub fn new(document: &Value, netns: &str) -> Result<Self> {
        let raw: RawRequest = go_json::from_value(document)
            .map_err(|error| Error::invalid_config(error.to_string()))?;
        // The container id and interface name end up in the cache file's name.
        names::check_container_id(&raw.container_id)?;
        names::check_interface_name(&raw.network_options.interface_name)?;
        Ok(Self {
            attachment: Attachment {
                container_id: raw.container_id.clone(),
                ifname: raw.network_options.interface_name.clone(),
            },
            conflist: network::conflist(&document["network"])?,
            networks: network::networks(&document["network"])?,
            netns: netns.into(),
            raw,
        })
    }

    /// Builds the parameters that podman 4 would pass to CNI plugins, for the conflist named
    /// `network`.
    pub fn runtime_conf(&self, network: &str) -> Result<RuntimeConf> {
        let mut capability_args = Map::new();
        // Aliases are extra DNS names for the container, keyed by conflist name.
        let aliases = &self.raw.network_options.aliases;
        capability_args.insert("aliases".into(), json!({network: aliases}));
        // An attachment that has only internal networks publishes no ports.
        if !self.raw.port_mappings.is_empty() && !self.networks.are_internal() {
            capability_args.insert(PORTS.into(), self.port_mappings()?.into());
        }
        Ok(RuntimeConf {
            attachment: self.attachment.clone(),
            netns: Some(self.netns.clone()),
            args: self.args()?,
            capability_args,
        })
    }

    /// The pairs of `CNI_ARGS`: the container's name, its networks, and the requested addresses and
    /// MAC.
    fn args(&self) -> Result<Vec<(String, String)>> {
        let is_valid =
            |value: &str| value.len() <= MAX_ARG_LENGTH && !value.contains([';', '=', '\0']);
        let mut args = vec![("IgnoreUnknown".to_owned(), "1".to_owned())];
        // Like podman 4, pass the container's name as the pod name. Skip a name that `CNI_ARGS`
        // can't represent; the container works without it.
        if is_valid(&self.raw.container_name) {
            args.push(("K8S_POD_NAME".into(), self.raw.container_name.clone()));
        }
        if !self.networks.are_default() {
            args.push((networks::ARGUMENT.into(), self.networks.to_string()));
        }
        let options = &self.raw.network_options;
        // `podman network reload` appends the current addresses to the requested ones.
        let mut ips = options.static_ips.clone();
        ips.sort();
        ips.dedup();
        for (key, arg, value) in [
            ("static_ips", "IP", ips.join(",")),
            ("static_mac", "MAC", options.static_mac.clone()),
        ] {
            if !is_valid(&value) {
                return Err(Error::invalid_value(key, value, "expected an address"));
            }
            if !value.is_empty() {
                args.push((arg.into(), value));
            }
        }
        Ok(args)
    }

    /// Expands podman's port ranges to CNI port mappings, one for each port and protocol.
    /// `portmap` validates them.
    fn port_mappings(&self) -> Result<Vec<Value>> {
        let mut mappings = Vec::new();
        for ports in &self.raw.port_mappings {
            // These strings are copied into every mapping, so long ones could exhaust memory.
            for (key, value) in [("host_ip", &ports.host_ip), ("protocol", &ports.protocol)] {
                if value.len() > MAX_ARG_LENGTH {
                    return Err(Error::invalid_config(format!(
                        "{key:?} is longer than {MAX_ARG_LENGTH} bytes"
                    )));
                }
            }
            let count = ports.range.max(1);
            for protocol in ports.protocol.split(',') {
                if mappings.len() + usize::from(count) > MAX_PORTS {
                    return Err(Error::invalid_config(format!(
                        "a container can publish at most {MAX_PORTS} ports: use smaller ranges"
                    )));
                }
                mappings.extend((0..u32::from(count)).map(|offset| {
                    json!({
                        "hostIP": ports.host_ip,
                        "hostPort": u32::from(ports.host_port) + offset,
                        "containerPort": u32::from(ports.container_port) + offset,
                        "protocol": protocol,
                    })
                }));
            }
        }
        Ok(mappings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Translates the request of podman 5.8 after one change.
    fn translate(pointer: &str, value: Value) -> Result<RuntimeConf> {
        let seed = include_str!("../../../../fuzz/corpus/netavark/setup.json");
        let mut document: Value = serde_json::from_str(seed).unwrap();
        *document.pointer_mut(pointer).unwrap() = value;
        Request::new(&document, "/run/netns/a")?.runtime_conf("pods")
    }

    #[test]
    fn ranges_and_protocols_are_expanded() {
        let conf = translate("/port_mappings/0/protocol", json!("tcp,udp")).unwrap();
        let mappings = conf.capability_args["portMappings"].as_array().unwrap();
        assert_eq!(mappings.len(), 4);
        assert_eq!(
            mappings[3],
            json!({"hostIP": "", "hostPort": 8081, "containerPort": 81, "protocol": "udp"})
        );
        assert_eq!(conf.capability_args["aliases"]["pods"][0], "api");
    }

    #[test]
    fn a_name_cannot_add_arguments() {
        let conf = translate("/container_name", json!("a;IP=10.0.0.9")).unwrap();
        let keys: Vec<_> = conf.args.iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["IgnoreUnknown", "IP", "MAC"]);
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let all_ports = json!({"protocol": "tcp,udp", "range": 65_535});
        for (pointer, value, text) in [
            ("/container_id", json!("../a"), "containerID"),
            ("/network_options/interface_name", json!("a/b"), "interface"),
            ("/network_options/static_mac", json!("a;b"), "static_mac"),
            ("/port_mappings/0/host_port", json!(65_536), "host_port"),
            ("/port_mappings/0", all_ports, "at most 65536 ports"),
        ] {
            let error = translate(pointer, value).unwrap_err();
            assert!(error.msg.contains(text), "{error}");
        }
    }
}
