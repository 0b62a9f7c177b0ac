//! `heddle config check` with the mistakes that people make in `heddle.toml` and `nodes.toml`.
use std::fs;

use anyhow::ensure;
use lab::{Node, Output, Result, find};

const EX_CONFIG: i32 = 78;
const MAX_LINE_LENGTH: usize = 400;
const VALID: &str = r#"node_name = "n1"
cluster_cidrs = ["10.32.0.0/12"]
electors = ["192.0.2.1"]
keys = ["the secret of this laboratory"]
etcd_endpoints = ["http://192.0.2.1:2379"]"#;
const NODES: &str = r#"[[node]]
name = "n1"
endpoints = ["192.0.2.1"]
pod_cidrs = ["10.32.1.0/24"]
[[node]]
name = "n2"
endpoints = ["192.0.2.2"]
pod_cidrs = ["10.32.2.0/24"]
"#;
const STATIC: &str = "membership = \"static\"";

/// Lines for `heddle.toml`, separated by `;`, and a part of the message, which must also name the
/// first key.
const MISTAKES: &str = r#"
electors = ["192.0.2.1,192.0.2.2"]                       | its own quotes
electors = [" 192.0.2.1"]                                | a space
electors = ["192.0.2.1/24"]                              | prefix length
electors = ["192.0.2.311"]                               | neither an address nor a hostname
electors = ["2001:db8::1::2"]                            | neither an address nor a hostname
electors = ["http://192.0.2.1:7946"]                     | scheme
electors = [""]                                          | is empty
electors = ["n1:79460"]                                  | port from 1 to 65535
electors = ["224.0.0.1"]                                 | not the address of a host
electors = ["0.0.0.0"]                                   | not the address of a host
electors = ["fe80::1"]                                   | link-local
electors = ["10.32.0.1"]                                 | within "cluster_cidrs"
electors = ["n1", "N1:7946", "n2"]                       | occurs twice
electors = "192.0.2.1"                                   | a valid example is electors = [
electors = [192.0.2.1]                                   | straight quotes
bridge = "my bridge"                                     | not a valid interface name
bridge = "vxlan.heddle"                                  | the daemon creates
bridge = "192.0.2.1"                                     | is an address
underlay = "192.0.2.256"                                 | not a valid address or range
underlay = "192.0.2.0/33"                                | not a valid address or range
underlay = "127.0.0.1"                                   | not reachable for other nodes
underlay = "fe80::/64"                                   | not reachable for other nodes
underlay = "eth0,eth1"                                   | a list
previous_devices = ["cbr0"]                              | not a VXLAN device
cluster_cidrs = ["10.32.0.0"]                            | no prefix length
cluster_cidrs = ["10.32.0.0/32"]                         | too small
cluster_cidrs = ["10.32.0.0/33"]                         | cannot contain "10.32.0.0/33"
cluster_cidrs = ["fe80::/10"]                            | pods cannot have
node_prefix_v6 = 200                                     | not a prefix length
vxlan_port = 84720                                       | cannot be 84720: write a whole number from 0 to 65535
masquerade = "true"                                      | a valid example is masquerade = true
routing = "direct"                                       | one of `vxlan`, `auto`, `native`
encryption = true                                        | a valid example is encryption = "auto"
http = "localhost:9946"                                  | a valid example is http = "127.0.0.1:9946"
http = "127.0.0.1:0"                                     | port from 1 to 65535
grace_seconds = 9223372036854775807                      | too long
state_dir = "~/heddle"                                   | not an absolute path
state_dir = "/etc/heddle/heddle.toml"                    | not a directory
state_dir = "/etc/cni/net.d/"                            | also "cni_conf_dir"
sysctl_dir = "/proc/sys/net"                             | no directory "net"
nodes_file = "nodes"; membership = "static"              | not an absolute path
etcd_endpoints = ["http://a:23790000"]; membership = "etcd"                   | etcd_endpoints
etcd_endpoints = ["http://192.0.2.311:2379"]; membership = "etcd"             | neither an address
etcd_ca = "/dev/zero"; etcd_endpoints = ["https://a"]; membership = "etcd"    | not a regular file
kubeconfig = "/dev/zero"; membership = "kubernetes"      | not a regular file
bgp = {asn = 1, peers = [], vni = 2}                     | move it above
bgp = {asn = 1, peers = [{asn = 2}]}                     | missing field `address`
"#;

pub fn mistakes_in_heddle_toml_are_named() -> Result {
    let node = Node::new("n1")?;
    for (lines, part) in MISTAKES.lines().filter_map(|row| row.split_once(" | ")) {
        let key = lines.split(' ').next().unwrap_or_default();
        let output = check(&node, &lines.replace("; ", "\n"), NODES)?;
        expect_rejection(&output, &[&format!("\"{key}"), part])?;
    }
    let long = format!("node_name = \"{}\"", "n".repeat(5000));
    expect_rejection(&check(&node, &long, NODES)?, &["\"node_name\""])
}

pub fn mistakes_in_nodes_toml_are_named() -> Result {
    let node = Node::new("n1")?;
    for (old, new, part) in [
        ("[[node]]", "[[nodes]]", "line 1: unknown field `nodes`"),
        ("\"n2\"", "\"n1\"", "\"name\": it occurs twice"),
        ("\"n2\"", "\"n 2\"", "\"name\""),
        ("\"n1\"", "\"n3\"", "does not contain this node"),
        (
            "[\"192.0.2.2\"]",
            "\"192.0.2.2\"",
            "line 7: \"endpoints\": invalid type: string",
        ),
        (
            "[\"192.0.2.2\"]",
            "[]",
            "n2: \"endpoints\": the list is empty",
        ),
        ("192.0.2.2", "192.0.2.2/24", "n2: \"endpoints\""),
        ("192.0.2.2", "192.0.2.1", "n2: \"endpoints\""),
        ("192.0.2.2", "127.0.0.1", "n2: \"endpoints\""),
        ("10.32.2.0/24", "10.32.2.0", "n2: \"pod_cidrs\""),
        ("10.32.2.0/24", "10.32.2.0/31", "no address to assign"),
        ("10.32.2.0/24", "10.32.0.0/16", "overlaps"),
        (
            "10.32.2.0/24",
            "10.99.2.0/24",
            "not within \"cluster_cidrs\"",
        ),
    ] {
        let output = check(&node, STATIC, &NODES.replace(old, new))?;
        expect_rejection(&output, &["nodes.toml", part])?;
    }
    Ok(())
}

pub fn single_addresses_in_place_of_ranges_are_accepted_with_a_warning() -> Result {
    let node = Node::new("n1")?;
    let bgp = |key| {
        format!(
            "membership = \"kubernetes\"\nbgp = {{asn = 1, {key} = [\"192.0.2.7\"], peers = [{{asn = 2, address = \"192.0.2.1\"}}]}}"
        )
    };
    for (key, lines, range) in [
        (
            "masquerade_exclude",
            r#"masquerade_exclude = ["192.0.2.7"]"#.to_owned(),
            "192.0.2.7/32",
        ),
        (
            "source_exemptions.ranges",
            r#"source_exemptions = [{ranges = ["fd00::7"]}]"#.to_owned(),
            "fd00::7/128",
        ),
        ("bgp.services", bgp("services"), "192.0.2.7/32"),
        ("bgp.external_ips", bgp("external_ips"), "192.0.2.7/32"),
    ] {
        let output = check(&node, &lines, NODES)?;
        let is_named = output.stderr.contains(&format!("warning: \"{key}\""));
        ensure!(
            output.status.success() && is_named && output.stdout.contains(range),
            "{lines}: {output:?}"
        );
    }
    Ok(())
}

pub fn unusual_but_working_files_are_accepted() -> Result {
    let node = Node::new("n1")?;
    let windows = format!("\u{feff}{}", NODES.replace('\n', "\r\n"));
    for lines in [
        r#"electors = ["2001:db8::1", "[2001:db8::2]", "[2001:db8::2]:1", "a_1.example.", "3a:1"]"#,
        r#"masquerade_exclude = ["192.0.2.7/32", "192.168.0.0/255.255.0.0", "::/0"]"#,
        "underlay = \"bond0.100\"",
        "underlay = \"192.0.2.1\"",
        "underlay = \"fd00:1::/64\"",
        STATIC,
        "membership = \"static\"\nnodes_file = \"/created/later\"",
    ] {
        let output = check(&node, lines, &windows)?;
        ensure!(output.status.success(), "{lines}: {output:?}");
        let is_missing = lines.contains("later");
        ensure!(
            output.stderr.contains("does not exist") == is_missing,
            "{output:?}"
        );
    }
    Ok(())
}

/// `lines` replace those of [`VALID`] with the same keys.
fn check(node: &Node, lines: &str, nodes: &str) -> Result<Output> {
    let key = |line: &str| line.split(' ').next().map(str::to_owned);
    let is_kept = |old: &&str| lines.lines().all(|new| key(new) != key(old));
    let text: Vec<_> = VALID.lines().filter(is_kept).chain(lines.lines()).collect();
    node.run(|| {
        fs::create_dir_all("/etc/heddle")?;
        fs::write("/etc/heddle/heddle.toml", text.join("\n"))?;
        fs::write("/etc/heddle/nodes.toml", nodes)
    })?;
    node.command(find::heddle()?)
        .args(["config", "check"])
        .output()
}

pub fn expect_rejection(output: &Output, parts: &[&str]) -> Result {
    let message = output.stderr.trim_end();
    let is_readable =
        message.len() <= MAX_LINE_LENGTH && !message.contains('\n') && !message.contains("\\n");
    let is_complete = parts.iter().all(|part| message.contains(part));
    ensure!(
        output.status.code() == Some(EX_CONFIG) && is_readable && is_complete,
        "expected {parts:?}: {output:?}"
    );
    Ok(())
}
