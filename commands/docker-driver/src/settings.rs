//! dockerd settings that the API doesn't expose, or that we need before it responds. We read dockerd's
//! command line and daemon.json.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base::{IpFamily, lenient};
use cni::files;
use procfs::process::Process;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::api::Api;
use super::options::TRUE;

pub const BINDING_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";

#[derive(Clone, Copy, Debug, Default)]
pub struct DockerSettings {
    iptables: Option<bool>,
    ip6tables: Option<bool>,
    /// The host address for ports published without one.
    pub default_binding: Option<IpAddr>,
}

/// dockerd's `daemon.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DaemonFile {
    #[serde(deserialize_with = "lenient::field")]
    iptables: Option<bool>,
    #[serde(deserialize_with = "lenient::field")]
    ip6tables: Option<bool>,
    #[serde(rename = "default-network-opts", deserialize_with = "lenient::field")]
    network_options: DefaultNetworkOptions,
}

/// The options of new networks, by driver.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DefaultNetworkOptions {
    #[serde(deserialize_with = "lenient::field")]
    bridge: Map<String, Value>,
}

impl DockerSettings {
    /// Reads the running dockerd's command line and config file. Missing settings get defaults.
    pub fn read(api: &Api) -> Self {
        read_sources(api, Self::parse)
    }

    fn parse(arguments: &[&str], file: &Value) -> Self {
        let file = DaemonFile::deserialize(file).unwrap_or_default();
        let switch = |flag: &str| {
            let is_on =
                |value: &str| TRUE.contains(&value) || value.is_empty() || value.starts_with('-');
            value_of(arguments, flag).map(is_on)
        };
        let bridge_options = &file.network_options.bridge;
        let in_file = bridge_options.get(BINDING_OPTION).and_then(Value::as_str);
        let binding = value_of(arguments, BINDING_OPTION).or(in_file);
        Self {
            iptables: switch("--iptables").or(file.iptables),
            ip6tables: switch("--ip6tables").or(file.ip6tables),
            default_binding: binding.and_then(|address| address.parse().ok()),
        }
    }

    /// Whether ports may be forwarded with NAT. If not, they are left to Docker's proxy, behind the
    /// host's firewall.
    pub fn allows_nat(&self, family: IpFamily) -> bool {
        family.choose(self.iptables, self.ip6tables.or(self.iptables)) != Some(false)
    }
}

/// The directory in which the running dockerd keeps its data.
pub fn data_root(api: &Api) -> PathBuf {
    read_sources(api, |arguments, file| {
        let chosen = value_of(arguments, "--data-root").or(file["data-root"].as_str());
        chosen.unwrap_or("/var/lib/docker").into()
    })
}

/// Passes dockerd's arguments, split at equals signs, and its config file to `parse`.
fn read_sources<T>(api: &Api, parse: impl FnOnce(&[&str], &Value) -> T) -> T {
    let pid = fs::read_to_string(&api.pid_file).unwrap_or_default();
    let command = (pid.trim().parse().ok())
        .and_then(|pid| Process::new(pid).ok()?.cmdline().ok())
        .unwrap_or_default();
    let arguments: Vec<&str> = command.iter().flat_map(|word| word.split('=')).collect();
    let file = value_of(&arguments, "--config-file").map_or(api.config_file.as_path(), Path::new);
    let text = files::read_text(file).unwrap_or_default();
    parse(&arguments, &serde_json::from_str(&text).unwrap_or_default())
}

/// The argument after the last occurrence of `name`, or an empty string if no argument follows.
/// Returns `None` if `name` does not occur.
fn value_of<'a>(arguments: &[&'a str], name: &str) -> Option<&'a str> {
    let position = arguments.iter().rposition(|argument| *argument == name)?;
    Some(arguments.get(position + 1).copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nat_follows_the_arguments_and_the_file() {
        for (arguments, file, expected) in [
            (&["dockerd"][..], Value::Null, [true, true]),
            (&["--iptables", "false"], Value::Null, [false, false]),
            (&["--ip6tables"], json!({"iptables": false}), [false, true]),
            (
                &["--iptables", "--debug"],
                json!({"ip6tables": false}),
                [true, false],
            ),
        ] {
            let settings = DockerSettings::parse(arguments, &file);
            assert_eq!(IpFamily::ALL.map(|it| settings.allows_nat(it)), expected);
        }
    }
}
