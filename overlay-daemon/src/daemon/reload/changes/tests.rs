//! Which changes are refused, on a node that is in use and on one that is not.

use node_api::status::Peer;

use super::*;

const BASE: &str = r#"
    cluster_cidrs = ["10.32.0.0/12", "fd00:32::/48"]
    electors = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
    keys = ["first"]
    names = true
"#;

fn config(changes: &[&str]) -> Config {
    let mut table: toml::Table = BASE.parse().unwrap();
    for change in changes {
        table.extend(change.parse::<toml::Table>().unwrap());
    }
    table.try_into().unwrap()
}

/// A node with pods and one peer.
fn in_use(path: PeerPath) -> Usage {
    Usage {
        has_pods: true,
        peers: vec![Peer {
            path,
            ..Peer::default()
        }],
        pod_cidrs: vec!["10.32.1.0/24".parse().unwrap()],
        keys: vec!["first".into()],
        moves_underlay: true,
        replaces_nodes: true,
        lacks_wireguard: false,
    }
}

fn is_refused(before: &str, change: &str, usage: &Usage) -> bool {
    check(&config(&[before]), &config(&[before, change]), usage).is_err()
}

#[test]
fn harmful_changes_are_refused_only_while_the_node_is_in_use() {
    use PeerPath::{Native, Vxlan, Wireguard};
    let (required, file) = (r#"encryption = "required""#, r#"membership = "static""#);
    for (before, change, path) in [
        ("", "node_prefix_v4 = 23", Vxlan),
        ("", "node_prefix_v6 = 65", Vxlan),
        ("", r#"cluster_cidrs = ["10.32.0.0/11"]"#, Vxlan),
        (file, r#"cluster_cidrs = ["10.48.0.0/12"]"#, Vxlan),
        (file, r#"nodes_file = "/other""#, Vxlan),
        ("", file, Vxlan),
        (r#"membership = "etcd""#, r#"etcd_prefix = "/b""#, Vxlan),
        ("", r#"underlay = "eth1""#, Vxlan),
        ("", r#"public_address = "198.51.100.1""#, Vxlan),
        ("", r#"electors = ["192.0.2.9"]"#, Vxlan),
        ("", r#"keys = ["second"]"#, Vxlan),
        ("", r#"keys = ["second", "first"]"#, Vxlan),
        ("", "gossip_port = 1", Vxlan),
        ("", "probe_port = 1", Vxlan),
        ("", "vni = 2", Vxlan),
        ("", "vxlan_port = 4789", Vxlan),
        (required, "wireguard_port = 1", Wireguard),
        ("", required, Vxlan),
        ("", r#"routing = "native""#, Vxlan),
        (r#"routing = "native""#, r#"routing = "auto""#, Native),
        ("", "masquerade = false", Vxlan),
        ("", "forward_rules = false", Vxlan),
        ("", "names = false", Vxlan),
        ("", r#"names_domain = "other.internal""#, Vxlan),
        ("", "names_port = 1", Vxlan),
        ("services = true", "services = false", Vxlan),
        ("", r#"sysctl_dir = "/other""#, Vxlan),
    ] {
        assert!(is_refused(before, change, &in_use(path)), "{change}");
        assert!(!is_refused(before, change, &Usage::default()), "{change}");
    }
    assert!(is_refused("", r#"bridge = "br9""#, &Usage::default()));
}

#[test]
fn renaming_needs_no_cleanup_with_gossip() {
    let remedy = |membership| {
        let new = config(&[membership, r#"node_name = "renamed""#]);
        let refusal = check(&config(&[membership]), &new, &Usage::default()).unwrap_err();
        for_proposal(refusal).remedy.unwrap()
    };
    assert_eq!(
        remedy(""),
        "rename the node with `heddle config set --force`"
    );
    assert!(remedy(r#"membership = "static""#).contains("`heddle cleanup`"));
}

#[test]
fn documented_steps_are_accepted() {
    use PeerPath::{Direct, Vxlan, Wireguard};
    let (required, distrust) = (r#"encryption = "required""#, "trusted_networks = []");
    for (before, change, path) in [
        ("", "grace_seconds = 400", Vxlan),
        (
            "",
            r#"cluster_cidrs = ["fd00:32::/48", "10.32.0.0/12"]"#,
            Vxlan,
        ),
        (
            r#"membership = "static""#,
            r#"cluster_cidrs = ["10.0.0.0/8"]"#,
            Vxlan,
        ),
        ("", r#"electors = ["192.0.2.1", "192.0.2.2"]"#, Vxlan),
        ("", r#"keys = ["first", "second"]"#, Vxlan),
        ("", "vni = 2", Direct),
        ("", distrust, Vxlan),
        (distrust, required, Wireguard),
        (required, r#"encryption = "auto""#, Wireguard),
        (distrust, r#"trusted_networks = ["10.0.0.0/8"]"#, Wireguard),
        (
            "",
            "routing = \"native\"\n[bgp]\nasn = 64512\npeers = []",
            Vxlan,
        ),
        ("names = false", "names = true", Vxlan),
    ] {
        assert!(!is_refused(before, change, &in_use(path)), "{change}");
    }
}

#[test]
fn new_keys_are_compared_with_the_applied_keys() {
    let with_keys = |keys: &[&str]| Usage {
        keys: keys.iter().map(|key| (*key).to_owned()).collect(),
        ..in_use(PeerPath::Vxlan)
    };
    let rotated = with_keys(&["rotated"]);
    assert!(!is_refused("", r#"keys = ["rotated"]"#, &rotated));
    assert!(!is_refused("", r#"keys = ["first", "next"]"#, &rotated));
    assert!(is_refused("", r#"keys = ["next"]"#, &rotated));
    let (before, both) = (
        r#"keys = ["first", "second"]"#,
        with_keys(&["first", "second"]),
    );
    assert!(!is_refused(before, r#"keys = ["second", "first"]"#, &both));
    assert!(is_refused(before, r#"keys = ["second"]"#, &both));
}

#[test]
fn refusal_names_key_and_values_but_no_secret() {
    let text = |change| {
        let refusal = check(&config(&[]), &config(&[change]), &in_use(PeerPath::Vxlan));
        refusal.unwrap_err().to_string()
    };
    assert!(
        text("node_prefix_v4 = 23").starts_with("\"node_prefix_v4\": the change from 24 to 23")
    );
    assert!(!text(r#"keys = ["second"]"#).contains("second"));
}
