//! Defects of the reference `firewall`.
use std::net::SocketAddr;

use lab::chain::{Attached, drop_forwarded_packets};
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange};
use lab::{Case, Need, Result, Snapshot, conf};
use serde_json::{Value, json};

use crate::plugins::reference_defects::{Testbed, defects};

pub fn cases() -> Vec<Case> {
    defects!(
        "firewall",
        Need::Reference("firewall"),
        [
            del_of_the_last_pod_removes_the_policy,
            late_del_keeps_the_rules_of_a_reused_address,
            del_without_prev_result_removes_all_rules,
            check_does_not_recreate_missing_chains,
            host_ports_are_forwarded_when_the_forward_policy_is_drop,
            ipv4_works_without_ip6tables,
            bridge_is_found_at_any_position_in_the_result,
        ]
    )
}

fn firewall(changes: Value) -> Value {
    conf::with(
        json!({"name": "lab", "type": "firewall", "backend": "iptables"}),
        changes,
    )
}

fn connects_out(testbed: &Testbed, pod: &Attached) -> Result<bool> {
    let server = TcpEcho::start(testbed.chain.world.space(), "192.0.2.2:0".parse()?)?;
    Ok(exchange(pod.pod.space(), server.address(), b"hello").is_ok())
}

fn del_of_the_last_pod_removes_the_policy(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = firewall(json!({"ingressPolicy": "same-bridge"}));
    testbed.done("ADD", &conf, &pod)?;
    testbed.done("DEL", &conf, &pod)?;
    Ok(!testbed.has_rule("cbr0")?)
}

/// DEL of a removed pod arrives after a new pod has received its address.
fn late_del_keeps_the_rules_of_a_reused_address(testbed: &Testbed) -> Result<bool> {
    drop_forwarded_packets(testbed.chain.node.space())?;
    let pod = testbed.chain.attach("pod")?;
    let conf = firewall(json!({}));
    testbed.call("ADD", &conf, &pod).id("old").send()?.done()?;
    testbed.done("ADD", &conf, &pod)?;
    testbed.call("DEL", &conf, &pod).id("old").send()?.done()?;
    connects_out(testbed, &pod)
}

fn del_without_prev_result_removes_all_rules(testbed: &Testbed) -> Result<bool> {
    drop_forwarded_packets(testbed.chain.node.space())?;
    let pod = testbed.chain.attach("pod")?;
    let conf = firewall(json!({"cniVersion": "1.0.0"}));
    testbed.done("ADD", &conf, &pod)?;
    testbed
        .plugins
        .call("DEL", &conf)
        .pod(&pod.pod)
        .send()?
        .done()?;
    Ok(!testbed.has_rule(&pod.address(0)?.to_string())?)
}

/// The reference plugin creates the missing chains during CHECK, and then finds them.
fn check_does_not_recreate_missing_chains(testbed: &Testbed) -> Result<bool> {
    drop_forwarded_packets(testbed.chain.node.space())?;
    let pod = testbed.chain.attach("pod")?;
    let conf = firewall(json!({}));
    testbed.done("ADD", &conf, &pod)?;
    sh(
        testbed.chain.node.space(),
        "iptables -F; iptables -X; ip6tables -F; ip6tables -X",
    )?;
    let before = Snapshot::of(testbed.chain.node.space())?;
    let fails = !testbed.send("CHECK", &conf, &pod)?.is_success();
    let after = Snapshot::of(testbed.chain.node.space())?;
    Ok(fails && after.same_as(&before).is_ok())
}

/// The reference plugin accepts only packets of established connections to the pod.
fn host_ports_are_forwarded_when_the_forward_policy_is_drop(testbed: &Testbed) -> Result<bool> {
    drop_forwarded_packets(testbed.chain.node.space())?;
    let pod = testbed.chain.attach("pod")?;
    let _server = pod.serve(80)?;
    let ports = json!([{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]);
    let portmap =
        json!({"name": "lab", "type": "portmap", "runtimeConfig": {"portMappings": ports}});
    testbed.done("ADD", &portmap, &pod)?;
    testbed.done("ADD", &firewall(json!({})), &pod)?;
    let to = SocketAddr::from(([192, 0, 2, 1], 8080));
    Ok(exchange(testbed.chain.world.space(), to, b"hello").is_ok())
}

/// Only `iptables` is on the `PATH`.
fn ipv4_works_without_ip6tables(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.attach_v4("pod")?;
    sh(
        testbed.chain.node.space(),
        "mkdir -p /run/programs; ln -s \"$(command -v iptables)\" /run/programs/iptables",
    )?;
    let call = testbed.call("ADD", &firewall(json!({})), &pod);
    Ok(call.env("PATH", "/run/programs").send()?.is_success())
}

/// The reference plugin assumes that the first interface of the result is the bridge.
fn bridge_is_found_at_any_position_in_the_result(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let mut result = pod.result.clone();
    let Some(interfaces) = result["interfaces"].as_array_mut() else {
        return Ok(false);
    };
    // Moves the bridge to the end. The addresses still belong to the container's interface.
    interfaces.rotate_left(1);
    result["ips"][0]["interface"] = json!(1);
    result["ips"][1]["interface"] = json!(1);
    let pod = Attached {
        pod: pod.pod.clone(),
        result,
    };
    testbed.done(
        "ADD",
        &firewall(json!({"ingressPolicy": "same-bridge"})),
        &pod,
    )?;
    testbed.has_rule("\"cbr0\"")
}
