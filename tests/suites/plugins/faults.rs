//! One system call of a plugin fails, each in turn: ADD fails without traces or succeeds
//! completely, and a retry succeeds.
mod chain;
mod stale_generation;

use anyhow::{Context, ensure};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::whole_chain::NEEDS;
use lab::{Case, Fault, Need, Node, Plugins, Result, Snapshot, Trace, cases, conf, wait};
use serde_json::{Value, json};

/// System calls that fail, and their errors.
const FAULTS: [(&str, &str); 9] = [
    ("sendto", "ENOBUFS"),
    ("socket", "EMFILE"),
    ("open", "EIO"),
    ("write", "ENOSPC"),
    ("linkat", "ENOSPC"),
    ("link", "ENOSPC"),
    ("symlink", "ENOSPC"),
    ("mkdir", "EACCES"),
    ("setns", "EPERM"),
];

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::HeddleCni,
        Need::Program("strace"),
        Need::Program("ip"),
        Need::Program("nft"),
    ];
    cases![
        needs;
        bridge_add_is_undone_when_a_system_call_fails,
        host_local_add_is_undone_when_a_system_call_fails,
        add_starts_no_process_and_del_starts_one,
        external_ipam_is_released_when_add_fails,
        chain::add_is_undone_when_an_operation_fails: NEEDS,
        chain::del_is_completed_by_a_retry: NEEDS,
        chain::gc_is_completed_by_a_retry: NEEDS,
        stale_generation::del_succeeds_when_the_ruleset_keeps_changing: NEEDS,
    ]
}

fn bridge_add_is_undone_when_a_system_call_fails() -> Result {
    fail_each_call(&conf::bridge(json!({
        "isDefaultGateway": true, "ipMasq": true, "macspoofchk": true, "hairpinMode": true, "ipam": conf::dual_stack(),
    })))
}

fn host_local_add_is_undone_when_a_system_call_fails() -> Result {
    fail_each_call(
        &json!({"cniVersion": "1.0.0", "name": "leases", "type": "host-local", "ipam": conf::dual_stack()}),
    )
}

/// On a node without the bridge and the nftables tables, which the first ADD creates, and on one
/// that has them.
fn fail_each_call(conf: &Value) -> Result {
    for first_pod in [true, false] {
        for fault in system_calls(conf, first_pod)?.faults(&FAULTS) {
            let what = format!("{fault}, first pod of the node: {first_pod}");
            fail_one_call(conf, first_pod, fault).map_err(|error| error.context(what))?;
        }
    }
    Ok(())
}

fn node(conf: &Value, first_pod: bool) -> Result<(Node, Plugins)> {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    if !first_pod {
        let result = plugins.add(conf, &node.pod("first")?)?.result()?;
        // host-local alone creates no interface, so there is no gateway address to wait for.
        let interfaces = result["interfaces"].as_array();
        let gateways = interfaces
            .and(result["ips"].as_array())
            .into_iter()
            .flatten();
        for gateway in gateways.filter_map(|ip| ip["gateway"].as_str()) {
            // The kernel adds the local route of an IPv6 address asynchronously.
            wait::until(wait::TIMEOUT, "local route of the gateway address", || {
                let routes = sh(
                    node.space(),
                    "ip route show table local; ip -6 route show table local",
                )?;
                ensure!(routes.contains(&format!("local {gateway} ")), "{routes}");
                Ok(())
            })?;
        }
    }
    Ok((node, plugins))
}

fn system_calls(conf: &Value, first_pod: bool) -> Result<Trace> {
    let (node, plugins) = node(conf, first_pod)?;
    let pod = node.pod("traced")?;
    let reply = plugins.call("ADD", conf).pod(&pod).traced().send()?;
    reply.done()?;
    Ok(reply.trace)
}

fn fail_one_call(conf: &Value, first_pod: bool, fault: Fault) -> Result {
    let (node, plugins) = node(conf, first_pod)?;
    let pod = node.pod("x")?;
    let before = snapshot(&node)?;
    let reply = plugins.call("ADD", conf).pod(&pod).fault(fault).send()?;
    if reply.is_success() {
        // The failure had no effect, or the plugin repeated the call.
        let result = reply.result()?;
        plugins.check(conf, &pod, &result)?.done()?;
        plugins.del(conf, &pod)?.done()?;
    } else {
        // When writing to stdout fails, the error is on stderr. ADD was complete by then, so the
        // bridge, which all pods share, stays.
        if reply.output.stdout.is_empty() && reply.output.stderr.contains("stdout") {
            snapshot(&node)?
                .without(&["cbr0"])
                .same_as(&before.without(&["cbr0"]))?;
        } else {
            let (code, message) = reply.failure()?;
            anyhow::ensure!(!message.contains("panick"), "{code}: {message}");
            snapshot(&node)?.same_as(&before)?;
        }
        let eth0 = lab::inspect::ip(pod.space(), "link show dev eth0");
        ensure_fails_with(eth0, "does not exist").context("eth0 is left in the pod")?;
    }
    let result = plugins.add(conf, &pod)?.result()?;
    plugins.check(conf, &pod, &result)?.done()?;
    plugins.del(conf, &pod)?.done()
}

/// The node's state without what a failed ADD may leave: empty lease directories, the lock, the
/// last reserved address, and the forwarding sysctls.
fn snapshot(node: &Node) -> Result<Snapshot> {
    let snapshot = Snapshot::of(node.space())?;
    let ignored = [
        "last_reserved_ip",
        "/lock ",
        "networks/ ",
        "networks/lab/ ",
        "networks/leases/ ",
        ".heddle/ ",
        ".heddle/lab/ ",
        ".heddle/leases/ ",
        "strace",
    ];
    Ok(snapshot
        .without(&ignored)
        .without(&["forwarding", "ip_forward"]))
}

fn add_starts_no_process_and_del_starts_one() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(
        json!({"isDefaultGateway": true, "ipMasq": true, "macspoofchk": true, "ipam": conf::dual_stack()}),
    );
    let pod = node.pod("x")?;
    for (verb, processes) in [("ADD", 0), ("DEL", 1)] {
        let reply = plugins.call(verb, &conf).pod(&pod).traced().send()?;
        reply.done()?;
        assert_eq!(
            (reply.trace.programs(), reply.trace.forks()),
            (processes, processes),
            "{verb}: {:#?}",
            reply.trace.lines()
        );
    }
    Ok(())
}

/// DEL of the IPAM plugin is called when a later step of ADD fails.
fn external_ipam_is_released_when_add_fails() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?.with_path("/run/external:/opt/cni/bin");
    let script = "#!/bin/sh\necho $CNI_COMMAND >> /run/external/log\n[ $CNI_COMMAND = ADD ] && echo '{\"cniVersion\":\"1.0.0\",\"ips\":[{\"address\":\"10.5.0.9/24\",\"gateway\":\"10.6.0.1\"}],\"routes\":[{\"dst\":\"0.0.0.0/0\"}]}'\nexit 0\n";
    node.run(|| -> Result {
        std::fs::create_dir("/run/external")?;
        std::fs::write("/run/external/foreign-ipam", script)?;
        Ok(())
    })?;
    lab::inspect::sh(node.space(), "chmod 755 /run/external/foreign-ipam")?;
    // The gateway is not in the subnet, so the kernel rejects the route.
    let conf = conf::bridge(json!({"ipam": {"type": "foreign-ipam"}}));
    let (_, message) = plugins
        .call("ADD", &conf)
        .pod(&node.pod("x")?)
        .send()?
        .failure()?;
    assert!(message.contains("10.6.0.1"), "{message}");
    let log = node.run(|| std::fs::read_to_string("/run/external/log"))?;
    assert_eq!(log, "ADD\nDEL\n");
    let left = Snapshot::of(node.space())?;
    assert!(
        !left
            .lines()
            .any(|line| line.contains("veth") || line.contains("cbr0")),
        "{left}"
    );
    Ok(())
}
