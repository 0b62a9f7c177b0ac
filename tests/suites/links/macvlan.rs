//! `macvlan`: pods in the layer 2 network of the node's uplink.
use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ip_one, sh};
use lab::{Result, conf, result_address};
use serde_json::{Value, json};

use crate::links::contract::{self, Testbed, exchange_with, shared_subnet_ipam};

fn macvlan(changes: Value) -> Value {
    let plain = json!({"cniVersion": "1.1.0", "name": "lab", "type": "macvlan", "master": "up0", "ipam": shared_subnet_ipam()});
    conf::with(plain, changes)
}

fn full_configuration() -> Value {
    let mut ipam = shared_subnet_ipam();
    ipam["routes"] =
        json!([{"dst": "0.0.0.0/0", "gw": "192.0.2.2"}, {"dst": "::/0", "gw": "2001:db8::2"}]);
    macvlan(json!({"ipam": ipam, "mtu": 1400, "bcqueuelen": 2000}))
}

pub fn pods_reach_each_other_and_other_hosts() -> Result {
    let testbed = Testbed::new()?;
    let (one, first) = testbed.attach(&full_configuration(), "one")?;
    let (two, second) = testbed.attach(&full_configuration(), "two")?;
    for (index, world) in ["192.0.2.2", "2001:db8::2"].iter().enumerate() {
        let seen = exchange_with(one.space(), testbed.world.space(), world.parse()?)?.seen;
        assert_eq!(seen.ip(), result_address(&first, index)?);
        exchange_with(
            testbed.world.space(),
            one.space(),
            result_address(&first, index)?,
        )?;
        exchange_with(one.space(), two.space(), result_address(&second, index)?)?;
    }
    let shown = ip_one(one.space(), "link show dev eth0")?;
    assert_eq!(
        first["interfaces"],
        json!([{"name": "eth0", "mac": shown["address"], "mtu": 1400, "sandbox": one.netns()}])
    );
    let data = &shown["linkinfo"]["info_data"];
    assert_eq!(
        (&data["mode"], &data["bcqueuelen"]),
        (&json!("bridge"), &json!(2000))
    );
    assert_eq!(shown["ifalias"], "heddle/lab/one/eth0");
    let conf = sh(
        one.space(),
        "cat /proc/sys/net/ipv4/conf/eth0/arp_notify /proc/sys/net/ipv6/conf/eth0/ndisc_notify",
    )?;
    assert_eq!(conf, "1\n1\n");
    for (pod, result) in [(&one, &first), (&two, &second)] {
        testbed
            .plugins
            .check(&full_configuration(), pod, result)?
            .done()?;
        testbed.plugins.del(&full_configuration(), pod)?.done()?;
    }
    Ok(())
}

pub fn modes_decide_which_pods_can_communicate() -> Result {
    let testbed = Testbed::new()?;
    for (mode, connected) in [("bridge", true), ("private", false), ("vepa", false)] {
        let conf = macvlan(json!({"mode": mode}));
        let (one, first) = testbed.attach(&conf, &format!("{mode}1"))?;
        let (two, second) = testbed.attach(&conf, &format!("{mode}2"))?;
        exchange_with(one.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
        let reply = lab::probe::ping_within(
            one.space(),
            result_address(&second, 0)?,
            std::time::Duration::from_millis(500),
        );
        if connected {
            reply.context(mode)?;
        } else {
            ensure_fails(reply, Failure::TimedOut).context(mode)?;
        }
        testbed.plugins.check(&conf, &one, &first)?.done()?;
        for pod in [&one, &two] {
            testbed.plugins.del(&conf, pod)?.done()?;
        }
    }
    // Mode `passthru` allows one pod only, which gets the MAC address of the uplink.
    let before = testbed.snapshot()?;
    let uplink = ip_one(testbed.node.space(), "link show dev up0")?;
    let conf = macvlan(json!({"mode": "passthru"}));
    let (pod, result) = testbed.attach(&conf, "passthru")?;
    assert_eq!(result["interfaces"][0]["mac"], uplink["address"]);
    exchange_with(pod.space(), testbed.world.space(), "2001:db8::2".parse()?)?;
    let (code, message) = testbed.rejected_add(&conf, "another")?;
    ensure!(code == 7 || code == 999, "{code}: {message}");
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)
}

pub fn pod_without_ipam_is_connected() -> Result {
    let testbed = Testbed::new()?;
    let conf = macvlan(json!({"ipam": null}));
    let before = testbed.snapshot()?;
    let (pod, result) = testbed.attach(&conf, "pod")?;
    ensure!(result.get("ips").is_none_or(|ips| ips == &json!([])));
    sh(pod.space(), "ip address add 192.0.2.77/24 dev eth0")?;
    exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)
}

pub fn master_is_configured_or_taken_from_the_default_route() -> Result {
    let testbed = Testbed::new()?;
    let conf = macvlan(json!({"master": null}));
    let (code, message) = testbed.rejected_add(&conf, "lost")?;
    ensure!(
        code == 7 && message.contains("\"master\""),
        "{code}: {message}"
    );
    sh(
        testbed.node.space(),
        "ip route add default via 192.0.2.2; ip link set up0 mtu 1300",
    )?;
    let (pod, result) = testbed.attach(&conf, "pod")?;
    assert_eq!(
        result["interfaces"][0]["mtu"], 1300,
        "expected the MTU of the master"
    );
    exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
    // CHECK does not depend on the current default route.
    sh(testbed.node.space(), "ip route delete default")?;
    testbed
        .plugins
        .check(&macvlan(json!({})), &pod, &result)?
        .done()
}

pub fn link_in_container_uses_a_master_in_the_pod() -> Result {
    let testbed = Testbed::new()?;
    let conf = macvlan(json!({"master": "inner", "linkInContainer": true}));
    let pod = testbed.node.pod("pod")?;
    let (code, message) = testbed.plugins.add(&conf, &pod)?.failure()?;
    ensure!(
        code == 7 && message.contains("the pod has no link \"inner\""),
        "{code}: {message}"
    );
    sh(
        testbed.node.space(),
        "ip link add inner type veth peer name peer0 netns world; ip link set inner netns pod",
    )?;
    sh(pod.space(), "ip link set inner up")?;
    sh(
        testbed.world.space(),
        "ip link set peer0 up; ip address flush dev eth0; ip address add 192.0.2.2/24 dev peer0",
    )?;
    let result = testbed.plugins.add(&conf, &pod)?.result()?;
    exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.status(&conf)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    ensure!(
        lab::inspect::ip(pod.space(), "link show")?.len() == 2,
        "expected lo and inner only"
    );
    Ok(())
}

pub fn mac_address_follows_the_precedence_of_its_sources() -> Result {
    let testbed = Testbed::new()?;
    let both_keys =
        json!({"mac": "0a:58:00:00:00:01", "runtimeConfig": {"mac": "0a:58:00:00:00:03"}});
    for (number, (changes, args, wanted)) in [
        (
            both_keys.clone(),
            "MAC=0a:58:00:00:00:02",
            "0a:58:00:00:00:03",
        ),
        (
            json!({"mac": "0a:58:00:00:00:01"}),
            "IgnoreUnknown=1;K8S=x;MAC=0a:58:00:00:00:02",
            "0a:58:00:00:00:02",
        ),
        (json!({"mac": "0A:58:00:00:00:01"}), "", "0a:58:00:00:00:01"),
    ]
    .into_iter()
    .enumerate()
    {
        let conf = macvlan(conf::with(json!({"ipam": null}), changes));
        let pod = testbed.node.pod(&format!("pod{number}"))?;
        let result = testbed
            .plugins
            .call("ADD", &conf)
            .pod(&pod)
            .args(args)
            .send()?
            .result()?;
        assert_eq!(result["interfaces"][0]["mac"], wanted);
    }
    // Without a configured address, a repeated ADD derives the same one.
    let pod = testbed.node.pod("pod")?;
    let mut seen = Vec::new();
    for _ in 0..2 {
        let result = testbed.plugins.add(&macvlan(json!({})), &pod)?.result()?;
        seen.push(result["interfaces"][0]["mac"].clone());
        testbed.plugins.del(&macvlan(json!({})), &pod)?.done()?;
        // Simulate a reboot that gives the parent link another random MAC.
        let parent = macvlan(json!({}))["master"].clone();
        let change = format!("ip link set {parent} address 02:00:00:00:00:99");
        sh(testbed.node.space(), &change)?;
    }
    assert_eq!(seen[0], seen[1]);
    Ok(())
}

/// The MAC of a pod named `web` on a new host.
fn mac_on_a_new_host(conf: &Value) -> Result<Value> {
    let (_, result) = Testbed::new()?.attach(conf, "web")?;
    Ok(result["interfaces"][0]["mac"].clone())
}

pub fn pods_of_the_same_name_have_different_macs_on_two_hosts() -> Result {
    let conf = macvlan(json!({}));
    assert_ne!(mac_on_a_new_host(&conf)?, mac_on_a_new_host(&conf)?);
    Ok(())
}

/// A DHCP server may have a reservation for this MAC.
pub fn mac_of_a_pod_without_ipam_is_stable_across_releases() -> Result {
    let mac = mac_on_a_new_host(&macvlan(json!({"ipam": null})))?;
    assert_eq!(mac, "7e:c5:75:93:97:2e");
    Ok(())
}

pub fn master_can_be_a_macvlan_or_a_long_alternative_name() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "ip link add shim link up0 up type macvlan mode bridge; ip link property add dev up0 altname enp175s0f1np1v100",
    )?;
    for master in ["shim", "enp175s0f1np1v100"] {
        let conf = macvlan(json!({"master": master}));
        let (pod, result) = testbed.attach(&conf, master)?;
        exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
        testbed.plugins.check(&conf, &pod, &result)?.done()?;
    }
    for length in [16, 128] {
        let conf = macvlan(json!({"master": "x".repeat(length)}));
        let (code, message) = testbed.rejected_add(&conf, "lost")?;
        ensure!(
            code == 7 && message.contains("no link"),
            "{code}: {message}"
        );
    }
    Ok(())
}

pub fn del_removes_a_link_with_a_changed_alias() -> Result {
    let testbed = Testbed::new()?;
    let conf = macvlan(json!({}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    let another = testbed.plugins.call("DEL", &conf).pod(&pod).id("another");
    another.send()?.done()?;
    sh(pod.space(), "ip link set eth0 alias 'to the LAN'")?;
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    assert_eq!(lab::inspect::ip(pod.space(), "link show")?.len(), 1);
    Ok(())
}

pub fn repeated_add_is_rejected() -> Result {
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(&full_configuration(), "pod")?;
    let before = testbed.snapshots(&pod)?;
    let (code, message) = testbed
        .plugins
        .add(&full_configuration(), &pod)?
        .failure()?;
    ensure!(code == 4 && message.contains("DEL"), "{code}: {message}");
    testbed.ensure_unchanged(&pod, &before)?;
    testbed
        .plugins
        .check(&full_configuration(), &pod, &result)?
        .done()?;
    // A link `eth0` on the host does not conflict.
    sh(
        testbed.node.space(),
        "ip link add eth0 type veth peer name eth9",
    )?;
    testbed.attach(&full_configuration(), "another").map(drop)
}

pub fn invalid_configurations_are_rejected() -> Result {
    let testbed = Testbed::new()?;
    for (changes, code, part) in [
        (
            json!({"master": "nowhere"}),
            7,
            "the host has no link \"nowhere\"",
        ),
        (json!({"mode": "bridged"}), 7, "\"mode\": \"bridged\""),
        (
            json!({"sourceCheck": true}),
            2,
            "\"sourceCheck\" is only supported by bridge and ptp",
        ),
        (json!({"mtu": 1501}), 7, "more than the MTU of up0"),
        (json!({"mtu": -1}), 7, "\"mtu\": -1"),
        (json!({"mac": "somewhere"}), 7, "mac: \"somewhere\""),
        (json!({"mac": "01:00:00:00:00:01"}), 7, "multicast address"),
        (json!({"bcqueuelen": "long"}), 7, "bcqueuelen"),
        (json!({"ipam": {"type": "nowhere"}}), 7, "nowhere"),
    ] {
        let (found, message) = testbed.rejected_add(&macvlan(changes), "pod")?;
        ensure!(
            found == code && message.contains(part),
            "{found}: {message} lacks {part:?}"
        );
    }
    let pod = testbed.node.pod("args")?;
    let call = testbed.plugins.call("ADD", &macvlan(json!({}))).pod(&pod);
    assert_eq!(call.clone().args("MAC=x").send()?.failure()?.0, 4);
    assert_eq!(call.args("UNKNOWN=x").send()?.failure()?.0, 4);
    sh(
        testbed.node.space(),
        "ip link add br0 type bridge; ip link set up0 master br0",
    )?;
    let (code, message) = testbed.rejected_add(&full_configuration(), "port")?;
    ensure!(
        code == 7 && message.contains("the parent link is a port of a bridge"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn check_detects_each_change() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "ip link add other type veth peer name other1",
    )?;
    testbed.check_detects(
        &full_configuration(),
        &[
            (true, "ip link delete eth0"),
            (true, "ip link delete eth0; ip link add eth0 type ifb; ip link set eth0 up"),
            (true, "ip link set eth0 type macvlan mode private"),
            (true, "ip link set eth0 down"),
            (true, "ip link set eth0 address 02:00:00:00:00:01"),
            (true, "ip address delete 2001:db8::10/64 dev eth0 || ip -6 address flush dev eth0 scope global"),
            (true, "ip route delete default"),
            (true, "ip -6 route delete default"),
        ],
    )?;
    let (pod, result) = testbed.attach(&full_configuration(), "pod")?;
    let moved = conf::with(full_configuration(), json!({"master": "other"}));
    let (_, message) = testbed.plugins.check(&moved, &pod, &result)?.failure()?;
    ensure!(
        message.contains("the parent link of eth0 is not other"),
        "{message}"
    );
    sh(pod.space(), "ip link set eth0 promisc on")?;
    testbed
        .plugins
        .check(&full_configuration(), &pod, &result)?
        .done()
}

pub fn del_succeeds_in_every_state() -> Result {
    let mut invalid = full_configuration();
    invalid["master"] = "gone".into();
    invalid["mode"] = "none".into();
    invalid["ipam"]["ranges"] = json!([[{"subnet": "10.1.2.3/24"}]]);
    Testbed::new()?.ensure_del_succeeds(&full_configuration(), &invalid)?;
    // The kernel deletes macvlans with their master. DEL must still release the lease.
    let testbed = Testbed::new()?;
    let lease_count = || {
        sh(
            testbed.node.space(),
            "ls /var/lib/cni/networks/lab | grep -c ^192 || true",
        )
    };
    let (pod, _) = testbed.attach(&full_configuration(), "pod")?;
    assert_eq!(lease_count()?, "1\n");
    sh(testbed.node.space(), "ip link delete up0")?;
    testbed.plugins.del(&full_configuration(), &pod)?.done()?;
    assert_eq!(lease_count()?, "0\n");
    Ok(())
}

pub fn concurrent_calls_succeed() -> Result {
    Testbed::new()?.ensure_concurrent_calls_succeed(&full_configuration())
}

pub fn gc_removes_only_stale_attachments() -> Result {
    Testbed::new()?.gc(&full_configuration(), &[])
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Testbed::new()?.ensure_failed_add_is_undone(&full_configuration())
}

pub fn status_reports_an_invalid_master() -> Result {
    let testbed = Testbed::new()?;
    let before = testbed.snapshot()?;
    testbed.plugins.status(&full_configuration())?.done()?;
    for (changes, code) in [
        (json!({"master": "gone"}), 50),
        (json!({"master": null}), 50),
        (json!({"mode": "none"}), 7),
    ] {
        let reply = testbed.plugins.status(&macvlan(changes))?;
        assert_eq!(reply.failure()?.0, code);
    }
    testbed.snapshot()?.same_as(&before)
}

pub fn reference_defects_are_absent() -> Result {
    contract::ensure_defects_are_absent(&[
        (
            "the link stays in the pod when IPAM fails",
            "the link is left",
            |testbed| {
                let pod = testbed.node.pod("pod")?;
                let full = json!({"type": "host-local", "subnet": "192.0.2.0/24", "rangeStart": "192.0.2.1", "rangeEnd": "192.0.2.1"});
                let conf = reference_configuration(json!({"ipam": full}));
                testbed.plugins.add(&conf, &pod)?.failure()?;
                ensure!(
                    lab::inspect::ip(pod.space(), "link show")?.len() == 1,
                    "the link is left"
                );
                Ok(())
            },
        ),
        (
            "the DNS settings of the IPAM plugin are lost",
            "no name server",
            |testbed| {
                let ipam = json!({"type": "static", "addresses": [{"address": "192.0.2.9/24"}], "dns": {"nameservers": ["192.0.2.53"]}});
                let (_, result) =
                    testbed.attach(&reference_configuration(json!({"ipam": ipam})), "pod")?;
                ensure!(
                    result["dns"]["nameservers"][0] == "192.0.2.53",
                    "no name server: {result}"
                );
                Ok(())
            },
        ),
        (
            "DEL fails when the namespace is a plain file",
            contract::PLUGIN_FAILS,
            |testbed| {
                let (pod, _) = testbed.attach(&reference_configuration(json!({})), "pod")?;
                pod.unmount(true)?;
                testbed
                    .plugins
                    .del(&reference_configuration(json!({})), &pod)?
                    .done()
            },
        ),
    ])
}

fn reference_configuration(changes: Value) -> Value {
    let ipam = json!({"type": "host-local", "subnet": "192.0.2.0/24", "rangeStart": "192.0.2.10"});
    macvlan(conf::with(
        json!({"cniVersion": "1.0.0", "ipam": ipam}),
        changes,
    ))
}

pub fn attachments_migrate_from_and_to_the_reference_plugin() -> Result {
    let testbed = Testbed::new()?;
    let reference = lab::Plugins::reference(&testbed.node);
    for (adding, deleting) in [
        (&reference, &testbed.plugins),
        (&testbed.plugins, &reference),
    ] {
        let pod = testbed.node.pod("pod")?;
        let result = adding
            .add(&reference_configuration(json!({})), &pod)?
            .result()?;
        let conf = lab::with_prev(&reference_configuration(json!({})), &result);
        deleting.del(&conf, &pod)?.done().context("DEL")?;
        ensure!(lab::inspect::ip(pod.space(), "link show")?.len() == 1);
        pod.unmount(false)?;
    }
    Ok(())
}
