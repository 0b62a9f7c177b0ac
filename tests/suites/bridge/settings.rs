//! The settings of a pod's bridge port and interface, and rejected configurations.
use std::fs;
use std::time::Duration;

use anyhow::Context;
use anyhow::ensure;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ip_one, sh};
use lab::probe::{ping, ping_within};
use lab::{Daemon, Result, Snapshot, conf, result_address, wait};
use serde_json::{Value, json};

use crate::bridge::{Testbed, external_ipam};

pub fn port_settings_are_applied() -> Result {
    let testbed = Testbed::new()?;
    let port_data = |result: &Value| -> Result<Value> {
        let name = result["interfaces"][1]["name"].as_str().context("a name")?;
        Ok(ip_one(testbed.node.space(), &format!("link show dev {name}"))?["linkinfo"]["info_slave_data"].clone())
    };
    let (_, plain) = testbed.add(&conf::bridge(json!({})), "plain")?;
    let settings = port_data(&plain)?;
    assert_eq!(
        (&settings["hairpin"], &settings["isolated"]),
        (&json!(false), &json!(false))
    );
    let (_, set) = testbed.add(
        &conf::bridge(json!({"hairpinMode": true, "portIsolation": true})),
        "set",
    )?;
    let settings = port_data(&set)?;
    assert_eq!(
        (&settings["hairpin"], &settings["isolated"]),
        (&json!(true), &json!(true))
    );

    let (alone, _) = testbed.add(&conf::bridge(json!({"portIsolation": true})), "alone")?;
    let to = result_address(&set, 0)?;
    ensure_fails(
        ping_within(alone.space(), to, Duration::from_millis(400)),
        Failure::TimedOut,
    )
    .context("isolated ports can communicate")?;
    ping(alone.space(), result_address(&plain, 0)?)?;

    let (_, _) = testbed.add(&conf::bridge(json!({"promiscMode": true})), "promisc")?;
    let flags = ip_one(testbed.node.space(), "link show dev cbr0")?["flags"].to_string();
    assert!(flags.contains("PROMISC"), "{flags}");
    Ok(())
}

pub fn frames_with_a_spoofed_mac_are_dropped() -> Result {
    let testbed = Testbed::new()?;
    let conf = conf::bridge(json!({"isGateway": true, "macspoofchk": true}));
    let (one, result) = testbed.add(&conf, "one")?;
    let gateway = "10.88.0.1".parse()?;
    ping(one.space(), gateway)?;
    testbed.plugins.check(&conf, &one, &result)?.done()?;
    sh(one.space(), "ip link set eth0 address 02:00:00:00:00:99")?;
    ensure_fails(
        ping_within(one.space(), gateway, Duration::from_millis(400)),
        Failure::TimedOut,
    )
    .context("a frame with a spoofed MAC address was forwarded")?;
    sh(
        one.space(),
        &format!(
            "ip link set eth0 address {}",
            result["interfaces"][2]["mac"].as_str().context("a MAC")?
        ),
    )?;
    ping(one.space(), gateway)?;
    sh(
        testbed.node.space(),
        "nft flush map bridge heddle_cni ports",
    )?;
    let (_, message) = testbed.plugins.check(&conf, &one, &result)?.failure()?;
    assert!(message.contains("bridge heddle_cni"), "{message}");
    Ok(())
}

pub fn mtu_comes_from_the_configuration_or_the_default_route() -> Result {
    for (setup, mtu, expected) in [
        ("true", json!(1300), 1300),
        ("true", json!(null), 1500),
        (
            "ip link add up0 mtu 1450 type veth peer name x; ip link set up0 up; ip address add 192.0.2.2/24 dev up0; ip route add default via 192.0.2.1",
            json!(0),
            1450,
        ),
    ] {
        let testbed = Testbed::new()?;
        sh(testbed.node.space(), setup)?;
        let (one, result) = testbed.add(&conf::bridge(json!({"mtu": mtu})), "one")?;
        for index in 0..3 {
            assert_eq!(result["interfaces"][index]["mtu"], expected, "{setup}");
        }
        assert_eq!(ip_one(one.space(), "link show dev eth0")?["mtu"], expected);
        assert_eq!(
            ip_one(testbed.node.space(), "link show dev cbr0")?["mtu"],
            expected
        );
    }
    Ok(())
}

pub fn mac_address_follows_the_precedence_of_its_sources() -> Result {
    let testbed = Testbed::new()?;
    let from_args = json!({"cni": {"mac": "02:00:00:00:00:02"}});
    let from_runtime = json!({"mac": "02:00:00:00:00:03"});
    let cases = [
        (json!({}), "02:00:00:00:00:01"),
        (json!({"args": from_args}), "02:00:00:00:00:02"),
        (
            json!({"args": from_args, "runtimeConfig": from_runtime}),
            "02:00:00:00:00:03",
        ),
    ];
    for (changes, expected) in cases {
        let (conf, pod) = (
            conf::bridge(changes),
            testbed.node.pod(&expected.replace(':', "-"))?,
        );
        let call = testbed
            .plugins
            .call("ADD", &conf)
            .pod(&pod)
            .args("MAC=02:00:00:00:00:01");
        let result = call.send()?.result()?;
        assert_eq!(result["interfaces"][2]["mac"], expected);
        assert_eq!(
            ip_one(pod.space(), "link show dev eth0")?["address"],
            expected
        );
        testbed.plugins.del(&conf, &pod)?.done()?;
    }
    let pod = testbed.node.pod("multicast")?;
    let conf = conf::bridge(json!({"runtimeConfig": {"mac": "01:00:5e:00:00:01"}}));
    let (code, message) = testbed.plugins.add(&conf, &pod)?.failure()?;
    assert!(
        code == 7 && message.contains("runtimeConfig.mac") && message.contains("multicast address"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn disabled_container_interface_stays_down() -> Result {
    let testbed = Testbed::new()?;
    let conf = conf::bridge(json!({"disableContainerInterface": true, "ipam": null}));
    let (one, result) = testbed.add(&conf, "one")?;
    assert_eq!(
        ip_one(one.space(), "link show dev eth0")?["operstate"],
        "DOWN"
    );
    testbed.plugins.check(&conf, &one, &result)?.done()?;
    let (code, message) = testbed
        .plugins
        .add(
            &conf::bridge(json!({"disableContainerInterface": true})),
            &testbed.node.pod("two")?,
        )?
        .failure()?;
    assert!(
        code == 7 && message.contains("disableContainerInterface"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn dns_of_the_configuration_replaces_dns_of_ipam() -> Result {
    let testbed = Testbed::new()?;
    testbed
        .node
        .run(|| std::fs::write("/run/resolv.conf", "nameserver 192.0.2.53\nsearch a b\n"))?;
    let ipam =
        json!({"type": "host-local", "subnet": "10.88.0.0/24", "resolvConf": "/run/resolv.conf"});
    let (_, result) = testbed.add(&conf::bridge(json!({"ipam": ipam})), "one")?;
    assert_eq!(
        result["dns"],
        json!({"nameservers": ["192.0.2.53"], "search": ["a", "b"]})
    );
    let (_, result) = testbed.add(
        &conf::bridge(json!({"ipam": ipam, "dns": {"domain": "x"}})),
        "two",
    )?;
    assert_eq!(result["dns"], json!({"domain": "x"}));
    let empty_domain = conf::bridge(json!({"ipam": ipam, "dns": {"domain": ""}}));
    let (_, result) = testbed.add(&empty_domain, "empty")?;
    assert_eq!(result["dns"]["nameservers"][0], "192.0.2.53");
    let (_, result) = testbed.add(
        &conf::bridge(json!({"ipam": ipam, "dns": {"search": []}})),
        "three",
    )?;
    assert!(
        result["dns"].as_object().is_none_or(|dns| dns.is_empty()),
        "{}",
        result["dns"]
    );
    Ok(())
}

pub fn repeated_add_is_rejected_without_changes() -> Result {
    let testbed = Testbed::new()?;
    let conf = conf::bridge(json!({"isGateway": true, "ipMasq": true, "macspoofchk": true}));
    let (one, result) = testbed.add(&conf, "one")?;
    let before = Snapshot::of(testbed.node.space())?;
    let (code, message) = testbed.plugins.add(&conf, &one)?.failure()?;
    assert!(
        code == 4 && message.contains("eth0") && message.contains("DEL"),
        "{code}: {message}"
    );
    Snapshot::of(testbed.node.space())?.same_as(&before)?;
    ping(one.space(), "10.88.0.1".parse()?)?;
    testbed.plugins.check(&conf, &one, &result)?.done()
}

/// Any process that can open a file can lock it. `/proc/self/ns/net` can be opened by everyone.
pub fn other_users_cannot_block_calls() -> Result {
    let testbed = Testbed::new()?;
    testbed.add(&conf::bridge(json!({})), "first")?;
    let command = "setpriv --reuid 65534 --regid 65534 --clear-groups --inh-caps=-all";
    let paths = sh(
        testbed.node.space(),
        "find /run/heddle-cni /var/lib/cni -type f",
    )?;
    let holders: Result<Vec<_>> = paths
        .lines()
        .chain(["/proc/self/ns/net"])
        .map(|path| {
            let words = format!("{command} flock -x --no-fork {path} sleep infinity");
            let words: Vec<&str> = words.split(' ').collect();
            Daemon::start(testbed.node.space(), &words)
        })
        .collect();
    let holders = holders?;
    for holder in &holders {
        wait::until(wait::TIMEOUT, "lock or its refusal", || {
            let program = fs::read_to_string(format!("/proc/{}/comm", holder.pid()));
            ensure!(
                !holder.is_running() || program? == "sleep\n",
                "{}",
                holder.name()
            );
            Ok(())
        })?;
    }
    // The locks are never released, so a call that needs one of them fails.
    testbed.add(&conf::bridge(json!({})), "second").map(drop)
}

/// The kernel sets the MAC of a bridge to zero when its last port is deleted. Pods cannot reach a
/// gateway with this MAC.
pub fn bridge_without_a_mac_gets_one() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "ip link add cbr0 type bridge; ip link add port master cbr0 type veth peer name peer; ip link delete port",
    )?;
    let conf = conf::bridge(json!({"isGateway": true}));
    let (one, result) = testbed.add(&conf, "one")?;
    let gateway = result["ips"][0]["gateway"].as_str().context("a gateway")?;
    ping(one.space(), gateway.parse()?)?;
    let (_, second) = testbed.add(&conf, "two")?;
    assert_eq!(
        result["interfaces"][0]["mac"],
        second["interfaces"][0]["mac"]
    );
    Ok(())
}

/// By default, a bridge has the lowest MAC of its ports. Pods would lose their gateway when that
/// port is deleted.
pub fn adopted_bridge_keeps_its_mac() -> Result {
    let testbed = Testbed::new()?;
    sh(testbed.node.space(), "ip link add cbr0 type bridge")?;
    let conf = conf::bridge(json!({"isGateway": true}));
    let mac = || -> Result<Value> {
        Ok(ip_one(testbed.node.space(), "link show dev cbr0")?["address"].clone())
    };
    for name in ["one", "two", "three", "four"] {
        let (pod, result) = testbed.add(&conf, name)?;
        assert_eq!(result["interfaces"][0]["mac"], mac()?);
        let gateway = result["ips"][0]["gateway"].as_str().context("a gateway")?;
        ping(pod.space(), gateway.parse()?)?;
    }
    let before = mac()?;
    sh(
        testbed.node.space(),
        "ip link add low address 02:00:00:00:00:01 type veth peer name low1; ip link set low master cbr0",
    )?;
    assert_eq!(mac()?, before);
    Ok(())
}

/// Without STP, nothing would make such a port forward later. The IPAM plugin stands in for a
/// program that blocks new ports.
pub fn add_fails_if_the_port_is_not_forwarding() -> Result {
    const BLOCKER: &str = r#"#!/bin/sh -e
[ "$CNI_COMMAND" = ADD ] || exit 0
nsenter --net="$CNI_NETNS" ip link set "$CNI_IFNAME" up
port=$(ls /sys/class/net/cbr0/brif)
for attempt in $(seq 100); do bridge link set dev "$port" state 1 && break; sleep 0.1; done
echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.5.0.9/24"}]}'
"#;
    let testbed = Testbed::new()?;
    let plugins = external_ipam::install(&testbed, "lease", BLOCKER)?;
    let conf = conf::bridge(json!({"ipam": {"type": "lease"}}));
    let (code, message) = plugins.add(&conf, &testbed.node.pod("pod")?)?.failure()?;
    ensure!(
        code == 11 && message.contains("does not forward"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn multicast_snooping_is_on_unless_disabled() -> Result {
    for (keys, expected) in [(json!({}), 1), (json!({"multicastSnooping": false}), 0)] {
        let testbed = Testbed::new()?;
        testbed.add(&conf::bridge(keys), "pod")?;
        let bridge = ip_one(testbed.node.space(), "link show cbr0")?;
        assert_eq!(bridge["linkinfo"]["info_data"]["mcast_snooping"], expected);
    }
    Ok(())
}
