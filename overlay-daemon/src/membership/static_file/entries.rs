//! The format of `nodes_file`: TOML with one table `[[node]]` for each node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use base::syntax::name_character;
use gossip::PublicKey;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{locate, shorten};
use node_api::names::vtep_mac;
use node_api::tunnel_keys::decode_key;
use node_api::view::printable_name;
use node_api::{Node, Problem, TunnelKeys};
use serde::Deserialize;

const KEYS: [&str; 5] = [
    "name",
    "endpoints",
    "pod_cidrs",
    "wireguard_key",
    "public_key",
];
pub(super) const EXAMPLE: &str = r#"write each node as a table [[node]] with name = "n1", endpoints = ["192.0.2.11"] and pod_cidrs = ["10.32.1.0/24"]"#;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodesFile {
    #[serde(default)]
    node: Vec<NodeEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    name: String,
    endpoints: Vec<String>,
    pod_cidrs: Vec<String>,
    /// The public key of its WireGuard devices, as `heddle status` shows it.
    wireguard_key: Option<String>,
    /// The key with which it authenticates itself to other nodes.
    public_key: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    /// In the order of the file.
    pub nodes: Vec<Arc<Node>>,
    /// By node name.
    pub keys: BTreeMap<String, PublicKey>,
}

pub(super) fn parse(text: &str, path: &Path) -> Result<Entries, Problem> {
    let file: NodesFile =
        toml::from_str(text).map_err(|error| shorten(malformed(&error, text, path)))?;
    let mut entries = Entries::default();
    for entry in file.node {
        let key = entry.public_key(path).map_err(shorten)?;
        if let Some(key) = key {
            entries.keys.insert(entry.name.clone(), key);
        }
        let node = entry.into_node(path).map_err(shorten)?;
        entries.nodes.push(Arc::new(node));
    }
    Ok(entries)
}

impl NodeEntry {
    fn public_key(&self, path: &Path) -> Result<Option<PublicKey>, Problem> {
        let key = self.public_key.as_deref().map(str::parse).transpose();
        key.map_err(|error: <PublicKey as FromStr>::Err| {
            invalid_key(path, &self.name, "public_key", error)
                .with_remedy("copy it from `heddle cluster flows` on that node")
        })
    }

    /// Parses the values. The error names and quotes the first invalid one.
    fn into_node(self, path: &Path) -> Result<Node, Problem> {
        let wrong = |key: &str, cause: String, remedy: &str| {
            invalid_key(path, &self.name, key, cause).with_remedy(remedy)
        };
        let endpoints = self.endpoints.iter().map(|text| {
            text.parse::<IpAddr>().map_err(|_| {
                let remedy = "write each address in its own quotes, without a hostname, port or prefix length";
                wrong("endpoints", format!("{text:?} is not an address"), remedy)
            })
        });
        let pod_cidrs = self.pod_cidrs.iter().map(|text| {
            // Require a slash, because the parser would accept a bare address as a single-host
            // network.
            let cidr = text
                .parse::<IpNetwork>()
                .ok()
                .filter(|_| text.contains('/'));
            cidr.ok_or_else(|| {
                let cause = format!("{text:?} is not an address with a prefix length");
                wrong("pod_cidrs", cause, "write it as in \"10.32.1.0/24\"")
            })
        });
        let key = self.wireguard_key.as_deref().map(|text| {
            let remedy = "copy it from `heddle status` on that node";
            decode_key(text).ok_or_else(|| wrong("wireguard_key", "it is not a key".into(), remedy))
        });
        Ok(Node {
            tunnel_keys: key.transpose()?.map(TunnelKeys::new),
            is_trusting: false,
            vtep_mac: vtep_mac(&self.name),
            endpoints: endpoints.try_collect()?,
            pod_cidrs: pod_cidrs.try_collect()?,
            name: self.name,
        })
    }
}

/// Converts a parse error into a problem that gives the line number. If the line sets one of
/// `KEYS`, the problem also names that key.
fn malformed(error: &toml::de::Error, text: &str, path: &Path) -> Problem {
    let (number, key) = locate(error, text);
    let key = key.filter(|key| KEYS.contains(key));
    let key = key.map(|key| format!("\"{key}\": ")).unwrap_or_default();
    let offset = error.span().map_or(text.len(), |span| span.start);
    let cause = name_character(error.message(), text, offset)
        .lines()
        .join(", ");
    invalid(path, format!("line {number}: {key}{cause}")).with_remedy(EXAMPLE)
}

/// The problem with one key of a node's entry.
pub(super) fn invalid_key(path: &Path, node: &str, key: &str, cause: impl ToString) -> Problem {
    let node = printable_name(node);
    let cause = cause.to_string();
    let node = if node.is_empty() { "\"\"" } else { &node };
    invalid(path, format!("{node}: \"{key}\": {cause}"))
}

pub(super) fn invalid(path: &Path, cause: impl ToString) -> Problem {
    Problem::new(format!("\"nodes_file\": {}", path.display()), cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_error_names_the_line_and_the_key() {
        let problem = parse("[[node]]\nname = “n1”\n", Path::new("nodes.toml")).unwrap_err();
        assert!(problem.cause.starts_with("line 2: \"name\""), "{problem}");
    }

    #[test]
    fn syntax_error_names_an_invisible_character() {
        let problem = parse("[[node]]\n\u{a0}name = 'n1'\n", Path::new("nodes.toml")).unwrap_err();
        assert!(problem.cause.contains("found U+00A0"), "{problem}");
    }
}
