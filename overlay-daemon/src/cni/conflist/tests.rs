//! An upgrade must leave an unchanged conflist as it is.

use node_api::config::Encryption;
use node_host::host_addresses;

use super::*;

/// The directory with the files that were recorded from an earlier release.
const RELEASE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/fixtures/releases/32304a35"
);

fn networks(cidrs: &[&str]) -> Vec<IpNetwork> {
    cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect()
}

/// The recordings `kubernetes` and `services` are left out: their conflists depend on the host's
/// sysctls, and on CIDRs that the daemon has discovered.
#[test]
fn recorded_conflists_are_rendered_unchanged() {
    for recording in [
        "docker", "domains", "etcd", "gossip", "names", "networks", "policy",
    ] {
        let etc = Path::new(RELEASE).join(recording).join("etc");
        let file = etc.join("heddle/heddle.toml");
        let settings = fs::read_to_string(&file).unwrap();
        let mut config =
            Config::parse(&settings, &file, toml::Table::new(), host_addresses).unwrap();
        config.cni_conf_dir = etc.join("cni/net.d");
        let conflist = Conflist::new(&config, EncryptionMode::new(&config, false));
        let old = conflist.stored();
        let pod_cidrs = conflist.cidrs_of(&old);
        assert_eq!(pod_cidrs.len(), 2, "{recording}");
        let recorded = fs::read_to_string(conflist.path()).unwrap();
        let text = conflist.text(&pod_cidrs, 1450, &old);
        assert_eq!(text, recorded, "{recording}");
    }
}

#[test]
fn ingress_qdisc_is_left_to_other_plugins_that_need_it() {
    let limit = json!({"type": "bandwidth", "egressRate": 1000, "egressBurst": 1000});
    let own = json!({"type": "heddle-tuning"});
    for (encryption, fast_path, plugin, expected) in [
        (Encryption::Required, FastPath::Auto, &limit, false),
        (Encryption::Required, FastPath::Auto, &own, true),
        (Encryption::Required, FastPath::On, &limit, false),
        (Encryption::Auto, FastPath::Auto, &limit, false),
        (Encryption::Auto, FastPath::Off, &own, true),
    ] {
        let configured = vec![plugin.as_object().unwrap().clone()];
        let appended = json!({"plugins": [plugin]});
        for (chained_plugins, old) in [(configured, Value::Null), (Vec::new(), appended)] {
            let config = Config {
                encryption,
                fast_path,
                chained_plugins,
                ..Config::default()
            };
            let rendered = Conflist::new(&config, EncryptionMode::new(&config, false)).render(
                &networks(&["10.32.1.0/24"]),
                1420,
                &old,
            );
            let has_clsact = rendered["plugins"][0]["clsact"] == true;
            assert_eq!(has_clsact, expected, "{encryption:?}, {fast_path:?}, {old}");
        }
    }
}

#[test]
fn optional_keys_and_entries_are_written() {
    let config = Config {
        cluster_cidrs: networks(&["10.32.0.0/16"]),
        disabled_guards: vec![node_api::Guard::MissingRules],
        fast_path: FastPath::Off,
        ingress_policy: Some(IngressPolicy::Isolated),
        prefer_ipv4: true,
        reserved_addresses: 5,
        services: true,
        source_exemptions: vec![SourceExemption {
            macs: true,
            ..SourceExemption::default()
        }],
        ..Config::default()
    };
    let foreign = json!({"type": "istio-cni", "unknown": [null]});
    let old = json!({"plugins": [foreign]});
    let pod_cidrs = networks(&["10.32.1.0/24"]);
    let rendered =
        Conflist::new(&config, EncryptionMode::new(&config, false)).render(&pod_cidrs, 1450, &old);
    let mut bridge = json!({
        "type": "heddle-bridge",
        "bridge": "cbr0",
        "capabilities": {"io.kubernetes.cri.pod-annotations": true},
        "hairpinMode": true,
        "ipam": {
            "type": "heddle-host-local",
            "ranges": [[{"subnet": "10.32.1.0/24"}]],
            "reservedAddresses": 5,
            "routes": [{"dst": "10.32.0.0/16"}],
        },
        "isDefaultGateway": true,
        "macFromAddress": true,
        "mtu": 1450,
        "multicastSnooping": false,
        "portIsolation": true,
        "preferIPv4": true,
        "sourceCheck": true,
        "sourceExemptions": [{"namespaces": [], "ranges": [], "macs": true, "any": false}],
        "statusFile": "/run/heddle/cni-status",
        "subnetViaGateway": true,
    });
    assert_eq!(rendered["plugins"][0], bridge);
    let firewall = json!({"type": "heddle-firewall", "ingressPolicy": "isolated", "clusterCIDRs": ["10.32.0.0/16"]});
    assert_eq!(rendered["plugins"][3], firewall);
    assert_eq!(rendered["plugins"][4], foreign);

    // Without the source check, the exemptions and the only capability are omitted.
    let config = Config {
        source_check: false,
        ..config
    };
    bridge["sourceCheck"] = json!(false);
    let keys = bridge.as_object_mut().unwrap();
    keys.remove("sourceExemptions");
    keys.remove("capabilities");
    let rendered =
        Conflist::new(&config, EncryptionMode::new(&config, false)).render(&pod_cidrs, 1450, &old);
    assert_eq!(rendered["plugins"][0], bridge);
}
