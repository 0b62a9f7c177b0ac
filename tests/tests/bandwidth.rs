//! `bandwidth`: measured throughput in both directions, and the removal of all queues.
mod robustness;

use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use lab::chain::{Attached, Chain};
use lab::inspect::{ip_one, sh};
use lab::probe::throughput;
use lab::{Case, Need, Result, cases, conf, with_prev};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::HeddleCni,
        Need::Program("ip"),
        Need::Program("nft"),
        Need::Program("tc"),
        Need::Link("ifb"),
        Need::Qdisc("tbf"),
    ];
    cases![
        needs;
        throughput_matches_the_configured_rate,
        limit_in_one_direction_does_not_affect_the_other,
        runtime_config_adds_limits_missing_in_the_configuration,
        repeated_add_updates_the_limits,
        each_interface_of_a_pod_has_its_own_ifb,
        robustness::add_without_limits_changes_nothing,
        robustness::invalid_configurations_are_rejected,
        robustness::egress_limit_is_rejected_on_a_link_with_clsact: [Need::Qdisc("clsact")],
        robustness::check_detects_each_missing_part,
        robustness::gc_removes_only_stale_attachments,
        robustness::concurrent_calls_succeed,
        robustness::del_succeeds_in_every_netns_state,
        robustness::add_is_undone_when_a_system_call_fails: [Need::Program("strace")],
    ]
}

fn bandwidth(changes: Value) -> Value {
    conf::plugin("bandwidth", changes)
}

/// Bits per second.
const MBIT: u64 = 1_000_000;

fn ingress_rate(chain: &Chain, pod: &Attached, index: usize) -> Result<f64> {
    let address = SocketAddr::new(pod.address(index)?, 0);
    throughput(chain.node.space(), pod.pod.space(), address)
}

fn egress_rate(chain: &Chain, pod: &Attached) -> Result<f64> {
    throughput(pod.pod.space(), chain.node.space(), "10.88.0.1:0".parse()?)
}

fn throughput_matches_the_configured_rate() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for megabits in [10, 100, 1000] {
        // As kubelet converts the pod's annotations.
        let limits = json!({
            "ingressRate": megabits * MBIT, "ingressBurst": i32::MAX, "egressRate": megabits * MBIT, "egressBurst": i32::MAX,
        });
        let conf = bandwidth(
            json!({"capabilities": {"bandwidth": true}, "runtimeConfig": {"bandwidth": limits}}),
        );
        let result = chain.add(&conf, &pod)?;
        let ifb = &result["interfaces"][3];
        let shown = ip_one(
            chain.node.space(),
            &format!("link show dev {}", ifb["name"].as_str().context("an ifb")?),
        )?;
        assert_eq!(
            (&shown["address"], &shown["ifalias"]),
            (&ifb["mac"], &json!("heddle/lab/pod/eth0"))
        );
        chain.check(&conf, &pod)?;
        ensure_rate(megabits, || ingress_rate(&chain, &pod, 0))?;
        ensure_rate(megabits, || ingress_rate(&chain, &pod, 1))?;
        ensure_rate(megabits, || egress_rate(&chain, &pod))?;
        chain.del(&conf, &pod)?;
    }
    Ok(())
}

/// Measures up to three times: other load on the machine can lower a single measurement.
fn ensure_rate(megabits: u64, measure: impl Fn() -> Result<f64>) -> Result {
    let wanted = megabits as f64;
    let mut rate = 0.0;
    for _ in 0..3 {
        rate = measure()?;
        if (rate - wanted).abs() < wanted / 10.0 {
            return Ok(());
        }
    }
    bail!("measured {rate:.1} Mbit/s, expected {wanted}")
}

fn limit_in_one_direction_does_not_affect_the_other() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, limits_ingress) in [
        (
            json!({"ingressRate": 20 * MBIT, "ingressBurst": MBIT}),
            true,
        ),
        (json!({"egressRate": 20 * MBIT, "egressBurst": MBIT}), false),
    ] {
        let conf = bandwidth(changes);
        let before = chain.snapshot()?;
        let result = chain.add(&conf, &pod)?;
        if limits_ingress {
            assert_eq!(result, pod.result, "the result is passed through");
        }
        let (ingress, egress) = (ingress_rate(&chain, &pod, 0)?, egress_rate(&chain, &pod)?);
        ensure!(
            (ingress < 22.0) == limits_ingress,
            "ingress: {ingress:.0} Mbit/s"
        );
        ensure!(
            (egress < 22.0) != limits_ingress,
            "egress: {egress:.0} Mbit/s"
        );
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
        chain.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

/// The token bucket filter of a link, as `tc` shows it: rate in bytes per second, burst in bytes.
fn bucket(chain: &Chain, link: &str) -> Result<Option<(u64, u64)>> {
    let text = sh(
        chain.node.space(),
        &format!("tc -j qdisc show dev {link} root"),
    )?;
    let shown: Value = serde_json::from_str(&text)?;
    let options = &shown[0]["options"];
    Ok(options["rate"].as_u64().zip(options["burst"].as_u64()))
}

fn runtime_config_adds_limits_missing_in_the_configuration() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = bandwidth(json!({
        "ingressRate": 80 * MBIT, "ingressBurst": 8 * MBIT, "latency": 50,
        "runtimeConfig": {"bandWidth": {"ingressRate": 8 * MBIT, "ingressBurst": MBIT, "egressRate": 16 * MBIT, "egressBurst": 4 * MBIT}},
    }));
    let result = chain.add(&conf, &pod)?;
    chain.check(&conf, &pod)?;
    assert_eq!(
        bucket(&chain, pod.host_link()?)?,
        Some((10 * MBIT, MBIT)),
        "the configuration takes precedence over runtimeConfig"
    );
    let ifb = result["interfaces"][3]["name"].as_str().context("an ifb")?;
    assert_eq!(bucket(&chain, ifb)?, Some((2 * MBIT, MBIT / 2)));
    Ok(())
}

fn repeated_add_updates_the_limits() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let first = chain.add(&both_directions(10 * MBIT), &pod)?;
    let second = chain.add(&both_directions(80 * MBIT), &pod)?;
    assert_eq!(
        first["interfaces"][3]["name"],
        second["interfaces"][3]["name"]
    );
    chain.check(&both_directions(80 * MBIT), &pod)?;
    assert_eq!(
        bucket(&chain, pod.host_link()?)?.map(|(rate, _)| rate),
        Some(10 * MBIT)
    );
    Ok(())
}

fn both_directions(rate: u64) -> Value {
    bandwidth(json!({"ingressRate": rate, "egressRate": rate}))
}

fn each_interface_of_a_pod_has_its_own_ifb() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = chain.snapshot()?;
    let first = chain.add(&both_directions(80 * MBIT), &pod)?;
    sh(
        chain.node.space(),
        "ip link add second type veth peer name eth1 netns pod; ip link set second up",
    )?;
    let mut result = pod.result.clone();
    result["interfaces"][1]["name"] = "second".into();
    result["interfaces"][2]["name"] = "eth1".into();
    let conf = with_prev(&both_directions(10 * MBIT), &result);
    let call = |verb: &str| chain.plugins.call(verb, &conf).pod(&pod.pod).ifname("eth1");
    let second = call("ADD").send()?.result()?;
    ensure!(second["interfaces"][3]["name"] != first["interfaces"][3]["name"]);
    call("CHECK").send()?.done()?;
    chain.del(&both_directions(1), &pod)?;
    call("CHECK").send()?.done()?;
    call("DEL").send()?.done()?;
    sh(chain.node.space(), "ip link delete second")?;
    chain.snapshot()?.same_as(&before)
}
