//! Defects of the reference `bandwidth`.
use lab::chain::Attached;
use lab::inspect::sh;
use lab::{Case, Need, Result, conf};
use serde_json::{Value, json};

use crate::plugins::reference_defects::{Testbed, defects};

const RATE: u64 = 80_000_000;

pub fn cases() -> Vec<Case> {
    let cases = defects!(
        "bandwidth",
        Need::Reference("bandwidth"),
        [
            missing_prev_result_causes_no_panic,
            runtime_config_adds_limits_missing_in_the_configuration,
            each_interface_of_a_pod_has_its_own_ifb,
            add_can_be_repeated,
            check_detects_a_replaced_queueing_discipline,
            default_burst_of_kubelet_is_limited,
            del_removes_all_queues,
        ]
    );
    let needs = [Need::Link("ifb"), Need::Qdisc("tbf")];
    cases.into_iter().map(|case| case.needs(needs)).collect()
}

fn bandwidth(changes: Value) -> Value {
    conf::with(json!({"name": "lab", "type": "bandwidth"}), changes)
}

fn limits_in_both_directions() -> Value {
    bandwidth(
        json!({"ingressRate": RATE, "ingressBurst": RATE, "egressRate": RATE, "egressBurst": RATE}),
    )
}

fn queues(testbed: &Testbed) -> Result<String> {
    sh(testbed.chain.node.space(), "tc qdisc show")
}

/// As when `bandwidth` is the only plugin.
fn missing_prev_result_causes_no_panic(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = bandwidth(json!({"cniVersion": "1.0.0"}));
    let reply = testbed.plugins.call("ADD", &conf).pod(&pod.pod).send()?;
    Ok(!reply.output.stderr.contains("panic") && !reply.output.stdout.contains("panic"))
}

fn runtime_config_adds_limits_missing_in_the_configuration(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = bandwidth(json!({
        "ingressRate": RATE, "ingressBurst": RATE,
        "runtimeConfig": {"bandwidth": {"egressRate": RATE, "egressBurst": RATE}},
    }));
    testbed.done("ADD", &conf, &pod)?;
    Ok(queues(testbed)?.matches("tbf").count() == 2)
}

/// The reference plugin derives the name of the ifb from the container id only.
fn each_interface_of_a_pod_has_its_own_ifb(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    sh(
        testbed.chain.node.space(),
        "ip link add second type veth peer name eth1 netns pod; ip link set second up",
    )?;
    let mut result = pod.result.clone();
    result["interfaces"][1]["name"] = "second".into();
    result["interfaces"][2]["name"] = "eth1".into();
    let second = Attached {
        pod: pod.pod.clone(),
        result,
    };
    testbed.done("ADD", &limits_in_both_directions(), &pod)?;
    Ok(testbed
        .call("ADD", &limits_in_both_directions(), &second)
        .ifname("eth1")
        .send()?
        .is_success())
}

fn add_can_be_repeated(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &limits_in_both_directions(), &pod)?;
    Ok(testbed
        .send("ADD", &limits_in_both_directions(), &pod)?
        .is_success())
}

fn check_detects_a_replaced_queueing_discipline(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &limits_in_both_directions(), &pod)?;
    testbed.done("CHECK", &limits_in_both_directions(), &pod)?;
    let replace = format!(
        "tc qdisc replace dev {} root handle 2: pfifo",
        pod.host_link()?
    );
    sh(testbed.chain.node.space(), &replace)?;
    Ok(!testbed
        .send("CHECK", &limits_in_both_directions(), &pod)?
        .is_success())
}

/// kubelet sets the burst to the maximum of an i32 when the pod has no annotation: the first 256 MB
/// would pass at full speed.
fn default_burst_of_kubelet_is_limited(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = bandwidth(json!({"ingressRate": RATE, "ingressBurst": i32::MAX}));
    testbed.done("ADD", &conf, &pod)?;
    let shown = sh(
        testbed.chain.node.space(),
        &format!("tc -j qdisc show dev {} root", pod.host_link()?),
    )?;
    let shown: Value = serde_json::from_str(&shown)?;
    Ok(shown[0]["options"]["burst"]
        .as_u64()
        .is_some_and(|bytes| bytes < 1 << 20))
}

/// The reference plugin leaves the queue of the host link.
fn del_removes_all_queues(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &limits_in_both_directions(), &pod)?;
    testbed.done("DEL", &limits_in_both_directions(), &pod)?;
    Ok(!queues(testbed)?.contains("tbf") && !queues(testbed)?.contains("ingress"))
}
