//! Finds settings that should be the same on all nodes but differ.

use std::collections::BTreeMap;

use node_api::status::UNSET;

use super::Node;

/// A reload refuses to change these on a node with peers.
const FORCED_KEYS: [&str; 3] = ["vni", "vxlan_port", "wireguard_port"];
const TRUSTED_NETWORKS: &str = "trusted_networks";

/// A setting with more than one value in the cluster.
#[derive(Debug)]
pub struct Difference<'a> {
    pub key: &'a str,
    /// The names of the nodes that have each value.
    pub nodes_by_value: BTreeMap<&'a str, Vec<&'a str>>,
    /// The value that all nodes should get.
    pub wanted: &'a str,
    /// The commands to run before setting `encryption = "required"`, each with the nodes that need
    /// it. Empty for other keys.
    preparations: BTreeMap<&'static str, Vec<&'a str>>,
}

/// Compares the local node's settings with those that the other nodes report. The local node must
/// come first in `nodes`.
pub fn differences(nodes: &[Node]) -> Vec<Difference<'_>> {
    let Some(own) = nodes.first().and_then(Node::settings) else {
        return Vec::new();
    };
    let mut differences = Vec::new();
    for (key, own_value) in own {
        let mut nodes_by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in nodes {
            let value = node.settings().and_then(|settings| settings.get(key));
            if let Some(value) = value.filter(|value| is_plain(value)) {
                let value = current_value(key, value);
                nodes_by_value.entry(value).or_default().push(&node.name);
            }
        }
        if nodes_by_value.len() > 1 {
            differences.push(Difference {
                key,
                wanted: wanted(key, own_value, &nodes_by_value),
                preparations: preparations(key, nodes),
                nodes_by_value,
            });
        }
    }
    differences
}

/// Normalizes a reported value, so that values can be compared. For compatibility with the previous
/// release, nodes report `encryption = "auto"` as `"off"` or `"preferred"`.
fn current_value<'a>(key: &str, value: &'a str) -> &'a str {
    match (key, value) {
        ("encryption", "off" | "preferred") => "auto",
        _ => value,
    }
}

/// A node must already encrypt all its traffic before it can set `encryption = "required"`. Returns
/// the commands that bring this about, each with the nodes that need to run it.
fn preparations<'a>(key: &str, nodes: &'a [Node]) -> BTreeMap<&'static str, Vec<&'a str>> {
    let mut preparations: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|_| key == "encryption") {
        let setting = |key: &str| node.settings()?.get(key).map(String::as_str);
        let command = match (setting(key), setting(TRUSTED_NETWORKS)) {
            (Some("off"), Some(_)) => "heddle config set trusted_networks '[]'",
            (Some("off"), None) => "heddle config set encryption preferred",
            _ => continue,
        };
        preparations.entry(command).or_default().push(&node.name);
    }
    preparations
}

/// Whether a value is safe to put in a command that the operator will paste. Values come from other
/// nodes, so they are untrusted.
fn is_plain(value: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._:/,-".contains(&byte);
    value == "[]" || (!value.is_empty() && !value.starts_with('-') && value.bytes().all(is_allowed))
}

/// The most common value, or this node's in a tie. The advice never weakens encryption, and never
/// removes `direct_access`.
fn wanted<'a>(key: &str, own: &'a str, nodes_by_value: &BTreeMap<&'a str, Vec<&str>>) -> &'a str {
    let rank = |(value, nodes): &(&&str, &Vec<&str>)| {
        let is_required = key == "encryption" && **value == "required";
        (is_required, nodes.len(), **value == own)
    };
    let candidates = nodes_by_value.iter().filter(|(value, _)| **value != UNSET);
    candidates.max_by_key(rank).map_or(own, |(value, _)| *value)
}

impl Difference<'_> {
    /// The commands that remove the difference, in order, each with the nodes on which to run it.
    pub fn commands(&self) -> Vec<(Vec<&str>, String)> {
        let mut commands = Vec::new();
        // Suggest no command, because only the operator knows which networks can be trusted.
        if self.key == TRUSTED_NETWORKS {
            return commands;
        }
        for (command, nodes) in &self.preparations {
            commands.push((nodes.clone(), (*command).to_owned()));
        }
        let nodes = self.deviating_nodes();
        if !nodes.is_empty() {
            commands.push((nodes, self.command(self.wanted)));
        }
        commands
    }

    /// The nodes that should get the wanted value. A node's own `direct_access` list may suit its
    /// site, and replacing it would admit or lock out networks.
    fn deviating_nodes(&self) -> Vec<&str> {
        let groups = self.nodes_by_value.iter();
        groups
            .filter(|(value, _)| **value != self.wanted)
            .filter(|(value, _)| self.key != "direct_access" || **value == UNSET)
            .flat_map(|(_, nodes)| nodes.iter().copied())
            .collect()
    }

    fn command(&self, value: &str) -> String {
        let force = if FORCED_KEYS.contains(&self.key) {
            " --force"
        } else {
            ""
        };
        let value = if value == "[]" { "'[]'" } else { value };
        format!("heddle config set{force} {} {value}", self.key)
    }
}

#[cfg(test)]
mod tests {
    use node_api::channel::summary::Summary;

    use super::*;

    /// The advice for nodes n1, n2, … with these values. An empty value stands for a node that
    /// reports no settings.
    fn advice(key: &str, values: &[&str]) -> Vec<String> {
        let node = |(value, number): (&&str, u32)| Node {
            name: format!("n{number}"),
            summary: Some(Summary {
                settings: (!value.is_empty()).then(|| [(key.into(), (*value).into())].into()),
                ..Summary::default()
            }),
        };
        let nodes: Vec<Node> = values.iter().zip(1..).map(node).collect();
        let differences = differences(&nodes);
        let commands = differences.iter().flat_map(Difference::commands);
        commands
            .map(|(nodes, command)| format!("{}: {command}", nodes.join(" ")))
            .collect()
    }

    #[test]
    fn majority_wins_and_this_node_breaks_a_tie() {
        assert_eq!(
            advice("multicast", &["false", "true", "true"]),
            ["n1: heddle config set multicast true"]
        );
        assert_eq!(
            advice("vni", &["1", "2"]),
            ["n2: heddle config set --force vni 1"]
        );
    }

    #[test]
    fn advice_never_weakens_security_settings() {
        assert_eq!(
            advice("encryption", &["preferred", "off", "off", "required"]),
            [
                "n2 n3: heddle config set encryption preferred",
                "n1 n2 n3: heddle config set encryption required"
            ]
        );
        assert!(advice("encryption", &["off", "preferred"]).is_empty());
        assert!(advice("trusted_networks", &["[]", "0.0.0.0/0", "0.0.0.0/0"]).is_empty());
        assert_eq!(
            advice("direct_access", &[UNSET, UNSET, "[]"]),
            ["n1 n2: heddle config set direct_access '[]'"]
        );
    }

    #[test]
    fn direct_access_lists_are_not_overwritten() {
        let lan = "192.168.1.0/24";
        assert!(advice("direct_access", &[lan, lan, "[]", "10.8.0.0/24"]).is_empty());
    }

    #[test]
    fn missing_and_unsafe_values_count_as_unknown() {
        for other in ["", "a; b", "$(b)", "--config", "a\nb"] {
            assert!(advice("names_domain", &["a", other, other]).is_empty());
        }
        assert!(advice("names_domain", &["", "a", "b"]).is_empty());
    }
}
