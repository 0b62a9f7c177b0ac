//! `sourceCheck`: pods that need other sources, and what the daemon's commands say about those that
//! lack the permission.
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails, ensure_fails_with};
use lab::inspect::{ruleset, sh};
use lab::overlay::Cluster;
use lab::probe::{ping, ping_within};
use lab::wait::TIMEOUT;
use lab::{Pod, Result, conf, result_address, wait};
use serde_json::{Value, json};

use crate::bridge::Testbed;
use crate::bridge::sources::checked;

const SILENCE: Duration = Duration::from_millis(300);
const VM_MAC: &str = "02:00:00:00:00:42";

fn with_request(request: &str) -> Value {
    let annotations = json!({"heddle.dev/allowed-sources": request, "other": "annotation"});
    conf::with(
        checked(),
        json!({
            "sourceExemptions": [
                {"ranges": ["10.88.0.192/26", "fd88::100/120"]},
                {"namespaces": ["vms"], "macs": true},
                {"namespaces": ["routers"], "any": true},
            ],
            "runtimeConfig": {"io.kubernetes.cri.pod-annotations": annotations},
        }),
    )
}

fn add_in(testbed: &Testbed, namespace: &str, conf: &Value) -> Result<(Pod, Value)> {
    let pod = testbed.node.pod(namespace)?;
    let args = format!("IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace}");
    let call = testbed.plugins.call("ADD", conf).pod(&pod).args(&args);
    Ok((pod, call.send()?.result()?))
}

fn reaches(from: &Pod, to: &str) -> Result {
    wait::until(TIMEOUT, to, || ping(from.space(), to.parse()?).map(drop))
}

pub fn pod_uses_the_sources_that_it_has_requested() -> Result {
    let testbed = Testbed::new()?;
    // Its chains stay in the table after the last pod with a source check.
    let other = conf::with(
        checked(),
        json!({"sourceCheck": false, "macspoofchk": true}),
    );
    let (client, _) = testbed.add(&other, "client")?;
    let before = ruleset(testbed.node.space())?;

    let conf = with_request(&format!("10.88.0.200, fd88::100/124, {VM_MAC}"));
    let (vm, result) = add_in(&testbed, "vms", &conf)?;
    sh(
        vm.space(),
        &format!(
            "ip link set eth0 address {VM_MAC}
             for host in 200 201; do ip address add 10.88.0.$host/32 dev eth0; done
             for host in 101 111; do ip address add fd88::$host/128 dev eth0 nodad; done"
        ),
    )?;
    for address in ["10.88.0.3", "fd88::3", "10.88.0.200", "fd88::101"] {
        reaches(&client, address)?;
    }
    for address in ["10.88.0.201", "fd88::111"] {
        let reply = ping_within(client.space(), address.parse()?, SILENCE);
        ensure_fails(reply, Failure::TimedOut)
            .with_context(|| format!("{address} was not requested"))?;
    }
    let check = testbed
        .plugins
        .call("CHECK", &lab::with_prev(&conf, &result));
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=vms";
    check.pod(&vm).args(args).send()?.done()?;

    let (router, _) = add_in(&testbed, "routers", &with_request("any"))?;
    sh(router.space(), "ip address add 10.88.0.77/32 dev eth0")?;
    reaches(&client, "10.88.0.77")?;

    for pod in [vm, router] {
        testbed.plugins.del(&checked(), &pod)?.done()?;
    }
    assert_eq!(ruleset(testbed.node.space())?, before);
    Ok(())
}

pub fn requests_without_a_permission_are_rejected() -> Result {
    let testbed = Testbed::new()?;
    let pod = testbed.node.pod("pod")?;
    for request in ["10.88.0.2", "10.88.0.128/25", "0.0.0.0/0", VM_MAC, "any"] {
        let call = testbed
            .plugins
            .call("ADD", &with_request(request))
            .pod(&pod);
        let reply = call
            .args("IgnoreUnknown=1;K8S_POD_NAMESPACE=default")
            .send()?;
        let (code, message) = reply.failure()?;
        ensure!(
            code == 7 && message.contains(request) && message.contains("source_exemptions"),
            "{message}"
        );
    }
    assert_eq!(ruleset(testbed.node.space())?, "");
    Ok(())
}

/// A VPN router on n1 has the address of a client; the nodes route its network to the pod.
pub fn exempt_pods_reach_other_nodes_and_dropped_pods_are_reported() -> Result {
    let exemptions = r#"source_exemptions = [{ranges = ["10.8.0.0/16", "10.32.0.0/16"]}]"#;
    let mut cluster = Cluster::with(|name, _| {
        format!(
            "membership = \"static\"\nsource_check = {}\n{exemptions}",
            name != "n2"
        )
    })?;
    cluster.write_nodes(&lab::overlay::NODES)?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let [n1, n2, _] = &cluster.members[..] else {
        anyhow::bail!("not three nodes");
    };
    let vpn = n1.add_pod_with_args(
        "vpn",
        "IgnoreUnknown=1;ALLOWED_SOURCES=10.8.0.0/24,10.32.1.200",
    )?;
    let add_addresses = "for a in 10.8.0.2 10.32.1.200; do ip address add $a/32 dev eth0; done";
    sh(vpn.pod.space(), add_addresses)?;
    sh(
        n1.node.space(),
        &format!("ip route add 10.8.0.0/24 via {}", vpn.addresses[0]),
    )?;
    sh(n2.node.space(), "ip route add 10.8.0.0/24 via 192.0.1.11")?;
    for placed in &pods {
        reaches(&placed.pod, "10.32.1.200")?;
    }
    reaches(&pods[1].pod, "10.8.0.2")?;
    sh(
        pods[1].pod.space(),
        "ip address add 10.32.2.200/32 dev eth0",
    )?;
    reaches(&pods[0].pod, "10.32.2.200")?;
    n1.heddle("trace 10.32.1.200 10.32.1.2").ok()?;
    let doctor = || -> Result<String> { Ok(n1.heddle("doctor --json").output()?.stdout) };
    let findings = doctor()?;
    ensure!(!findings.contains("has dropped"), "{findings}");

    sh(
        pods[0].pod.space(),
        "ip address add 10.32.1.201/32 dev eth0",
    )?;
    ensure_fails(
        ping_within(vpn.pod.space(), "10.32.1.201".parse()?, SILENCE),
        Failure::TimedOut,
    )?;
    for route in ["10.32.1.201 10.32.3.2", "node 10.32.1.201"] {
        let trace = n1.heddle(&format!("trace {route}")).output()?.stdout;
        ensure!(trace.contains("source check drops"), "{trace}");
    }
    let listed: Value = serde_json::from_str(&n1.heddle("pods --json").ok()?)?;
    let mut listed = listed.as_array().into_iter().flatten();
    let sender = listed.find(|pod| pod["addresses"][0] == "10.32.1.2");
    let sender = sender
        .and_then(|pod| pod["container"].as_str())
        .context("no pod")?;
    let findings = doctor()?;
    let expected = format!("container {sender}: the source check has dropped");
    ensure!(
        findings.contains(&expected) && findings.contains("source_exemptions"),
        "{findings}"
    );
    Ok(())
}

/// A new pod must get a working source check even if the table is damaged: either flushed, or with
/// different rules and missing sets.
pub fn add_completes_a_damaged_table() -> Result {
    const FLUSH: &str = "nft flush chain bridge heddle_cni sources";
    const OTHER_RULES: &str = "
        t='bridge heddle_cni'
        for chain in '' -check -check-ipv6 -check-target -check-advertisement -check-drop; do nft flush chain $t sources$chain; done
        for chain in ipv6 target advertisement drop; do nft delete chain $t sources-check-$chain; done
        for set in strict_ports source_macs source_targets source_drops; do nft delete set $t $set; done
        nft delete map $t source_ranges
        for rule in 1 2 3 4; do nft add rule $t sources jump sources-check; done";
    let testbed = Testbed::new()?;
    let other = conf::with(
        checked(),
        json!({"sourceCheck": false, "macspoofchk": true}),
    );
    testbed.add(&other, "other")?;
    let before = ruleset(testbed.node.space())?;
    for (number, damage) in [FLUSH, OTHER_RULES].into_iter().enumerate() {
        let (old, result) = testbed.add(&checked(), &format!("old{number}"))?;
        sh(testbed.node.space(), damage)?;
        let (new, _) = testbed.add(&checked(), &format!("new{number}"))?;
        ping(new.space(), result_address(&result, 0)?)?;
        sh(new.space(), "ip address add 10.88.0.77/32 dev eth0")?;
        ensure_fails(
            ping_within(old.space(), "10.88.0.77".parse()?, SILENCE),
            Failure::TimedOut,
        )?;
        testbed.plugins.del(&checked(), &new)?.done()?;
        testbed.plugins.del(&checked(), &old)?.done()?;
        assert_eq!(ruleset(testbed.node.space())?, before);
    }
    Ok(())
}

/// The bridge family is part of the module `nf_tables`, so the error of a kernel without it is
/// injected: for the transaction and the probe.
pub fn pods_start_without_the_bridge_family_unless_the_check_is_required() -> Result {
    for is_optional in [true, false] {
        let conf = conf::with(checked(), json!({"sourceCheckOptional": is_optional}));
        let rehearsal = Testbed::new()?;
        let pod = rehearsal.node.pod("pod")?;
        let trace = rehearsal
            .plugins
            .call("ADD", &conf)
            .pod(&pod)
            .traced()
            .send()?
            .trace;
        let mut sends = trace.lines().iter().filter(|line| line.contains("sendto("));
        let commit = sends.position(|line| line.contains("BATCH_BEGIN"));
        let commit = commit.context("no transaction")? + 1;

        let testbed = Testbed::new()?;
        let pod = testbed.node.pod("pod")?;
        let fault = format!(
            "inject=sendto:error=EOPNOTSUPP:when={commit}..{}",
            commit + 1
        );
        let output = testbed
            .node
            .command("strace")
            .args(["-o", "/dev/null", "-e", &fault, "/opt/cni/bin/bridge"])
            .env("CNI_COMMAND", "ADD")
            .env("CNI_CONTAINERID", "pod")
            .env("CNI_IFNAME", "eth0")
            .env("CNI_NETNS", pod.netns())
            .env("CNI_PATH", "/opt/cni/bin")
            .stdin(conf.to_string())
            .output()?;
        if is_optional {
            ensure!(
                output.stderr.contains("the source check is off"),
                "{output:?}"
            );
            ping(pod.space(), "10.88.0.1".parse()?)?;
        } else {
            ensure!(
                output.stdout.contains("CONFIG_NF_TABLES_BRIDGE"),
                "{output:?}"
            );
            ensure_fails_with(sh(pod.space(), "ip link show dev eth0"), "does not exist")?;
        }
    }
    Ok(())
}
