//! Invalid input: the error has the right code and names the key and its value, and the host is
//! unchanged.
mod configuration;
mod files;

use lab::inspect::sh;
use lab::{Case, Need, Node, Plugins, Result, Snapshot, cases, conf};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    cases![
        needs;
        invalid_configurations_are_rejected,
        invalid_environments_are_rejected,
        invalid_stdin_is_rejected,
        addresses_in_use_are_rejected,
        configuration::mistakes_in_heddle_toml_are_named: [Need::Heddle],
        configuration::mistakes_in_nodes_toml_are_named: [Need::Heddle],
        configuration::single_addresses_in_place_of_ranges_are_accepted_with_a_warning,
        configuration::unusual_but_working_files_are_accepted: [Need::Heddle],
        files::unreadable_configurations_are_rejected: [Need::Heddle],
        files::daemon_keeps_the_nodes_of_the_last_good_file: lab::overlay::NEEDS,
        files::plugins_name_the_limit_and_the_byte_order_mark,
        every_reply_is_one_json_document,
        calls_succeed_when_stderr_is_full,
        missing_privileges_are_reported: [Need::Program("setpriv")],
        del_succeeds_without_a_lease_on_a_read_only_disk,
    ]
}

/// A change to a valid configuration, the error code, and parts of the message.
struct InvalidConf(Value, u64, &'static [&'static str]);

fn invalid_configurations_are_rejected() -> Result {
    let ranges = |range: Value| json!({"ipam": {"type": "host-local", "ranges": [[range]]}});
    let cases = [
        InvalidConf(json!({"isGateway": "true"}), 7, &["isGateway", "true"]),
        InvalidConf(json!({"mtu": "big"}), 7, &["mtu", "big"]),
        InvalidConf(json!({"mtu": 10}), 7, &["\"mtu\": 10", "68 to 65535"]),
        InvalidConf(
            json!({"bridge": "a-name-of-16-byt"}),
            7,
            &["\"bridge\"", "a-name-of-16-byt", "15"],
        ),
        InvalidConf(json!({"bridge": "a/b"}), 7, &["\"bridge\"", "a/b"]),
        InvalidConf(
            json!({"hairpinMode": true, "promiscMode": true}),
            7,
            &["hairpinMode", "promiscMode"],
        ),
        InvalidConf(json!({"vlan": 5000}), 7, &["\"vlan\": 5000", "4094"]),
        InvalidConf(
            json!({"vlanTrunk": [{"minID": 5}]}),
            7,
            &["vlanTrunk", "maxID"],
        ),
        InvalidConf(
            json!({"vlanTrunk": [{"minID": 9, "maxID": 5}]}),
            7,
            &["vlanTrunk", "9", "5", "swap"],
        ),
        InvalidConf(
            json!({"ipMasq": true, "ipMasqBackend": "ebtables"}),
            2,
            &["ipMasqBackend", "ebtables", "nftables"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "no-such-ipam"}}),
            7,
            &["no-such-ipam", "/opt/cni/bin"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "../../bin/sh"}}),
            7,
            &["../../bin/sh"],
        ),
        InvalidConf(json!({"name": "a/b"}), 7, &["network name", "a/b"]),
        InvalidConf(json!({"name": ".."}), 7, &["network name"]),
        InvalidConf(json!({"name": null}), 7, &["missing network name"]),
        InvalidConf(json!({"cniVersion": "7.0.0"}), 1, &["7.0.0"]),
        InvalidConf(
            ranges(json!({"subnet": "10.1.2.3/24"})),
            7,
            &["host bits", "10.1.2.0", "10.1.2.3/24"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.1.2.0/31"})),
            7,
            &["too small", "10.1.2.0/31"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.1.2.0"})),
            7,
            &["subnet", "10.1.2.0"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.1.2.0/24", "rangeStart": "10.1.3.1"})),
            7,
            &["rangeStart", "10.1.3.1", "10.1.2.0/24"],
        ),
        InvalidConf(
            ranges(
                json!({"subnet": "10.1.2.0/24", "rangeStart": "10.1.2.9", "rangeEnd": "10.1.2.3"}),
            ),
            7,
            &["rangeStart", "rangeEnd"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.1.2.0/24", "gateway": "here"})),
            7,
            &["gateway", "here"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.9.1.0/24", "gateway": "10.99.0.1"})),
            7,
            &["gateway", "10.99.0.1", "not in network 10.9.1.0/24"],
        ),
        InvalidConf(
            ranges(json!({"subnet": "10.9.1.0/24", "gateway": "fe80::1"})),
            7,
            &["gateway", "fe80::1", "not in network 10.9.1.0/24"],
        ),
        InvalidConf(
            ranges(
                json!({"subnet": "10.9.1.0/24", "rangeStart": "10.9.1.1", "rangeEnd": "10.9.1.1"}),
            ),
            7,
            &["10.9.1.1-10.9.1.1", "only the gateway"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "static", "addresses": [{"address": "10.9.1.5/32", "gateway": "10.9.1.1"}], "routes": [{"dst": "0.0.0.0/0"}]}}),
            7,
            &["via 10.9.1.1", "pod's subnet", "prefix length"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "host-local", "subnet": "10.9.1.0/24", "routes": [{"dst": "10.1.0.0/16"}, {"dst": "10.1.0.0/16"}]}}),
            7,
            &["routes", "10.1.0.0/16", "twice"],
        ),
        // Each of these plugins would execute the next one.
        InvalidConf(
            json!({"ipam": {"type": "bridge"}}),
            7,
            &["ipam.type", "bridge", "host-local"],
        ),
        InvalidConf(
            json!({"sourceCheck": true, "ipam": null}),
            7,
            &["sourceCheck", "ipam"],
        ),
        InvalidConf(json!({"ipam": {"type": "host-local"}}), 7, &["subnet"]),
        InvalidConf(
            json!({"ipam": {"type": "host-local", "ranges": [[{"subnet": "10.1.0.0/16"}], [{"subnet": "10.1.2.0/24"}]]}}),
            7,
            &["overlap", "10.1.0.1", "10.1.2.1"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "static", "addresses": [{"address": "10.1.2.3"}]}}),
            7,
            &["CIDR", "10.1.2.3"],
        ),
        InvalidConf(
            json!({"ipam": {"type": "static"}}),
            7,
            &["missing IP config"],
        ),
        InvalidConf(
            json!({"runtimeConfig": {"mac": "no"}}),
            7,
            &["runtimeConfig.mac", "no"],
        ),
        InvalidConf(
            json!({"runtimeConfig": {"ips": ["10.77.0.1"]}}),
            7,
            &["10.77.0.1"],
        ),
    ];
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("x")?;
    for InvalidConf(changes, code, parts) in cases {
        let conf = conf::bridge(changes.clone());
        let before = snapshot(&node)?;
        let (found, message) = plugins
            .add(&conf, &pod)?
            .failure()
            .map_err(|error| error.context(changes.to_string()))?;
        assert_eq!(found, code, "{changes}: {message}");
        for part in parts {
            assert!(
                message.contains(part),
                "{changes}: {part:?} is not in {message:?}"
            );
        }
        snapshot(&node)?
            .same_as(&before)
            .map_err(|error| error.context(changes.to_string()))?;
    }
    Ok(())
}

fn invalid_environments_are_rejected() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("x")?;
    sh(node.space(), "touch /run/netns/plain")?;
    let before = snapshot(&node)?;
    let conf = conf::bridge(json!({"isGateway": true}));
    let add = || plugins.call("ADD", &conf).pod(&pod);
    for (call, code, parts) in [
        (
            add().netns("/run/netns/plain"),
            8,
            &["/run/netns/plain", "another kind"][..],
        ),
        (
            add().netns("/run/netns/none"),
            8,
            &["/run/netns/none", "no such file"],
        ),
        (
            add().netns(""),
            4,
            &["required env variables [CNI_NETNS] missing"],
        ),
        (
            add().ifname("a-name-of-16-byt"),
            4,
            &["interface name is too long"],
        ),
        (add().ifname("a/b"), 4, &["interface name"]),
        (add().ifname(""), 4, &["CNI_IFNAME"]),
        (add().id("../x"), 4, &["containerID", "../x"]),
        (add().env("CNI_COMMAND", "ADDITION"), 4, &["ADDITION"]),
        (add().args("MAC=zz"), 4, &["CNI_ARGS MAC", "zz"]),
        (add().args("FOO=1"), 4, &["FOO", "IgnoreUnknown"]),
        (add().args("IP=300.1.1.1"), 4, &["CNI_ARGS", "IP=300.1.1.1"]),
    ] {
        let (found, message) = call.send()?.failure()?;
        assert_eq!(found, code, "{message}");
        for part in parts {
            assert!(message.contains(part), "{part:?} is not in {message:?}");
        }
        snapshot(&node)?
            .same_as(&before)
            .map_err(|error| error.context(message))?;
    }
    Ok(())
}

fn invalid_stdin_is_rejected() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("x")?;
    let before = snapshot(&node)?;
    for kind in ["bridge", "host-local", "loopback", "static"] {
        for stdin in [
            "",
            "{",
            "[]",
            "no",
            "\"text\"",
            "{\"cniVersion\": 3}",
            "{} {}",
        ] {
            for verb in ["ADD", "CHECK", "GC", "STATUS"] {
                let call = plugins
                    .call(verb, &json!({"type": kind}))
                    .pod(&pod)
                    .stdin(stdin);
                let (code, message) = call
                    .send()?
                    .failure()
                    .map_err(|error| error.context(format!("{kind} {verb} {stdin:?}")))?;
                assert!(
                    [1, 6, 7].contains(&code),
                    "{kind} {verb} {stdin:?}: {code}: {message}"
                );
            }
        }
    }
    snapshot(&node)?.same_as(&before)
}

fn addresses_in_use_are_rejected() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(json!({"isGateway": true, "ipMasq": true}));
    plugins.add(&conf, &node.pod("owner")?)?.done()?;
    let pod = node.pod("x")?;
    let before = snapshot(&node)?;
    // `host-local` reads the owner from the lease.
    let asking = conf::with(
        conf.clone(),
        json!({"runtimeConfig": {"ips": ["10.88.0.2"]}}),
    );
    let (code, message) = plugins.add(&asking, &pod)?.failure()?;
    assert!(
        code == 7 && message.contains("10.88.0.2 is not available") && message.contains("owner"),
        "{code}: {message}"
    );
    snapshot(&node)?.same_as(&before)?;
    // `static` has no leases; the owner is in the masquerade map.
    let ipam = json!({"type": "static", "addresses": [{"address": "10.88.0.2/24"}]});
    let (code, message) = plugins
        .add(&conf::with(conf.clone(), json!({"ipam": ipam})), &pod)?
        .failure()?;
    assert!(
        code == 4 && message.contains("heddle/lab/owner/eth0"),
        "{code}: {message}"
    );
    snapshot(&node)?.same_as(&before)?;
    // ADD and STATUS report an exhausted range.
    let small = json!({"type": "host-local", "subnet": "10.9.0.0/30"});
    let small = conf::with(
        conf,
        json!({"name": "small", "bridge": "small0", "ipMasq": false, "ipam": small}),
    );
    plugins.status(&small)?.done()?;
    plugins.add(&small, &node.pod("only")?)?.done()?;
    let (code, message) = plugins.add(&small, &pod)?.failure()?;
    assert!(
        code == 11 && message.contains("no IP addresses available in range set: 10.9.0.1-10.9.0.2"),
        "{code}: {message}"
    );
    let (code, message) = plugins.status(&small)?.failure()?;
    assert!(
        code == 50 && message.contains("1 of 1"),
        "{code}: {message}"
    );
    Ok(())
}

fn every_reply_is_one_json_document() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    for kind in ["bridge", "host-local", "loopback", "static"] {
        for verb in [
            "ADD", "DEL", "CHECK", "GC", "STATUS", "VERSION", "", "nonsense",
        ] {
            for version in [
                "0.1.0", "0.2.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0", "9.9.9",
            ] {
                let conf = json!({"cniVersion": version, "name": "n", "type": kind});
                let reply = plugins
                    .call(verb, &conf)
                    .id("x")
                    .ifname("eth0")
                    .netns("/run/netns/none")
                    .send()?;
                let document = reply.document()?;
                match (verb, document) {
                    ("", document) => assert_eq!(document, None),
                    (_, None) => assert!(
                        reply.is_success() && verb != "ADD" && verb != "VERSION",
                        "{kind} {verb} {version}"
                    ),
                    (_, Some(document)) => assert!(
                        document["cniVersion"].is_string(),
                        "{kind} {verb} {version}: {document}"
                    ),
                }
            }
        }
    }
    Ok(())
}

/// The state of the node, without the lease directories, the lock and the last reserved address,
/// which a rejected ADD may create.
fn snapshot(node: &Node) -> Result<Snapshot> {
    Ok(Snapshot::of(node.space())?.without(&["/var/lib/cni/networks"]))
}

/// A plugin must not fail because its log is on a full disk.
fn calls_succeed_when_stderr_is_full() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    node.pod("x")?;
    let conf = conf::bridge(json!({"ipMasq": true, "ipMasqBackend": "iptables"}));
    let call = "CNI_COMMAND=ADD CNI_CONTAINERID=x CNI_NETNS=/run/netns/x CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin";
    let stdout = node
        .command("sh")
        .args(["-c", &format!("{call} /opt/cni/bin/bridge 2>/dev/full")])
        .stdin(conf.to_string())
        .ok()?;
    let result: Value = serde_json::from_str(&stdout)?;
    assert!(result["ips"][0]["address"].is_string(), "{stdout}");
    drop(plugins);
    Ok(())
}

/// Without CAP_SYS_ADMIN, a plugin cannot enter the pod's network namespace.
fn missing_privileges_are_reported() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("x")?;
    // This also enables forwarding, which a failed call does not disable again.
    let first = conf::bridge(json!({"isGateway": true, "ipam": conf::dual_stack()}));
    plugins.add(&first, &node.pod("first")?)?.done()?;
    let before = snapshot(&node)?;
    let call = "CNI_COMMAND=ADD CNI_CONTAINERID=x CNI_NETNS=/run/netns/x CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin";
    for plugin in ["bridge", "ptp", "loopback"] {
        let conf = conf::plugin(plugin, json!({"ipam": conf::dual_stack()}));
        let script = format!(
            "{call} setpriv --bounding-set=-sys_admin --inh-caps=-sys_admin /opt/cni/bin/{plugin}; echo \" $?\""
        );
        let output = node
            .command("sh")
            .args(["-c", &script])
            .stdin(conf.to_string())
            .ok()?;
        let (document, code) = output.rsplit_once(' ').unwrap_or_default();
        let error: Value = serde_json::from_str(document)?;
        assert_eq!(code.trim(), "1", "{plugin}: {output}");
        assert!(error["code"].is_u64(), "{plugin}: {output}");
        snapshot(&node)?.same_as(&before)?;
    }
    drop(pod);
    Ok(())
}

/// Runtimes call DEL also for pods whose ADD failed, and repeat it until it succeeds.
fn del_succeeds_without_a_lease_on_a_read_only_disk() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(json!({}));
    let pod = node.pod("leased")?;
    plugins.add(&conf, &pod)?.done()?;
    sh(node.space(), "mkdir /var/lib/cni/networks/lab/10.88.0.99")?;
    sh(
        node.space(),
        "mount --bind /var/lib/cni /var/lib/cni; mount -o remount,bind,ro /var/lib/cni",
    )?;
    for id in ["never-added", &"a".repeat(250)] {
        plugins
            .call("DEL", &conf)
            .id(id)
            .ifname("eth0")
            .send()?
            .done()?;
    }
    plugins.del(&conf, &pod)?.failure()?;
    sh(node.space(), "umount /var/lib/cni")?;
    plugins.del(&conf, &pod)?.done()
}
