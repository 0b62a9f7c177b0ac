//! `ipvlan`, `vlan` and `dummy`, which some kernels do not support. Without support ADD and STATUS
//! must report it.
use anyhow::ensure;
use lab::{Need, Result, conf};
use serde_json::{Value, json};

use crate::links::contract::{Testbed, exchange_with, shared_subnet_ipam};

fn ipvlan(changes: Value) -> Value {
    conf_of("ipvlan", json!({"master": "up0"}), changes)
}

fn vlan(changes: Value) -> Value {
    conf_of("vlan", json!({"master": "up0", "vlanId": 100}), changes)
}

fn dummy(changes: Value) -> Value {
    conf_of("dummy", json!({}), changes)
}

fn conf_of(kind: &str, own: Value, changes: Value) -> Value {
    let plain =
        json!({"cniVersion": "1.1.0", "name": "lab", "type": kind, "ipam": shared_subnet_ipam()});
    conf::with(conf::with(plain, own), changes)
}

/// With kernel support ADD and CHECK succeed. Without it, ADD and STATUS name the missing kind of
/// link, and nothing is left, also no lease.
pub fn kernel_support_is_used_or_reported_as_missing() -> Result {
    for conf in [ipvlan(json!({})), vlan(json!({})), dummy(json!({}))] {
        let testbed = Testbed::new()?;
        let kind = conf["type"].as_str().unwrap_or_default();
        let missing = match kind {
            "ipvlan" => Need::Link("ipvlan").missing(),
            "vlan" => Need::Link("vlan").missing(),
            _ => Need::Link("dummy").missing(),
        };
        let module = if kind == "vlan" { "8021q" } else { kind };
        let expected = format!(
            "this kernel does not support {kind} links: load the module with `modprobe {module}`"
        );
        if missing.is_none() {
            let (pod, result) = testbed.attach(&conf, "pod")?;
            testbed.plugins.check(&conf, &pod, &result)?.done()?;
            testbed.plugins.status(&conf)?.done()?;
            continue;
        }
        let before = testbed.snapshot()?;
        let (code, message) = testbed.rejected_add(&conf, "pod")?;
        ensure!(
            code == 999 && message.starts_with(&expected),
            "{code}: {message}"
        );
        let (code, message) = testbed.plugins.status(&conf)?.failure()?;
        ensure!(
            code == 50 && message.starts_with(&expected),
            "{code}: {message}"
        );
        testbed.snapshot()?.same_as(&before)?;
        let (_, leases) = (
            testbed.node.run(|| ()),
            lab::inspect::sh(
                testbed.node.space(),
                "ls /var/lib/cni/networks/lab 2>/dev/null | grep -c ^192 || true",
            )?,
        );
        assert_eq!(leases, "0\n");
    }
    Ok(())
}

pub fn invalid_configurations_are_rejected() -> Result {
    let testbed = Testbed::new()?;
    for (conf, part) in [
        (ipvlan(json!({"mode": "l4"})), "\"mode\": \"l4\""),
        (ipvlan(json!({"ipam": null})), "\"ipam\" is missing"),
        (ipvlan(json!({"master": null})), "no default route"),
        (
            ipvlan(json!({"master": "gone"})),
            "the host has no link \"gone\"",
        ),
        (
            ipvlan(
                json!({"master": null, "prevResult": {"interfaces": [{"name": "a"}, {"name": "b"}]}}),
            ),
            "2 interfaces",
        ),
        (vlan(json!({"master": null})), "\"master\" is missing"),
        (vlan(json!({"vlanId": 4095})), "\"vlanId\": 4095"),
        (vlan(json!({"vlanId": -1})), "\"vlanId\": -1"),
        (vlan(json!({"mtu": 1501})), "more than the MTU of up0"),
        (dummy(json!({"ipam": null})), "\"ipam\" is missing"),
    ] {
        let (code, message) = testbed.rejected_add(&conf, "pod")?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    Ok(())
}

pub fn vlan_without_ipam_is_created() -> Result {
    let testbed = Testbed::new()?;
    let conf = vlan(json!({"ipam": null}));
    testbed.plugins.status(&conf)?.done()?;
    let (pod, result) = testbed.attach(&conf, "pod")?;
    ensure!(result.get("ips").is_none_or(|ips| ips == &json!([])));
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()
}

/// DEL succeeds without the master, with a configuration that ADD would reject, and without a
/// namespace.
pub fn del_succeeds_without_an_attachment() -> Result {
    let testbed = Testbed::new()?;
    let pod = testbed.node.pod("pod")?;
    for conf in [
        ipvlan(json!({"master": "gone", "mode": "l4"})),
        vlan(json!({"master": null, "vlanId": 9999})),
        dummy(json!({"ipam": null})),
    ] {
        for netns in ["/run/netns/pod", "", "/run/netns/nowhere", "/etc/hosts"] {
            let call = testbed.plugins.call("DEL", &conf).pod(&pod);
            call.netns(netns).send()?.done()?;
        }
        testbed.plugins.gc(&conf, &[])?.done()?;
    }
    Ok(())
}

pub fn ipvlan_connects_pods() -> Result {
    ensure_connected(&ipvlan(json!({})))
}

pub fn ipvlan_accepts_an_ipvlan_as_master_and_a_larger_mtu() -> Result {
    let testbed = Testbed::new()?;
    lab::inspect::sh(
        testbed.node.space(),
        "ip link add shim link up0 up type ipvlan mode l2",
    )?;
    let conf = ipvlan(json!({"master": "shim", "mtu": 1600}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    assert_eq!(result["interfaces"][0]["mtu"], 1600);
    testbed.plugins.check(&conf, &pod, &result)?.done()
}

pub fn ipvlan_fulfils_the_contract() -> Result {
    test_contract(&ipvlan(json!({})))
}

pub fn ipvlan_add_is_undone_when_a_system_call_fails() -> Result {
    Testbed::new()?.ensure_failed_add_is_undone(&ipvlan(json!({})))
}

pub fn vlan_fulfils_the_contract() -> Result {
    test_del_and_check(&vlan(json!({})))
}

pub fn vlan_with_a_link_is_rejected_until_del() -> Result {
    let testbed = Testbed::new()?;
    let conf = vlan(json!({}));
    let (pod, _) = testbed.attach(&conf, "pod")?;
    let (code, message) = testbed.rejected_add(&conf, "second")?;
    ensure!(
        code == 7 && message.contains("can have only one link"),
        "{code}: {message}"
    );
    testbed.attach(&vlan(json!({"vlanId": 101})), "other")?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.attach(&conf, "third").map(drop)
}

pub fn vlan_add_is_undone_when_a_system_call_fails() -> Result {
    Testbed::new()?.ensure_failed_add_is_undone(&vlan(json!({})))
}

pub fn dummy_fulfils_the_contract() -> Result {
    test_contract(&dummy(json!({})))
}

pub fn dummy_add_is_undone_when_a_system_call_fails() -> Result {
    Testbed::new()?.ensure_failed_add_is_undone(&dummy(json!({})))
}

fn ensure_connected(conf: &Value) -> Result {
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(conf, "pod")?;
    for (index, world) in ["192.0.2.2", "2001:db8::2"].iter().enumerate() {
        exchange_with(pod.space(), testbed.world.space(), world.parse()?)?;
        exchange_with(
            testbed.world.space(),
            pod.space(),
            lab::result_address(&result, index)?,
        )?;
    }
    Ok(())
}

pub fn vlan_connects_pods() -> Result {
    let testbed = Testbed::new()?;
    lab::inspect::sh(
        testbed.world.space(),
        "ip address flush dev eth0; ip link add link eth0 name tagged type vlan id 100; ip link set tagged up\n\
         ip address add 192.0.2.2/24 dev tagged; ip address add 2001:db8::2/64 dev tagged nodad",
    )?;
    let (pod, _) = testbed.attach(&vlan(json!({})), "pod")?;
    for world in ["192.0.2.2", "2001:db8::2"] {
        exchange_with(pod.space(), testbed.world.space(), world.parse()?)?;
    }
    Ok(())
}

fn test_contract(conf: &Value) -> Result {
    Testbed::new()?.ensure_concurrent_calls_succeed(conf)?;
    Testbed::new()?.gc(conf, &[])?;
    test_del_and_check(conf)
}

fn test_del_and_check(conf: &Value) -> Result {
    let invalid = conf::with(conf.clone(), json!({"master": "gone", "vlanId": 9999}));
    Testbed::new()?.ensure_del_succeeds(conf, &invalid)?;
    Testbed::new()?.check_detects(
        conf,
        &[
            (true, "ip link set eth0 down"),
            (true, "ip address flush dev eth0"),
            (true, "ip link delete eth0"),
        ],
    )
}

/// Without `ipam`, `ipvlan` uses the addresses and the interface of `prevResult`.
pub fn ipvlan_uses_the_addresses_of_prev_result() -> Result {
    let testbed = Testbed::new()?;
    let before = json!({"cniVersion": "1.1.0", "interfaces": [{"name": "up0"}], "ips": [{"address": "192.0.2.77/24"}]});
    let conf = ipvlan(json!({"master": null, "ipam": null, "prevResult": before}));
    let (pod, _) = testbed.attach(&conf, "pod")?;
    exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?).map(drop)
}
