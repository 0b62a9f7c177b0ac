//! `bandwidth`: limits in both directions, and the removal of all queues.
mod neighbours;
mod robustness;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::chain::{Attached, Chain};
use lab::inspect::{ip_one, sh, tool};
use lab::probe::transfer;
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
        traffic_is_limited_to_the_configured_rate,
        limit_in_one_direction_does_not_affect_the_other,
        runtime_config_adds_limits_missing_in_the_configuration,
        repeated_add_updates_the_limits,
        each_interface_of_a_pod_has_its_own_ifb,
        neighbours::other_plugins_qdiscs_and_filters_stay,
        neighbours::two_entries_limit_one_direction_each,
        neighbours::check_accepts_the_limits_of_the_reference_plugin: [Need::Reference("bandwidth")],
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

fn send_to_pod(chain: &Chain, pod: &Attached, index: usize, bytes: u64) -> Result<Duration> {
    let address = SocketAddr::new(pod.address(index)?, 0);
    transfer(chain.node.space(), pod.pod.space(), address, bytes)
}

fn send_from_pod(chain: &Chain, pod: &Attached, bytes: u64) -> Result<Duration> {
    transfer(
        pod.pod.space(),
        chain.node.space(),
        "10.88.0.1:0".parse()?,
        bytes,
    )
}

fn traffic_is_limited_to_the_configured_rate() -> Result {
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
        let name = ifb["name"].as_str().context("an ifb")?;
        let shown = ip_one(chain.node.space(), &format!("link show dev {name}"))?;
        assert_eq!(
            (&shown["address"], &shown["ifalias"]),
            (&ifb["mac"], &json!("heddle/lab/pod/eth0"))
        );
        chain.check(&conf, &pod)?;
        for index in [0, 1] {
            expect_limit(&chain, pod.host_link()?, megabits, |bytes| {
                send_to_pod(&chain, &pod, index, bytes)
            })?;
        }
        expect_limit(&chain, name, megabits, |bytes| {
            send_from_pod(&chain, &pod, bytes)
        })?;
        chain.del(&conf, &pod)?;
    }
    Ok(())
}

/// Fails unless the bucket of a link has this rate, counts the bytes that `send` transfers, and
/// delays them accordingly. How close the throughput comes to the rate depends on the load of the
/// machine.
fn expect_limit(
    chain: &Chain,
    link: &str,
    megabits: u64,
    send: impl Fn(u64) -> Result<Duration>,
) -> Result {
    let (rate, burst) = bucket(chain, link)?.context("no token bucket")?;
    ensure!(rate * 8 == megabits * MBIT, "{rate} bytes per second");
    let minimum = Duration::from_millis(250);
    let bytes = burst + rate / 4;
    let before = limited_bytes(chain)?;
    let duration = send(bytes)?;
    let limited = limited_bytes(chain)? - before;
    ensure!(
        limited >= bytes && duration >= minimum,
        "{bytes} bytes in {duration:?}, {limited} of them limited to {megabits} Mbit/s"
    );
    Ok(())
}

/// The bytes that have passed the token bucket filters of the node.
fn limited_bytes(chain: &Chain) -> Result<u64> {
    let queues = tool(chain.node.space(), "tc", "-j -s qdisc show")?;
    let buckets = queues.iter().filter(|queue| queue["kind"] == "tbf");
    buckets
        .map(|queue| queue["bytes"].as_u64().context("no counter"))
        .sum()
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
        let ingress = |bytes| send_to_pod(&chain, &pod, 0, bytes);
        let egress = |bytes| send_from_pod(&chain, &pod, bytes);
        let unlimited: &dyn Fn(u64) -> Result<Duration> = if limits_ingress {
            assert_eq!(result, pod.result, "the result is passed through");
            expect_limit(&chain, pod.host_link()?, 20, ingress)?;
            &egress
        } else {
            let ifb = result["interfaces"][3]["name"].as_str().context("an ifb")?;
            expect_limit(&chain, ifb, 20, egress)?;
            &ingress
        };
        let (bytes, counted) = (10_000_000, limited_bytes(&chain)?);
        unlimited(bytes)?;
        // Only the acknowledgements pass the bucket.
        let limited = limited_bytes(&chain)? - counted;
        ensure!(
            limited < bytes / 10,
            "{limited} of {bytes} bytes were limited"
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
