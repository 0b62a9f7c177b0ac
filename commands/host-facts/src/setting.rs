//! The argument of `--set`.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use cli_common::output::{Failure, Result};
use ipnetwork::IpNetwork;
use node_api::config::SettingKey;

/// A `KEY=VALUE` argument. The value has the same syntax as in `heddle config set`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: SettingKey,
    pub value: String,
}

#[derive(Debug, thiserror::Error)]
#[error("write KEY=VALUE, as in metrics_port=9612")]
pub struct InvalidSetting;

impl Setting {
    /// Fails if the key is unknown, or must not be set on all hosts at once. The value is checked
    /// later, on the hosts. This check is not part of parsing, because clap's error message would
    /// quote the argument, which may contain a secret.
    pub fn check(&self) -> Result<()> {
        let key = &self.key;
        let known = key.check_known(Path::new("--set"));
        known.map_err(Failure::usage)?;
        let in_bgp = |word| key.top_level() == "bgp" && self.to_string().contains(word);
        let refusal = match key.top_level() {
            "keys" => "it is a secret: replace it with `heddle gossip-key rotate`",
            name if name == "etcd_password" || in_bgp("password") => {
                "it holds a secret, which the process list would show: run `heddle config set KEY -` on each host"
            }
            name if ["node_name", "public_address"].contains(&name) || in_bgp("router_id") => {
                "it belongs to one host: run `heddle config set` on that host"
            }
            "underlay" => {
                "it belongs to one host: pass --underlay for new hosts, or run `heddle config set` on a node"
            }
            "cluster_cidrs" => "it is chosen once, with --init --cidr: leave it out",
            "electors" => "the cluster manages them: change them with `heddle electors set`",
            "membership" => "this command manages only clusters with gossip: leave it out",
            _ => return Ok(()),
        };
        Err(Failure::usage(format!("cannot set \"{key}\": {refusal}")))
    }

    /// Parses the value as a list of CIDRs, either comma-separated or as a TOML array. Returns
    /// `None` if the list is empty or an item is not a CIDR.
    pub fn networks(&self) -> Option<Vec<IpNetwork>> {
        let list = self.value.replace(['[', ']', '"', '\''], "");
        let items = list.split(',').map(str::trim).filter(|it| !it.is_empty());
        let networks: Option<Vec<_>> = items.map(|it| it.parse().ok()).collect();
        networks.filter(|networks| !networks.is_empty())
    }
}

impl FromStr for Setting {
    type Err = InvalidSetting;

    fn from_str(text: &str) -> std::result::Result<Self, InvalidSetting> {
        let (key, value) = text.split_once('=').ok_or(InvalidSetting)?;
        Ok(Self {
            key: SettingKey::new(key.trim()),
            value: value.trim().to_owned(),
        })
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_keys_of_one_host_are_refused_without_their_value() {
        let check = |text: &str| text.parse::<Setting>().unwrap().check();
        for text in ["metrics_port=9612", "bgp.asn=65000", "direct_access="] {
            assert!(check(text).is_ok(), "{text}");
        }
        for (text, cause) in [
            ("keys=hidden", "secret"),
            ("etcd_password=hidden", "secret"),
            ("bgp.peers=[{password='hidden'}]", "secret"),
            ("node_name=hidden", "one host"),
            ("bgp.router_id=hidden", "one host"),
            ("metric_port=hidden", "metrics_port"),
        ] {
            let refusal = check(text).unwrap_err().to_string();
            assert!(refusal.contains(cause), "{refusal}");
            assert!(!refusal.contains("hidden"), "{refusal}");
        }
    }
}
