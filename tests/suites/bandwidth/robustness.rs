//! Invalid input, CHECK, GC, DEL in every state, concurrency and failing system calls.
use lab::inspect::ip;

use super::*;

pub fn add_without_limits_changes_nothing() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = chain.snapshot()?;
    for conf in [
        bandwidth(json!({})),
        bandwidth(json!({"ingressRate": 0, "egressBurst": 0})),
    ] {
        assert_eq!(chain.add(&conf, &pod)?, pod.result);
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
        chain.snapshot()?.same_as(&before)?;
    }
    let (code, message) = chain
        .plugins
        .add(&bandwidth(json!({})), &pod.pod)?
        .failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, part) in [
        (json!({"ingressBurst": 1000}), "ingressBurst"),
        (json!({"egressRate": 7, "egressBurst": 8}), "egressRate"),
        (json!({"egressRate": -1}), "egressRate"),
        (json!({"ingressRate": MBIT, "latency": 0}), "latency"),
        (
            json!({"runtimeConfig": {"bandwidth": {"ingressRate": "1M"}}}),
            "runtimeConfig.bandwidth.ingressRate",
        ),
    ] {
        let (code, message) = chain.rejected_add(&bandwidth(changes), &pod)?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    sh(
        pod.pod.space(),
        "ip link add tap0 type ifb; ip link delete eth0",
    )?;
    let (code, message) = chain.rejected_add(&full_configuration(), &pod)?;
    ensure!(code == 7 && message.contains("eth0"), "{code}: {message}");
    chain.plugins.status(&full_configuration())?.done()
}

pub fn egress_limit_is_rejected_on_a_link_with_clsact() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let add_qdisc = format!("tc qdisc add dev {} clsact", pod.host_link()?);
    sh(chain.node.space(), &add_qdisc)?;
    let (code, message) = chain.rejected_add(&full_configuration(), &pod)?;
    ensure!(code == 7 && message.contains("clsact"), "{code}: {message}");
    Ok(())
}

pub fn full_configuration() -> Value {
    bandwidth(json!({"ingressRate": 50 * MBIT, "ingressBurst": MBIT, "egressRate": 50 * MBIT}))
}

pub fn check_detects_each_missing_part() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = full_configuration();
    let result = chain.add(&conf, &pod)?;
    let (link, ifb) = (
        pod.host_link()?,
        result["interfaces"][3]["name"].as_str().context("an ifb")?,
    );
    for damage in [
        format!("tc qdisc delete dev {link} root"),
        format!(
            "tc qdisc replace dev {link} root handle 1: tbf rate 51mbit burst 125kb latency 25ms"
        ),
        format!("tc qdisc delete dev {link} ingress"),
        format!("tc filter delete dev {link} ingress"),
        format!("tc qdisc delete dev {ifb} root"),
        format!("ip link set {ifb} down"),
        format!("ip link delete {ifb}"),
    ] {
        chain.check(&conf, &pod)?;
        sh(chain.node.space(), &damage)?;
        let before = chain.snapshot()?;
        chain
            .check_failure(&conf, &pod)
            .with_context(|| damage.clone())?;
        chain.snapshot()?.same_as(&before)?;
        chain.add(&conf, &pod).with_context(|| damage.clone())?;
    }
    let other_qdisc = format!("tc qdisc replace dev {link} root handle 2: pfifo");
    sh(chain.node.space(), &other_qdisc)?;
    chain.check_failure(&conf, &pod)?;
    chain.del(&conf, &pod)
}

pub fn gc_removes_only_stale_attachments() -> Result {
    let chain = Chain::new()?;
    let pods = ["live", "stale", "elsewhere"];
    let pods: Vec<_> = pods
        .iter()
        .map(|name| chain.attach(name))
        .collect::<Result<_>>()?;
    let conf = bandwidth(json!({"egressRate": 50 * MBIT}));
    chain.add(&conf, &pods[0])?;
    chain.add(
        &conf::with(conf.clone(), json!({"name": "other"})),
        &pods[2],
    )?;
    let ifbs = || -> Result<usize> { Ok(ip(chain.node.space(), "link show type ifb")?.len()) };
    chain.add(&conf, &pods[1])?;
    chain.plugins.call("GC", &conf).send()?.done()?;
    assert_eq!(ifbs()?, 3);
    for _ in 0..2 {
        chain.plugins.gc(&conf, &[("live", "eth0")])?.done()?;
        assert_eq!(ifbs()?, 2);
    }
    chain.check(&conf, &pods[0])
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    Chain::new()?.ensure_del_succeeds(&full_configuration())
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Chain::new()?.ensure_failed_add_is_undone(&full_configuration())
}

pub fn concurrent_calls_succeed() -> Result {
    Chain::new()?.ensure_concurrent_calls_succeed(|_| full_configuration())
}
