//! Invalid input, CHECK, GC, DEL in every state, concurrency and failing system calls.
use anyhow::{Context, ensure};
use lab::chain::Chain;
use lab::inspect::{ruleset, sh};
use lab::{Result, conf, with_prev};
use serde_json::{Value, json};

use crate::portmap::portmap;

pub fn add_without_ports_changes_nothing() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = chain.snapshot()?;
    for conf in [
        portmap(&[], json!({})),
        portmap(&[], json!({"runtimeConfig": null})),
    ] {
        let call = chain
            .plugins
            .call("ADD", &with_prev(&conf, &pod.result))
            .pod(&pod.pod);
        let reply = call.traced().send()?;
        assert_eq!(reply.result()?, pod.result);
        assert_eq!(
            (reply.trace.count(&["socket"]), reply.trace.programs()),
            (0, 0)
        );
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
    }
    chain.snapshot()?.same_as(&before)
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (conf, part) in [
        (portmap(&[(0, 80, "tcp", "")], json!({})), "hostPort 0"),
        (portmap(&[(80, 80, "icmp", "")], json!({})), "icmp"),
        (
            portmap(&[(80, 80, "tcp", "here")], json!({})),
            "hostIP \"here\"",
        ),
        (
            portmap(&[(80, 80, "tcp", "")], json!({"markMasqBit": 32})),
            "markMasqBit",
        ),
        (
            portmap(
                &[(80, 80, "tcp", "")],
                json!({"markMasqBit": 3, "externalSetMarkChain": "X"}),
            ),
            "externalSetMarkChain",
        ),
        (
            portmap(&[(80, 80, "tcp", "")], json!({"backend": "ipfw"})),
            "ipfw",
        ),
        (
            portmap(
                &[(80, 80, "tcp", "")],
                json!({"conditionsV4": ["-m", "set"]}),
            ),
            "ip saddr [!=] ADDRESS",
        ),
        (
            portmap(
                &[],
                json!({"runtimeConfig": {"portMappings": [{"hostPort": 70000, "containerPort": 1}]}}),
            ),
            "70000",
        ),
    ] {
        let (code, message) = chain.rejected_add(&conf, &pod)?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    let with_first_network = portmap(&[(80, 80, "tcp", "")], json!({}));
    let (code, message) = chain
        .plugins
        .add(&with_first_network, &pod.pod)?
        .failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    chain.plugins.status(&with_first_network)?.done()
}

pub fn check_detects_each_missing_part() -> Result {
    let plain = json!({});
    let special = json!({"masqAll": true});
    for (damage, changes) in [
        ("nft flush map inet heddle_cni hostports4", &plain),
        ("nft flush set inet heddle_cni hostport_returns6", &plain),
        ("nft flush map inet heddle_cni hostport_policies4", &special),
        (
            "nft flush chain inet heddle_cni hostports_prerouting",
            &plain,
        ),
        (
            "nft flush chain inet heddle_cni hostports_masquerade",
            &plain,
        ),
        ("nft flush chain inet heddle_cni hostports_guard", &plain),
        (
            "nft flush chain inet heddle_cni portmap-masquerade-13",
            &plain,
        ),
        (
            "echo 0 > /proc/sys/net/ipv4/conf/cbr0/route_localnet",
            &plain,
        ),
        ("nft flush ruleset", &plain),
    ] {
        let chain = Chain::new()?;
        let pod = chain.attach("pod")?;
        let conf = portmap(&[(8080, 80, "tcp", "")], changes.clone());
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        sh(chain.node.space(), damage)?;
        let before = chain.snapshot()?;
        let message = chain.check_failure(&conf, &pod).with_context(|| damage)?;
        ensure!(message.contains("port"), "{damage}: {message}");
        chain.snapshot()?.same_as(&before)?;
        chain.del(&conf, &pod).with_context(|| damage)?;
    }
    Ok(())
}

pub fn gc_removes_only_stale_attachments() -> Result {
    let chain = Chain::new()?;
    let pods = ["live", "stale1", "stale2", "elsewhere"];
    let pods: Vec<_> = pods
        .iter()
        .map(|name| chain.attach(name))
        .collect::<Result<_>>()?;
    let ports = |port| [(port, 80, "tcp", ""), (port, 80, "udp", "192.0.2.1")];
    let other = portmap(&ports(2000), json!({"name": "other"}));
    chain.add(&portmap(&ports(1000), json!({})), &pods[0])?;
    chain.add(&other, &pods[3])?;
    let before = chain.snapshot()?;
    chain.add(
        &portmap(
            &ports(1001),
            json!({"conditionsV4": ["ip saddr 10.0.0.0/8"]}),
        ),
        &pods[1],
    )?;
    chain.add(&portmap(&ports(1002), json!({"snat": false})), &pods[2])?;
    let full = chain.snapshot()?;
    let conf = portmap(&[], json!({}));
    chain.plugins.call("GC", &conf).send()?.done()?;
    chain.snapshot()?.same_as(&full)?;
    for _ in 0..2 {
        chain.plugins.gc(&conf, &[("live", "eth0")])?.done()?;
        chain.snapshot()?.same_as(&before)?;
    }
    chain.plugins.gc(&conf, &[])?.done()?;
    chain.del(&other, &pods[3])?;
    assert_eq!(ruleset(chain.node.space())?.trim(), "");
    Ok(())
}

/// `portmap` and masquerading use the same nftables table; neither removes the other's chains.
pub fn portmap_and_masquerading_share_a_table() -> Result {
    let masquerading = conf::bridge(json!({
        "name": "masq", "bridge": "cbr1", "isDefaultGateway": true, "ipMasq": true,
        "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"},
    }));
    let conf = portmap(&[(8080, 80, "tcp", "")], json!({}));
    for ports_first in [true, false] {
        let chain = Chain::new()?;
        let (pod, masqueraded) = (chain.attach("pod")?, chain.node.pod("masqueraded")?);
        if ports_first {
            chain.add(&conf, &pod)?;
        }
        let result = chain.plugins.add(&masquerading, &masqueraded)?.result()?;
        if ports_first {
            chain.plugins.del(&masquerading, &masqueraded)?.done()?;
            chain.check(&conf, &pod)?;
            chain.del(&conf, &pod)?;
        } else {
            chain.add(&conf, &pod)?;
            chain.del(&conf, &pod)?;
            chain
                .plugins
                .check(&masquerading, &masqueraded, &result)?
                .done()?;
            chain.plugins.del(&masquerading, &masqueraded)?.done()?;
        }
        assert_eq!(
            ruleset(chain.node.space())?.trim(),
            "",
            "the last DEL did not remove the table"
        );
    }
    Ok(())
}

/// The first ADD creates the table and the last DEL removes it, in any order.
pub fn concurrent_calls_succeed() -> Result {
    Chain::new()?.ensure_concurrent_calls_succeed(|number| {
        let port = 5000 + number;
        portmap(&[(port, 80, "tcp", ""), (port, 80, "udp", "")], json!({}))
    })
}

fn full_configuration() -> Value {
    portmap(
        &[
            (8080, 80, "tcp", ""),
            (8080, 80, "udp", "192.0.2.1"),
            (9090, 90, "sctp", "2001:db8::1"),
        ],
        json!({"conditionsV4": ["ip", "saddr", "!=", "10.0.0.0/8"]}),
    )
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    Chain::new()?.ensure_del_succeeds(&full_configuration())?;
    // With another pod's ports on the node.
    let chain = Chain::new()?;
    chain.add(
        &portmap(&[(1, 1, "tcp", "")], json!({})),
        &chain.attach("stays")?,
    )?;
    chain.ensure_del_succeeds(&full_configuration())
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Chain::new()?.ensure_failed_add_is_undone(&full_configuration())
}

/// The last socket of ADD is the one that deletes UDP flows.
pub fn failed_conntrack_cleanup_is_a_warning() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = with_prev(
        &portmap(&[(53, 53, "udp", "0.0.0.0")], json!({})),
        &pod.result,
    );
    let call = chain.plugins.call("ADD", &conf).pod(&pod.pod);
    // The first record of a node takes further sockets.
    call.send()?.done()?;
    chain.del(&conf, &pod)?;
    let trace = call.clone().traced().send()?.trace;
    chain.del(&conf, &pod)?;
    let fault = trace.faults(&[("socket", "EMFILE")]).pop();
    let reply = call.fault(fault.context("no socket")?).send()?;
    reply.done()?;
    ensure!(
        reply.output.stderr.contains("UDP flows"),
        "{:?}",
        reply.output
    );
    chain.check(&conf, &pod)
}

/// A pod without ports starts on such a kernel, so it must also end.
pub fn del_succeeds_without_nftables() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let call = chain
        .plugins
        .call("DEL", &portmap(&[], json!({})))
        .pod(&pod.pod);
    let trace = call.clone().traced().send()?.trace;
    let mut faults = trace.faults(&[("socket", "EPROTONOSUPPORT")]).into_iter();
    call.fault(faults.next().context("no socket")?)
        .send()?
        .done()
}

pub fn del_succeeds_with_read_only_sysctls() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = portmap(&[(8080, 80, "tcp", "")], json!({}));
    chain.add(&conf, &pod)?;
    let node = chain.node.space();
    sh(
        node,
        "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys",
    )?;
    chain.del(&conf, &pod)?;
    let left = ruleset(node)?;
    ensure!(
        left.contains("hostports_guard") && !left.contains("8080"),
        "{left}"
    );
    Ok(())
}

pub fn cost_of_add_does_not_depend_on_the_number_of_ports() -> Result {
    let chain = Chain::new()?;
    let (many, pod) = (chain.attach("many")?, chain.attach("pod")?);
    let cost = |port| -> Result<usize> {
        let conf = with_prev(&portmap(&[(port, 80, "tcp", "")], json!({})), &pod.result);
        let reply = chain
            .plugins
            .call("ADD", &conf)
            .pod(&pod.pod)
            .traced()
            .send()?;
        reply.done()?;
        chain.plugins.del(&conf, &pod.pod)?.done()?;
        Ok(reply.trace.names().count())
    };
    let ports: Vec<_> = (10_000..12_000).map(|port| (port, 80, "tcp", "")).collect();
    chain.add(&portmap(&ports[..10], json!({})), &many)?;
    let few_ports = cost(1)?;
    let conf = portmap(&ports, json!({}));
    chain.add(&conf, &many)?;
    chain.check(&conf, &many)?;
    let many_ports = cost(1)?;
    // The kernel validates every jump from a map element when an element is added.
    let jumps = ruleset(chain.node.space())?.matches(": jump").count();
    ensure!(jumps == 0, "{jumps} of 2000 ports jump to a chain");
    ensure!(
        few_ports.abs_diff(many_ports) < 10,
        "{few_ports} system calls with 10 ports on the node, {many_ports} with 2000"
    );
    chain.del(&conf, &many)?;
    assert_eq!(ruleset(chain.node.space())?.trim(), "");
    Ok(())
}
