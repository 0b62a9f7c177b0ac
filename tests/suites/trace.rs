//! `heddle trace`: all hops of a packet that arrives, and the hop at which another is lost.

mod live;
mod oracle;
mod probe;
mod remote;
mod scale;
mod services;
mod site;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, Placed, REPAIR_TIMEOUT};
use lab::releases::PREVIOUS;
use lab::wait::TIMEOUT;
use lab::{Case, Need, Result, cases, wait};
use serde_json::Value;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        packets_are_traced_to_their_destination,
        lost_packets_are_traced_to_the_cause,
        remote::faults_on_the_destination_node_are_reported,
        remote::pods_get_no_response,
        remote::blocked_vxlan_and_stopped_daemon_are_distinguished,
        live::marked_packets_are_seen_up_to_their_loss,
        oracle::common_faults_agree_with_a_connection,
        oracle::networks_agree_with_a_connection,
        oracle::all_server_and_container_faults_agree_with_a_connection,
        oracle::all_host_and_path_faults_agree_with_a_connection,
        oracle::all_policy_service_and_egress_faults_agree_with_a_connection,
        probe::probe_is_invisible_to_the_server_and_flows,
        probe::probe_tolerates_loss_and_reports_untested_ports: [Need::Program("setpriv")],
        probe::previous_release_gets_the_probe_and_records_no_flow: [Need::Release(PREVIOUS)],
        scale::trace_is_fast_with_1000_peers,
        services::rules_of_every_proxy_mode_are_followed:
            [Need::Program("iptables-nft"), Need::Program("iptables-legacy"), Need::BridgeNetfilter],
        services::virtual_servers_of_ipvs_are_followed: lab::ipvs::NEEDS,
    ]
}

/// Traces to pods on the same node, on a node of the same switch and on a node behind the router,
/// to nodes, and to the outside. The ends can be given as addresses, network namespaces, pod names,
/// and `node`.
fn packets_are_traced_to_their_destination() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    let beside = member.add_pod("beside")?;
    let v4 = |placed: &Placed| placed.addresses[0].to_string();
    let v6 = |placed: &Placed| placed.addresses[1].to_string();
    let from_pod = ["route", "veth", "veth", "bridge", "forwarding", "route"];
    let to_pod = ["route", "forwarding", "bridge", "port", "pod"];
    let vxlan = [
        &from_pod[..],
        &["nexthop", "neighbour", "FDB", "vxlan", "veth"],
        &to_pod,
    ]
    .concat();
    let direct = [&from_pod[..], &["nexthop", "veth"], &to_pod].concat();
    let same_node = ["route", "veth", "veth", "bridge", "veth", "veth", "address"];
    for address in [v4, v6] {
        let from = address(&pods[0]);
        let trace = expect_hops(member, &from, &address(&pods[2]), &vxlan)?;
        ensure!(trace["mtu"] == 1450, "{trace:#}");
        let (eth, fdb) = (&trace["hops"][1], &trace["hops"][8]);
        ensure!(
            eth["counters"]["tx_packets"].is_u64() && fdb["counters"].is_null(),
            "{trace:#}"
        );
        ensure!(
            fdb["what"] == "dst 192.0.2.13" && fdb["ours"] == true,
            "{fdb:#}"
        );
        expect_hops(member, &from, &address(&pods[1]), &direct)?;
        expect_hops(member, &from, &address(&beside), &same_node)?;
    }
    expect_trace_by_name(member, &pods[0], &v6(&beside), &same_node)?;
    let node_to_pod = ["route", "bridge", "veth", "veth", "address"];
    expect_hops(member, "node", &v4(&beside), &node_to_pod)?;
    let pod_to_node = ["route", "veth", "veth", "bridge", "address"];
    expect_hops(member, &v4(&pods[0]), "192.0.1.11", &pod_to_node)?;
    let to_outside = [&from_pod[..], &["veth", "198.51.100.1"]].concat();
    expect_hops(member, &v4(&pods[0]), "198.51.100.1", &to_outside)?;
    let output = member.heddle("trace node 198.51.100.1").ok()?;
    ensure!(output.contains("\nleaves this host"), "{output}");
    wait::until(TIMEOUT, "a conclusion without doubts", || {
        let output = member
            .heddle(&format!("trace {} {}", v4(&pods[0]), v4(&pods[2])))
            .ok()?;
        let conclusion = "arrives; the path MTU is 1450 bytes";
        ensure!(output.trim_end().ends_with(conclusion), "{output}");
        Ok(())
    })?;
    let output = member.heddle("trace 10.32.2.99 10.32.1.2").output()?;
    ensure!(
        !output.status.success()
            && output
                .stderr
                .contains("10.32.2.99 is not a pod on this node"),
        "{output:?}"
    );
    Ok(())
}

/// Traces from a pod by its network namespace and by its Kubernetes name, and to the name. For the
/// name of a pod on another node, the error contains the command that finds it.
fn expect_trace_by_name(member: &Member, pod: &Placed, to: &str, hops: &[&str]) -> Result {
    let netns = pod.pod.netns().to_string_lossy().into_owned();
    expect_hops(member, &netns, to, hops)?;
    write_runtime_cache(member, pod)?;
    expect_hops(member, "shop/web-0", to, hops)?;
    let (_, trace) = trace(member, to, "shop/web-0")?;
    let is_pod = |address: &std::net::IpAddr| trace["dst"] == address.to_string();
    ensure!(pod.addresses.iter().any(is_pod), "{trace:#}");
    let output = member.heddle("trace node shop/web-1").output()?;
    for text in [
        "shop/web-1 is not a pod on this node",
        "look up the name with `heddle pods`",
    ] {
        ensure!(output.stderr.contains(text), "no {text:?} in {output:?}");
    }
    Ok(())
}

/// Writes the result cache of containerd, which contains the name `shop/web-0` of the pod. An older
/// entry with the same name refers to a network namespace that does not exist.
fn write_runtime_cache(member: &Member, placed: &Placed) -> Result {
    let entry = |netns: &std::path::Path| {
        serde_json::json!({
            "kind": "cniCacheV1", "containerId": "c0ffee", "config": "", "ifName": "eth0", "networkName": "heddle",
            "netns": netns,
            "cniArgs": [
                ["IgnoreUnknown", "1"], ["K8S_POD_NAMESPACE", "shop"], ["K8S_POD_NAME", "web-0"],
                ["K8S_POD_INFRA_CONTAINER_ID", ""],
            ],
        })
    };
    member.node.run(|| -> Result {
        let directory = "/var/lib/cni/results";
        std::fs::create_dir_all(directory)?;
        let old = entry("/run/netns/deleted".as_ref());
        std::fs::write(format!("{directory}/heddle-c0-eth0"), old.to_string())?;
        let current = entry(placed.pod.netns());
        Ok(std::fs::write(
            format!("{directory}/heddle-c0ffee-eth0"),
            current.to_string(),
        )?)
    })
}

/// Waits until a trace has hops with exactly these kinds of objects and arrives, and returns it.
fn expect_hops(member: &Member, from: &str, to: &str, kinds: &[&str]) -> Result<Value> {
    wait::until(TIMEOUT, "trace to the destination", || {
        let (success, mut trace) = trace(member, from, to)?;
        // This hop appears once the daemon has granted its lease.
        if let Some(hops) = trace["hops"].as_array_mut() {
            hops.retain(|hop| hop["object"] != "fast path");
        }
        ensure!(
            success && trace["arrives"] == true && object_kinds(&trace) == kinds,
            "{trace:#}"
        );
        Ok(trace)
    })
}

/// Runs `heddle trace --json`. Returns whether it succeeded, and the trace.
fn trace(member: &Member, from: &str, to: &str) -> Result<(bool, Value)> {
    let output = member
        .heddle(&format!("trace {from} {to} --json"))
        .output()?;
    let trace = serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok((output.status.success(), trace))
}

/// The first word of each hop's object, without names and numbers.
fn object_kinds(trace: &Value) -> Vec<&str> {
    let hops = trace["hops"].as_array().into_iter().flatten();
    let objects = hops.map(|hop| hop["object"].as_str().unwrap_or_default());
    objects
        .map(|object| object.split(' ').next().unwrap_or_default())
        .collect()
}

/// The only hop with a problem. Fails if there is none or more than one.
fn problem_hop(trace: &Value) -> Result<&Value> {
    let hops = trace["hops"].as_array().context("no hops")?;
    let mut with_problem = hops.iter().filter(|hop| !hop["problem"].is_null());
    match (with_problem.next(), with_problem.next()) {
        (Some(hop), None) => Ok(hop),
        _ => anyhow::bail!("expected one hop with a problem: {trace:#}"),
    }
}

/// Fails unless the last hop of a trace, and no other, has a problem, with this object and reason.
fn expect_loss(trace: &Value, object: &str, reason: &str) -> Result {
    let hop = problem_hop(trace)?;
    let last = trace["hops"].as_array().and_then(|hops| hops.last());
    let contains =
        |value: &Value, part: &str| value.as_str().is_some_and(|text| text.contains(part));
    ensure!(
        Some(hop) == last
            && contains(&hop["object"], object)
            && contains(&hop["problem"]["reason"], reason)
            && hop["problem"]["remedy"].is_string(),
        "expected {object:?} with {reason:?}: {trace:#}"
    );
    Ok(())
}

/// A fault on n1, whose daemon is suspended, and the hop at which a packet from a pod is lost.
struct Fault {
    inject: &'static str,
    /// The index of the destination among the pods of n1, n2 and n3 and the second pod of n1.
    to: usize,
    object: &'static str,
    reason: &'static str,
    revert: &'static str,
}

fn lost_packets_are_traced_to_the_cause() -> Result {
    let cluster = Cluster::fixed("")?;
    let mut pods = cluster.pods()?;
    let member = &cluster.members[0];
    pods.push(member.add_pod("beside")?);
    let from = pods[0].addresses[0].to_string();
    for fault in faults() {
        let to = pods[fault.to].addresses[0].to_string();
        member.pause(true)?;
        sh(member.node.space(), fault.inject).context(fault.inject)?;
        let (success, lost) = trace(member, &from, &to)?;
        ensure!(!success, "{}: {lost:#}", fault.inject);
        expect_loss(&lost, fault.object, fault.reason).context(fault.inject)?;
        sh(member.node.space(), fault.revert).context(fault.revert)?;
        member.pause(false)?;
        wait::until(REPAIR_TIMEOUT, "trace without a problem", || {
            let (success, trace) = trace(member, &from, &to)?;
            ensure!(success, "{trace:#}");
            Ok(())
        })
        .context(fault.inject)?;
    }
    Ok(())
}

fn faults() -> Vec<Fault> {
    let fault = |inject, to, object, reason, revert| Fault {
        inject,
        to,
        object,
        reason,
        revert,
    };
    vec![
        fault(
            "ip netns exec pod ip route flush via 10.32.1.1",
            2,
            "route to",
            "the container has no route",
            "ip netns exec pod ip route add default via 10.32.1.1",
        ),
        fault(
            "ip netns exec pod ip link set eth0 down",
            2,
            "route to",
            "the container",
            "ip netns exec pod ip link set eth0 up; ip netns exec pod ip route add default via 10.32.1.1",
        ),
        fault(
            "ip link set dev cbr0 down",
            2,
            "bridge cbr0",
            "cbr0 is down",
            "ip link set dev cbr0 up",
        ),
        fault(
            "ip address delete 10.32.1.1/24 dev cbr0",
            2,
            "bridge cbr0",
            "does not have the gateway address 10.32.1.1",
            "ip address add 10.32.1.1/24 dev cbr0",
        ),
        fault(
            "sysctl -qw net.ipv4.conf.cbr0.forwarding=0",
            2,
            "sysctl net/ipv4/conf/cbr0/forwarding",
            "does not forward",
            "sysctl -qw net.ipv4.conf.cbr0.forwarding=1",
        ),
        fault(
            "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'",
            2,
            "iptables chain FORWARD",
            "the policy of FORWARD drops or rejects forwarded packets",
            "nft delete table ip filter",
        ),
        fault(
            "ip route delete 10.32.3.0/24",
            2,
            "route to 10.32.3.2",
            "which is in the cluster CIDR, is missing",
            "",
        ),
        fault(
            "ip route delete 10.32.3.0/24; ip route delete unreachable 10.32.3.0/24",
            2,
            "route 0.0.0.0/0",
            "is missing, and the guard default_route drops the packet",
            "",
        ),
        fault(
            "ip route add blackhole 10.32.3.0/25",
            2,
            "route 10.32.3.0/25",
            "a blackhole route drops packets to 10.32.3.0/25",
            "ip route delete blackhole 10.32.3.0/25",
        ),
        fault(
            "ip netns exec pod ip route add prohibit 10.32.0.0/16",
            2,
            "route 10.32.0.0/16",
            "a prohibit route drops",
            "ip netns exec pod ip route delete prohibit 10.32.0.0/16",
        ),
        fault(
            "ip route add unreachable 192.0.2.13",
            2,
            "route 192.0.2.13/32",
            "an unreachable route drops",
            "ip route delete unreachable 192.0.2.13",
        ),
        fault(
            "ip -6 neighbour flush nud permanent dev vxlan.heddle",
            2,
            "neighbour",
            "has no neighbour entry",
            "",
        ),
        fault(
            "bridge fdb show dev vxlan.heddle | while read mac rest; do bridge fdb del $mac dev vxlan.heddle; done",
            2,
            "FDB",
            "has no FDB entry",
            "",
        ),
        fault(
            "ip link set dev eth0 down",
            2,
            "route to",
            "has no route to 192.0.2.13",
            "ip link set dev eth0 up; ip route add default via 192.0.1.1",
        ),
        fault(
            "for port in /sys/class/net/cbr0/brif/*; do bridge link set dev ${port##*/} isolated on; done",
            3,
            "veth",
            "are isolated ports",
            "for port in /sys/class/net/cbr0/brif/*; do bridge link set dev ${port##*/} isolated off; done",
        ),
        fault(
            "sysctl -qw net.ipv4.conf.cbr0.proxy_arp=1",
            3,
            "sysctl net/ipv4/conf/cbr0/proxy_arp",
            "answers ARP requests",
            "sysctl -qw net.ipv4.conf.cbr0.proxy_arp=0",
        ),
    ]
}
