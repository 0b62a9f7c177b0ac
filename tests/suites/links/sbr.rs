//! `sbr`: replies leave through the interface that received the request.
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::chain::{Attached, Chain};
use lab::failure::{Failure, ensure_fails, ensure_fails_with};
use lab::inspect::{ip, sh};
use lab::probe::{TcpEcho, exchange};
use lab::{Call, Plugins, Pod, Result, Snapshot, conf, with_prev};
use serde_json::{Value, json};

use crate::links::contract::PLUGIN_FAILS;

fn sbr(changes: Value) -> Value {
    let plain = json!({"cniVersion": "1.1.0", "name": "lab", "type": "sbr"});
    conf::with(plain, changes)
}

/// Adds a second interface `eth1` to the pod, connected to the host outside, and returns its
/// result. Behind it are 198.51.100.7 and fd51::7.
fn second_interface(chain: &Chain, pod: &Attached) -> Result<Value> {
    sh(
        chain.node.space(),
        &format!(
            "ip link add eth1 netns {} type veth peer name eth1 netns world",
            pod.pod.name()
        ),
    )?;
    sh(
        chain.world.space(),
        "ip link set eth1 up; ip address add 203.0.113.1/24 dev eth1; ip address add fd03::1/64 dev eth1 nodad\n\
         ip address add 198.51.100.7/32 dev lo; ip address add fd51::7/128 dev lo nodad",
    )?;
    sh(
        pod.pod.space(),
        "ip link set eth1 up; ip address add 203.0.113.5/24 dev eth1; ip address add fd03::5/64 dev eth1 nodad",
    )?;
    Ok(json!({
        "cniVersion": "1.1.0",
        "interfaces": [{"name": "eth1", "sandbox": pod.pod.netns()}],
        "ips": [
            {"address": "203.0.113.5/24", "gateway": "203.0.113.1", "interface": 0},
            {"address": "fd03::5/64", "gateway": "fd03::1", "interface": 0},
        ],
    }))
}

/// A snapshot of the pod without the local table, which the kernel changes when duplicate address
/// detection ends.
fn pod_snapshot(pod: &Attached) -> Result<Snapshot> {
    Ok(Snapshot::of(pod.pod.space())?.without(&["\"table\":\"local\""]))
}

fn call_for_eth1(chain: &Chain, verb: &str, conf: &Value, result: &Value, pod: &Pod) -> Call {
    let conf = with_prev(conf, result);
    chain.plugins.call(verb, &conf).pod(pod).ifname("eth1")
}

/// Connects from the addresses behind the second interface to the pod's addresses on it.
fn ensure_eth1_answers(chain: &Chain, pod: &Pod) -> Result {
    for (from, to) in [("198.51.100.7", "203.0.113.5"), ("fd51::7", "fd03::5")] {
        let echo = TcpEcho::start(pod.space(), SocketAddr::new(to.parse()?, 0))?;
        let route = if from.contains(':') { "-6" } else { "-4" };
        sh(
            chain.world.space(),
            &format!("ip {route} route replace {to} dev eth1 src {from}"),
        )?;
        exchange(chain.world.space(), echo.address(), b"some bytes").context(to)?;
    }
    Ok(())
}

pub fn replies_leave_through_the_interface_of_the_request() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let result = second_interface(&chain, &pod)?;
    ensure_fails(ensure_eth1_answers(&chain, &pod.pod), Failure::TimedOut)
        .context("the reply arrived without sbr")?;
    let before = pod_snapshot(&pod)?;
    let conf = sbr(json!({}));
    let printed = call_for_eth1(&chain, "ADD", &conf, &result, &pod.pod)
        .send()?
        .result()?;
    assert_eq!(printed["ips"], result["ips"], "ADD changed the addresses");
    ensure_eth1_answers(&chain, &pod.pod)?;
    call_for_eth1(&chain, "CHECK", &conf, &result, &pod.pod)
        .send()?
        .done()?;
    // The first interface is unchanged.
    chain.check_bridge(&pod, &pod.result)?;
    call_for_eth1(&chain, "DEL", &conf, &result, &pod.pod)
        .send()?
        .done()?;
    pod_snapshot(&pod)?.same_as(&before)?;
    // Gateways from the configuration.
    let mut bare = result.clone();
    for ip in bare["ips"].as_array_mut().into_iter().flatten() {
        ip["gateway"] = Value::Null;
    }
    let with_gateways = sbr(json!({"gateways": ["203.0.113.1", "fd03::1"]}));
    let call = |verb: &str| {
        call_for_eth1(&chain, verb, &with_gateways, &bare, &pod.pod)
            .send()?
            .done()
    };
    call("ADD")?;
    ensure_eth1_answers(&chain, &pod.pod)?;
    call("CHECK")?;
    call("DEL")?;
    // They take precedence over existing default routes, which DEL restores.
    sh(
        pod.pod.space(),
        "ip route add default via 203.0.113.9 metric 5; ip -6 route add default via fd03::9 metric 2048",
    )?;
    let before = pod_snapshot(&pod)?;
    call("ADD")?;
    ensure_eth1_answers(&chain, &pod.pod)?;
    call("DEL")?;
    pod_snapshot(&pod)?.same_as(&before)
}

pub fn each_address_has_its_own_table() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = sbr(json!({}));
    chain.add(&conf, &pod)?;
    let of = |table: &str| ip(pod.pod.space(), &format!("-4 route show table {table}"));
    let (main, own) = (of("main")?, of("100")?);
    ensure!(
        main.is_empty(),
        "routes are left in the main table: {main:?}"
    );
    let shown: Vec<_> = own.iter().map(|route| route["dst"].clone()).collect();
    assert_eq!(shown, ["default", "10.88.0.0/24"]);
    let rules = ip(pod.pod.space(), "rule show table 100")?;
    assert_eq!(
        (&rules[0]["src"], &rules[0]["protocol"]),
        (&pod.address(0)?.to_string().into(), &json!("176"))
    );
    let ipv6 = ip(pod.pod.space(), "-6 route show table 101")?;
    ensure!(
        ipv6.iter().any(|route| route["dst"] == "default"),
        "{ipv6:?}"
    );
    let link_local = ip(pod.pod.space(), "-6 route show table main")?;
    ensure!(
        link_local
            .iter()
            .all(|route| route["dst"].to_string().contains("fe80")),
        "{link_local:?}"
    );
    chain.check(&conf, &pod)?;
    chain.check_bridge(&pod, &pod.result)?;
    chain.del(&conf, &pod)
}

pub fn configured_table_gets_rules_only() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(
        pod.pod.space(),
        "ip route add default via 10.88.0.1 dev eth0 table 5001",
    )?;
    let before = pod_snapshot(&pod)?;
    // The gateways are not used, so they are not validated.
    let conf = sbr(json!({"table": 5001, "gateways": ["here"]}));
    chain.add(&conf, &pod)?;
    ensure!(ip(pod.pod.space(), "rule show table 5001")?.len() == 1);
    let routes = |snapshot: &Snapshot| -> Vec<String> {
        let lines = snapshot.lines().filter(|line| line.starts_with("route"));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(routes(&pod_snapshot(&pod)?), routes(&before));
    chain.check(&conf, &pod)?;
    chain.check_failure(&sbr(json!({"table": 5002})), &pod)?;
    chain.del(&conf, &pod)?;
    // For table 0, the kernel selects an empty one.
    let conf = sbr(json!({"table": 0}));
    chain.add(&conf, &pod)?;
    ensure!(ip(pod.pod.space(), "rule show table 1")?.len() == 1);
    assert_eq!(routes(&pod_snapshot(&pod)?), routes(&before));
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    pod_snapshot(&pod)?.same_as(&before)
}

pub fn source_hints_keep_the_subnet_in_the_main_table() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = pod_snapshot(&pod)?;
    let conf = sbr(json!({"addSourceHints": true}));
    chain.add(&conf, &pod)?;
    let main = ip(pod.pod.space(), "-4 route show table main")?;
    assert_eq!(main.len(), 1, "{main:?}");
    assert_eq!(
        (&main[0]["dst"], &main[0]["prefsrc"]),
        (&json!("10.88.0.0/24"), &json!(pod.address(0)?.to_string()))
    );
    lab::probe::ping(pod.pod.space(), "10.88.0.1".parse()?)?;
    lab::probe::ping(pod.pod.space(), "fd88::1".parse()?)?;
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    pod_snapshot(&pod)?.same_as(&before)
}

pub fn repeated_add_and_a_second_interface_are_supported() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let result = second_interface(&chain, &pod)?;
    // Other plugins' rules for the same addresses stay.
    let others = format!(
        "ip rule add from {} table 7; ip rule add from 203.0.113.5 table 200",
        pod.address(0)?
    );
    sh(pod.pod.space(), &others)?;
    let (conf, before) = (sbr(json!({})), pod_snapshot(&pod)?);
    let rules = || {
        Ok::<_, anyhow::Error>(
            ip(pod.pod.space(), "rule show")?.len() + ip(pod.pod.space(), "-6 rule show")?.len(),
        )
    };
    let initial = rules()?;
    for _ in 0..2 {
        chain.add(&conf, &pod)?;
        assert_eq!(rules()?, initial + 2);
    }
    call_for_eth1(&chain, "ADD", &conf, &result, &pod.pod)
        .send()?
        .done()?;
    assert_eq!(rules()?, initial + 4);
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    assert_eq!(rules()?, initial + 2);
    call_for_eth1(&chain, "CHECK", &conf, &result, &pod.pod)
        .send()?
        .done()?;
    call_for_eth1(&chain, "DEL", &conf, &result, &pod.pod)
        .send()?
        .done()?;
    pod_snapshot(&pod)?.same_as(&before)
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, part) in [
        (json!({"table": -1}), "invalid value -1 for key \"table\""),
        (json!({"table": "main"}), "table"),
        (
            json!({"gateways": ["here"]}),
            "invalid value \"here\" for key \"gateways\"",
        ),
        (json!({"gateways": ["10.0.0.1", "10.0.0.2"]}), "10.0.0.2"),
        (json!({"gateways": "10.0.0.1"}), "gateways"),
    ] {
        let (code, message) = chain.rejected_add(&sbr(changes), &pod)?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    let (code, message) = chain.plugins.add(&sbr(json!({})), &pod.pod)?.failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    let nothing = with_prev(
        &sbr(json!({})),
        &json!({"cniVersion": "1.1.0", "interfaces": []}),
    );
    let (code, message) = chain.plugins.add(&nothing, &pod.pod)?.failure()?;
    ensure!(
        code == 7 && message.contains("has no addresses"),
        "{code}: {message}"
    );
    sh(pod.pod.space(), "ip link delete eth0")?;
    let (code, message) = chain.rejected_add(&sbr(json!({})), &pod)?;
    ensure!(
        code == 4 && message.contains("no interface eth0"),
        "{code}: {message}"
    );
    chain.plugins.status(&sbr(json!({})))?.done()?;
    chain.plugins.gc(&sbr(json!({})), &[])?.done()
}

pub fn check_detects_each_change() -> Result {
    let chain = Chain::new()?;
    let conf = sbr(json!({}));
    for (number, damage) in [
        "ip rule delete table 100",
        "ip -6 rule delete table 101",
        "ip route delete default table 100",
        "ip -6 route delete default table 101",
        "ip route flush table 100",
        "ip link delete eth0",
    ]
    .into_iter()
    .enumerate()
    {
        let pod = chain.attach(&format!("pod{number}"))?;
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        sh(pod.pod.space(), damage)?;
        let before = pod_snapshot(&pod)?;
        chain.check_failure(&conf, &pod).context(damage)?;
        pod_snapshot(&pod)?.same_as(&before)?;
        chain.del(&conf, &pod).context(damage)?;
    }
    Ok(())
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    Chain::new()?.ensure_del_succeeds(&sbr(json!({})))
}

pub fn concurrent_calls_succeed() -> Result {
    Chain::new()?.ensure_concurrent_calls_succeed(|_| sbr(json!({})))
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Chain::new()?.ensure_failed_add_is_undone(&sbr(json!({"addSourceHints": true})))
}

/// DEL finds the rules without the interface and its addresses.
pub fn del_succeeds_after_the_link_was_deleted() -> Result {
    let chain = Chain::new()?;
    for with_result in [true, false] {
        let pod = chain.attach(&format!("pod-{with_result}"))?;
        let conf = sbr(json!({}));
        let rules = || {
            Ok::<_, anyhow::Error>((
                ip(pod.pod.space(), "rule show")?,
                ip(pod.pod.space(), "-6 rule show")?,
            ))
        };
        let before = rules()?;
        chain.add(&conf, &pod)?;
        ensure!(rules()? != before);
        sh(pod.pod.space(), "ip link delete eth0")?;
        let conf = if with_result {
            with_prev(&conf, &pod.result)
        } else {
            conf
        };
        for _ in 0..2 {
            chain.plugins.del(&conf, &pod.pod)?.done()?;
            assert_eq!(rules()?, before);
        }
    }
    Ok(())
}

fn reference_configuration(changes: Value) -> Value {
    sbr(conf::with(json!({"cniVersion": "1.0.0"}), changes))
}

/// Each test gets a pod for which ADD was called, and calls DEL or CHECK.
pub fn reference_defects_are_absent() -> Result {
    type Defect = (
        &'static str,
        &'static str,
        fn(&Chain, &Plugins, &Attached) -> Result,
    );
    let defects: [Defect; 4] = [
        (
            "DEL creates a file at the path of a deleted namespace",
            "is there",
            |chain, plugins, pod| {
                let path = pod.pod.netns().to_string_lossy().into_owned();
                pod.pod.unmount(false)?;
                let _ = plugins.del(&reference_configuration(json!({})), &pod.pod)?;
                ensure!(
                    !chain.node.run(|| pod.pod.netns().exists()),
                    "{path} is there"
                );
                Ok(())
            },
        ),
        (
            "DEL fails without a namespace",
            PLUGIN_FAILS,
            |_, plugins, pod| {
                let call = plugins
                    .call("DEL", &reference_configuration(json!({})))
                    .pod(&pod.pod);
                call.netns("").send()?.done()
            },
        ),
        (
            "DEL fails after the link was deleted",
            PLUGIN_FAILS,
            |_, plugins, pod| {
                sh(pod.pod.space(), "ip link delete eth0")?;
                plugins
                    .del(&reference_configuration(json!({})), &pod.pod)?
                    .done()?;
                let rules = ip(pod.pod.space(), "rule show")?;
                ensure!(rules.len() == 3, "rules are left: {rules:?}");
                Ok(())
            },
        ),
        (
            "CHECK does not detect a deleted rule",
            "the plugin succeeded but must fail",
            |_, plugins, pod| {
                sh(pod.pod.space(), "ip rule delete table 100")?;
                let mut result = pod.result.clone();
                result["cniVersion"] = "1.0.0".into();
                plugins
                    .check(&reference_configuration(json!({})), &pod.pod, &result)?
                    .failure()
                    .map(drop)
            },
        ),
    ];
    let chain = Chain::new()?;
    let reference = Plugins::reference(&chain.node);
    for (number, (what, symptom, defect)) in defects.into_iter().enumerate() {
        for (plugins, is_heddle) in [(&chain.plugins, true), (&reference, false)] {
            let pod = chain.attach(&format!("pod-{number}-{is_heddle}"))?;
            let mut result = pod.result.clone();
            result["cniVersion"] = "1.0.0".into();
            plugins
                .add(
                    &with_prev(&reference_configuration(json!({})), &result),
                    &pod.pod,
                )?
                .done()?;
            let outcome = defect(&chain, plugins, &pod);
            match is_heddle {
                true => outcome.context(what)?,
                false => ensure_fails_with(outcome, symptom).with_context(|| {
                    format!("the reference plugin no longer has this defect: {what}")
                })?,
            }
        }
    }
    Ok(())
}

pub fn rules_migrate_from_and_to_the_reference_plugin() -> Result {
    let chain = Chain::new()?;
    let reference = Plugins::reference(&chain.node);
    for (adding, deleting) in [(&reference, &chain.plugins), (&chain.plugins, &reference)] {
        let pod = chain.attach(if std::ptr::eq(adding, &reference) {
            "reference"
        } else {
            "ours"
        })?;
        let initial = ip(pod.pod.space(), "rule show")?;
        let mut result = pod.result.clone();
        result["cniVersion"] = "1.0.0".into();
        let conf = with_prev(&reference_configuration(json!({})), &result);
        // The reference plugin keeps this route instead of the one through the gateway.
        sh(pod.pod.space(), "ip route replace default via 10.88.0.254")?;
        adding.add(&conf, &pod.pod)?.done()?;
        chain
            .plugins
            .call("CHECK", &conf)
            .pod(&pod.pod)
            .send()?
            .done()?;
        deleting.del(&conf, &pod.pod)?.done()?;
        assert_eq!(ip(pod.pod.space(), "rule show")?, initial);
    }
    Ok(())
}
