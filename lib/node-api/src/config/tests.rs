use serde_json::json;

use super::*;

fn load(text: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("heddle.toml");
    std::fs::write(&file, text).unwrap();
    Config::load(&file, json!({}), Vec::new).map_err(|error| error.to_string())
}

const SECRET: &str = "a secret of enough letters";

const GOOD: &str = r#"
    node_name = "n1"
    cluster_cidrs = ["10.32.0.0/16", "fd00:32::/48"]
    electors = ["192.0.2.1"]
    keys = ["a secret of enough letters"]
"#;

#[test]
fn readable_file_with_secrets_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("heddle.toml");
    let exposed = |text: &str, mode| {
        // Only root could write to a read-only file.
        cni::files::remove(&file).unwrap();
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        Config::load(&file, json!({}), Vec::new).unwrap().exposed
    };
    assert_eq!(exposed(GOOD, 0o600), None);
    assert_eq!(exposed(GOOD, 0o400), None);
    for mode in [0o644, 0o640, 0o660, 0o604] {
        assert_eq!(exposed(GOOD, mode), Some(file.clone()));
    }
    assert_eq!(exposed("membership = \"static\"", 0o644), None);
}

#[test]
fn secrets_are_redacted_in_output() {
    let config = load(GOOD).unwrap();
    assert_eq!(config.keys[0].reveal(), "a secret of enough letters");
    for shown in [format!("{config:?}"), toml::to_string(&config).unwrap()] {
        assert!(!shown.contains("enough letters") && shown.contains(REDACTED));
    }
}

#[test]
fn errors_do_not_contain_secrets() {
    for wrong in [
        "keys = [\"a secret of enough letters\"] electors = []",
        "keys = [\"a secret of enough letters]",
        "keys = \"a secret of enough letters\"",
        "keys = [[\"a secret of enough letters\"]]",
        "keys = { first = \"a secret of enough letters\" }",
        "key = [\"a secret of enough letters\"]",
        "[\"a secret of enough letters\"]",
        "\"a secret of enough letters\" = 1",
        "a secret of enough letters=",
        "etcd_password = [\"a secret of enough letters\"]",
        "bgp = \"a secret of enough letters\"",
        "bgp = [\"a secret of enough letters\"]",
        "bgp.peers = [\"a secret of enough letters\"]",
    ] {
        let message = load(&format!("node_name = \"n1\"\n{wrong}")).unwrap_err();
        assert!(!message.contains("enough letters"), "{message}");
        assert!(message.contains("line 2: "), "{message}");
    }
}

#[test]
fn errors_do_not_contain_numeric_secrets() {
    for digits in [
        "123456",
        "12345678901234567890",
        "1234567890123456789012345",
    ] {
        let message = load(&format!("keys = [{digits}]")).unwrap_err();
        assert!(
            message.contains("line 1: \"keys\"") && !message.contains("123456"),
            "{message}"
        );
    }
}

#[test]
fn slot_has_a_cidr_in_each_range() {
    let config = load(GOOD).unwrap();
    assert_eq!(config.slots(), 256);
    let cidrs: Vec<String> = config
        .cidrs_of_slot(7)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(cidrs, ["10.32.7.0/24", "fd00:32:0:7::/64"]);
}

#[test]
fn errors_name_key_value_and_remedy() {
    let cases = [
        (
            "colour = 1",
            "unknown key \"colour\": `heddle config init --config example.toml` writes",
        ),
        (
            "cluster_cidr = []",
            "unknown key \"cluster_cidr\": did you mean \"cluster_cidrs\"?",
        ),
        (
            "vni = 0",
            "\"vni\": 0 is not a VXLAN network identifier: write 1",
        ),
        (
            "vni = \"x\"",
            "\"vni\" cannot be \"x\": write a whole number",
        ),
        (
            "network = \"../x\"",
            "\"network\": \"../x\" is not a valid name of a CNI network",
        ),
        (
            "bridge = \"a-name-that-is-too-long\"",
            "is not a valid interface name",
        ),
        (
            "gossip_port = 8472",
            "\"gossip_port\": 8472 is also the value of \"vxlan_port\"",
        ),
        ("quarantine_seconds = 5", "write 60 or more"),
        (
            "http = \"0.0.0.0:80\"\nmetrics_port = 80",
            "\"metrics_port\": 80 is also the port in \"http\"",
        ),
        (
            "node_prefix_v4 = 12",
            "\"node_prefix_v4\": a subnet of /12 does not fit into 10.32.0.0/16: write 16 to 30",
        ),
    ];
    for (line, expected) in cases {
        let error = load(&format!("{line}\n{GOOD}")).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    let with_electors = |count: u8| {
        let electors: Vec<_> = (1..=count).map(|n| format!("192.0.2.{n}")).collect();
        load(&GOOD.replace("[\"192.0.2.1\"]", &format!("{electors:?}")))
    };
    assert!((1..=6).all(|count| with_electors(count).is_ok()));
    for count in [0, 7] {
        assert!(
            with_electors(count)
                .unwrap_err()
                .contains("1, 3 or 5 nodes")
        );
    }
    let bits = GOOD.replace("10.32.0.0/16", "10.32.0.1/16");
    assert!(load(&bits).unwrap_err().contains("write 10.32.0.0/16"));
    let weak = GOOD.replace("a secret of enough letters", "weak");
    assert!(load(&weak).unwrap_err().contains("use at least 16"));
    let repeated = GOOD.replace(SECRET, &"abc".repeat(9));
    assert!(
        load(&repeated)
            .unwrap_err()
            .contains("different characters")
    );
}

#[test]
fn cluster_cidr_must_not_overlap_networks_of_the_host() {
    let config = load(GOOD).unwrap();
    let inside = config.validate_for_host(&["10.32.9.9".parse().unwrap()], &[]);
    assert!(
        inside
            .unwrap_err()
            .cause
            .contains("this node's underlay address 10.32.9.9")
    );
    let larger = ["0.0.0.0/0", "10.0.0.0/8"].map(|network| network.parse().unwrap());
    assert_eq!(config.validate_for_host(&[], &larger), Ok(()));
    let route = config.validate_for_host(&[], &["10.32.77.0/24".parse().unwrap()]);
    assert!(route.unwrap_err().cause.contains("contains 10.32.77.0/24"));
}

#[test]
fn former_name_of_electors_is_accepted() {
    let renamed = GOOD.replace("electors", "peers");
    assert_eq!(load(&renamed).unwrap().electors, ["192.0.2.1"]);
    let both = load(&format!("{GOOD}peers = []\n")).unwrap_err();
    assert!(both.contains("remove \"peers\""), "{both}");
}

#[test]
fn flags_override_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("heddle.toml");
    std::fs::write(&file, GOOD).unwrap();
    let config = Config::load(&file, json!({"node_name": "n2"}), Vec::new).unwrap();
    assert_eq!(config.node_name, "n2");
}

#[test]
fn example_contains_every_key_with_its_default() {
    let example = include_str!("../../../../conf/heddle.toml");
    let error = load(example).unwrap_err();
    assert!(error.contains("example configuration is public"), "{error}");
    let config = load(&new_configuration().unwrap()).unwrap();
    assert_ne!(
        config.keys,
        load(&new_configuration().unwrap()).unwrap().keys
    );
    let defaults = Config {
        cluster_cidrs: config.cluster_cidrs.clone(),
        electors: config.electors.clone(),
        keys: config.keys.clone(),
        exposed: config.exposed.clone(),
        ..Config::default()
    };
    assert_eq!(config, defaults);
    let keys = serde_json::to_value(&defaults).unwrap();
    for key in keys.as_object().unwrap().keys() {
        let named = example.lines().any(|line| {
            let line = line.trim_start_matches('#');
            line.starts_with(&format!("{key} =")) || line == format!("[{key}]")
        });
        assert!(named, "{key} is missing in conf/heddle.toml");
    }
}

#[test]
fn no_other_setting_turns_policies_off() {
    let load = |line: &str| load(&format!("membership = \"kubernetes\"\n{line}"));
    assert!(load("ingress_policy = \"open\"").unwrap().network_policy);
    for line in [
        "ingress_policy = \"isolated\"",
        "multicast = true",
        "source_check = false",
    ] {
        let refusal = load(line).unwrap_err();
        assert!(refusal.contains("network_policy"), "{refusal}");
        load(&format!("{line}\nnetwork_policy = false")).unwrap();
    }
}

#[test]
fn source_check_stays_on_for_what_relies_on_it() {
    const POLICIES: &str = "membership = \"kubernetes\"\nnetwork_policy = true\n";
    let load = |lines: &str| load(&format!("{GOOD}{lines}"));
    assert!(!load("source_check = false").unwrap().source_check);
    load(&format!(
        "{POLICIES}[[source_exemptions]]\nnamespaces = [\"vpn\"]\nany = true"
    ))
    .unwrap();
    for (lines, expected) in [
        (
            &*format!("{POLICIES}source_check = false"),
            "\"network_policy\" relies",
        ),
        (
            "encryption = \"required\"\nsource_check = false",
            "\"encryption\" relies",
        ),
        (
            "ingress_policy = \"isolated\"\nsource_check = false",
            "\"ingress_policy\" relies",
        ),
        (
            &format!("{POLICIES}source_exemptions = [{{macs = true}}]"),
            "applies to all pods",
        ),
        (
            "source_exemptions = [{namespaces = [\"vpn\"]}]",
            "allows nothing",
        ),
        (
            "source_exemptions = [{namespaces = [\"*\"], any = true}]",
            "not the name",
        ),
        (
            "source_exemptions = [{ranges = [\"10.8.0.1/24\"]}]",
            "write 10.8.0.0/24",
        ),
        (
            "source_exemptions = [{range = []}]",
            "did you mean \"ranges\"",
        ),
    ] {
        let error = load(lines).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn bgp_peers_have_defaults_and_are_validated() {
    let bgp = |lines: &str| {
        load(&format!(
            "{GOOD}[bgp]\nasn = 64512\n[[bgp.peers]]\naddress = \"192.0.2.1\"\nasn = 64500\n{lines}"
        ))
    };
    let peers = bgp("").unwrap().bgp.unwrap().peers;
    assert_eq!(peers, [BgpPeer::new([192, 0, 2, 1].into(), 64500)]);
    let config = bgp("password = \"router secret\"\ncommunities = [\"1:2\", \"1:2:3\"]").unwrap();
    let shown = toml::to_string(&config).unwrap();
    assert!(
        !shown.contains("router secret") && shown.contains("[\"1:2\", \"1:2:3\"]"),
        "{shown}"
    );
    for (lines, expected) in [
        ("password = 123456", "password"),
        ("hold_seconds = 2", "2 is too short: write 3 or more"),
        ("restart_seconds = 5000", "write up to 4095"),
        ("bfd_milliseconds = 3", "3 is not supported: write 50 to"),
        ("local_asn = 23456", "23456 is reserved"),
        (
            "communities = [\"1:70000\"]",
            "\"1:70000\" is not a community",
        ),
        (
            "source_address = \"fd00::1\"",
            "fd00::1 cannot connect to 192.0.2.1",
        ),
        ("colour = 1", "unknown key \"colour\""),
        (
            "[[bgp.peers]]\naddress = \"192.0.2.1\"\nasn = 1",
            "192.0.2.1 occurs twice",
        ),
    ] {
        let error = bgp(lines).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("123456"),
            "{lines}: {error}"
        );
    }
}

#[test]
fn bgp_peers_can_depend_on_the_node() {
    let peer = |nodes: &str| {
        format!("[[bgp.peers]]\naddress = \"192.0.2.1\"\nasn = 64500\nnodes = {nodes}\n")
    };
    let config = |first, second| {
        load(&format!(
            "{}[bgp]\nasn = 64512\n{}{}",
            GOOD.replace("\"n1\"", "\"rack1-7\""),
            peer(first),
            peer(second)
        ))
    };
    let peers = |first, second| {
        let speaker = config(first, second).unwrap().bgp.unwrap();
        let peers = speaker.peers_of("rack1-7").into_iter();
        peers.map(|peer| peer.nodes.join(" ")).collect::<Vec<_>>()
    };
    assert_eq!(peers("[\"rack1-*\"]", "[\"rack2-*\"]"), ["rack1-*"]);
    assert_eq!(peers("[\"rack1\"]", "[\"a\", \"rack1-7\"]"), ["a rack1-7"]);
    assert!(peers("[\"rack1\"]", "[\"rack1-70\"]").is_empty());
    let error = config("[]", "[\"rack1-*\"]").unwrap_err();
    assert!(error.contains("select different \"nodes\""), "{error}");
}

#[test]
fn former_values_of_routing_are_accepted() {
    let routing = |line: &str| load(&format!("{line}\n{GOOD}")).unwrap().routing;
    assert_eq!(routing("direct_routing = \"never\""), Routing::Vxlan);
    assert_eq!(routing("direct_routing = \"always\""), Routing::Native);
    assert_eq!(routing("routing = \"native\""), Routing::Native);
}

#[test]
fn printed_configuration_has_the_former_names_and_is_valid() {
    let mut config = load(&format!("routing = \"vxlan\"\n{GOOD}")).unwrap();
    (config.membership, config.keys) = (MembershipKind::Static, Vec::new());
    let text = config.to_toml().unwrap();
    assert!(text.contains("peers = [\"192.0.2.1\"]"), "{text}");
    assert!(text.contains("direct_routing = \"never\""), "{text}");
    assert_eq!(load(&text).unwrap().routing, Routing::Vxlan);
    let error = load(&text.replace("never", "always")).unwrap_err();
    assert!(error.contains("remove \"direct_routing\""), "{error}");
}

#[test]
fn wireguard_port_collides_only_with_encryption() {
    let text = format!("{GOOD}gossip_port = 7950\n");
    assert!(load(&text).is_ok());
    let error = load(&format!("{text}encryption = \"required\"")).unwrap_err();
    assert!(error.contains("also the value of"), "{error}");
}

#[test]
fn former_encryption_values_keep_their_level() {
    for word in ["off", "preferred", "required"] {
        let config = load(&format!("{GOOD}encryption = {word:?}")).unwrap();
        assert_eq!(config.encryption_level().word(), word);
    }
    let listed = format!("{GOOD}encryption = 'preferred'\ntrusted_networks = ['192.0.2.0/24']");
    let config = load(&listed).unwrap();
    assert_eq!(config.encryption_level(), EncryptionLevel::Off);
}

#[test]
fn trusting_no_network_is_a_mistake_if_tunnels_cannot_start() {
    for line in ["gossip_port = 7950", "multicast = true"] {
        let text = format!("{GOOD}{line}\n");
        assert_eq!(load(&text).unwrap().check_mistakes(), Ok(()));
        let exposed = load(&format!("{text}trusted_networks = []")).unwrap();
        let problem = exposed.check_mistakes().unwrap_err();
        assert!(problem.cause.contains("needs WireGuard"), "{problem}");
    }
}

#[test]
fn errors_name_the_file_the_line_and_the_key() {
    for (lines, expected) in [
        ("bridge = “br0”", "line 6: \"bridge\": this is not TOML"),
        ("```", "line 6: this is not TOML"),
        (
            "routing = \"auto\u{a0}\"",
            "line 6: \"routing\" cannot be \"auto\\u{a0}\"",
        ),
        (
            "vxlan_port = 84720",
            "line 6: \"vxlan_port\" cannot be 84720: write a whole number from 0 to 65535",
        ),
        (
            "masquerade_exclude = [\n'::/0',\n'::/200']",
            "line 6: \"masquerade_exclude\" cannot contain \"::/200\"",
        ),
        (
            "peers = [\n'192.0.2.1']\ndirect_routing = 'never'\nnames = 1",
            "line 9: \"names\" cannot be 1",
        ),
        (
            "[bgp]\nasn = 1\n[[bgp.peers]]\nasn = 2",
            "line 8: \"bgp.peers\": missing field `address`",
        ),
        (
            "[bgp]\nasn = 1\npeers = []\nvni = 2",
            "line 9: unknown key \"vni\" in \"bgp\": move it above",
        ),
    ] {
        let error = load(&format!("{GOOD}{lines}\n")).unwrap_err();
        assert!(
            error.contains(&format!("heddle.toml: {expected}")),
            "{error}"
        );
    }
}

#[test]
fn syntax_error_names_a_character_outside_ascii() {
    for line in [
        "vni\u{a0}= 2",
        "vni =\u{a0}2",
        "bridge =\u{a0}\"a\"",
        "\u{a0}vni = 2",
    ] {
        let error = load(line).unwrap_err();
        assert!(error.contains("found U+00A0"), "{line}: {error}");
    }
}

#[test]
fn secret_with_surrounding_whitespace_is_reported_and_keeps_its_meaning() {
    assert_eq!(load(GOOD).unwrap().warnings, []);
    for secret in [" SECRET", "SECRET ", "SECRET\n", "SECRET\u{a0}"] {
        let secret = secret.replace("SECRET", SECRET);
        let written = toml::Value::from(secret.as_str()).to_string();
        let config = load(&GOOD.replace(&format!("\"{SECRET}\""), &written)).unwrap();
        assert_eq!(config.keys[0].reveal(), secret);
        let warning = config.warnings[0].to_string();
        assert!(
            warning.contains("secret 1 begins or ends with a space") && !warning.contains(SECRET),
            "{warning}"
        );
    }
}

#[test]
fn permission_error_suggests_sudo() {
    let error = std::io::ErrorKind::PermissionDenied.into();
    let problem = messages::unreadable(Path::new("heddle.toml"), &error);
    assert!(problem.to_string().ends_with("with sudo"), "{problem}");
}

#[test]
fn example_points_to_no_file_of_the_source_tree() {
    let example = new_configuration().unwrap();
    assert!(!example.contains("docs/") && !example.contains("conf/"));
}
