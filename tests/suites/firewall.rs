//! `firewall`: which packets reach a pod through the host when the policy of iptables' FORWARD
//! chain is DROP.
mod administrator;
mod dbus;
mod firewalld;
mod reference;
mod robustness;

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::chain::{Attached, Chain};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ruleset, sh};
use lab::probe::{TcpEcho, exchange};
use lab::{Case, Need, Result, Space, cases, conf, with_prev};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    let iptables = [Need::Program("iptables"), Need::Program("ip6tables")];
    let dbus = [Need::Program("dbus-daemon"), Need::Program("setpriv")];
    let legacy = [&iptables[..], &[Need::Program("iptables-legacy")]].concat();
    let reference = [&legacy[..], &[Need::Reference("firewall")]].concat();
    cases![
        needs;
        pods_are_forwarded_when_the_forward_policy_is_drop: iptables,
        host_ports_are_forwarded_when_the_forward_policy_is_drop: iptables,
        late_del_keeps_the_rules_of_a_reused_address: iptables,
        ingress_policies_block_other_bridges,
        ingress_policies_block_pods_of_other_nodes,
        ingress_policy_applies_to_ptp,
        addresses_of_other_interfaces_are_forwarded: iptables,
        rules_of_the_administrator_take_precedence: iptables,
        administrator::rule_in_cni_admin_applies_to_running_pods: legacy.clone(),
        administrator::last_del_removes_only_the_chains_that_add_created: legacy.clone(),
        administrator::repair_connects_pods_to_cni_admin: iptables,
        reference::check_accepts_reference_pods_until_a_rule_is_lost: reference.clone(),
        reference::check_accepts_a_reference_policy_without_a_host_link: reference.clone(),
        reference::leftover_reference_rules_do_not_hide_lost_rules: reference.clone(),
        reference::del_keeps_the_administrators_rules_in_its_chain: reference,
        robustness::add_waits_for_the_xtables_lock: legacy.clone(),
        robustness::broken_or_later_legacy_table_is_no_obstacle: legacy.clone(),
        robustness::open_ingress_policy_leaves_no_rules,
        robustness::interfaces_without_a_sandbox_are_accepted: iptables,
        robustness::pods_stay_connected_when_the_forward_policy_becomes_drop: legacy,
        robustness::invalid_configurations_are_rejected,
        robustness::check_detects_each_missing_part: iptables,
        robustness::gc_removes_only_stale_attachments: iptables,
        firewalld::pod_addresses_are_added_to_the_firewalld_zone: dbus,
        firewalld::late_del_keeps_a_reused_address_in_its_zone: dbus,
        firewalld::del_removes_zone_sources_in_every_netns_state: dbus,
        firewalld::check_detects_a_missing_zone_source_and_the_reference_does_not: [&dbus[..], &[Need::Reference("firewall")]].concat(),
        firewalld::check_accepts_a_pod_of_the_reference_plugin: [&dbus[..], &iptables, &[Need::Reference("firewall")]].concat(),
        firewalld::failed_add_keeps_a_source_of_another_zone: dbus,
        firewalld::bus_that_hangs_up_counts_as_no_firewalld,
        firewalld::add_fails_when_the_firewalld_backend_is_unavailable: dbus,
        robustness::concurrent_calls_succeed: iptables,
        robustness::del_succeeds_in_every_netns_state: iptables,
        robustness::add_is_undone_when_a_system_call_fails: [&iptables[..], &[Need::Program("strace")]].concat(),
    ]
}

fn firewall(changes: Value) -> Value {
    conf::plugin("firewall", changes)
}

/// A node whose FORWARD chain is set up as Docker does it.
fn chain_with_forward_drop() -> Result<Chain> {
    let chain = Chain::new()?;
    sh(
        chain.node.space(),
        "iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER\n\
         iptables -A DOCKER-USER -j RETURN; ip6tables -P FORWARD DROP",
    )?;
    Ok(chain)
}

/// The pod's result as `macvlan` would report it, whose packets bypass the host.
fn without_host_links(pod: &Attached) -> Value {
    json!({
        "cniVersion": "1.1.0",
        "interfaces": [pod.result["interfaces"][2]],
        "ips": [{"address": pod.result["ips"][0]["address"], "interface": 0}],
    })
}

fn reaches(from: &Space, to: &Attached, index: usize) -> Result<bool> {
    let server = TcpEcho::start(to.pod.space(), SocketAddr::new(to.address(index)?, 0))?;
    Ok(exchange(from, server.address(), b"hello").is_ok())
}

fn connects_out(from: &Attached, chain: &Chain, index: usize) -> Result<bool> {
    let to = ["192.0.2.2:0", "[2001:db8::2]:0"][index].parse()?;
    let server = TcpEcho::start(chain.world.space(), to)?;
    Ok(exchange(from.pod.space(), server.address(), b"hello").is_ok())
}

fn pods_are_forwarded_when_the_forward_policy_is_drop() -> Result {
    let chain = chain_with_forward_drop()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let conf = firewall(json!({}));
    let before = chain.snapshot()?;
    ensure!(
        !connects_out(&pod, &chain, 0)?,
        "packets are forwarded without the plugin"
    );
    assert_eq!(
        chain.add(&conf, &pod)?,
        pod.result,
        "ADD changed the result"
    );
    chain.add(&conf, &other)?;
    for index in [0, 1] {
        ensure!(
            connects_out(&pod, &chain, index)?,
            "pod to outside, family {index}"
        );
        ensure!(
            reaches(other.pod.space(), &pod, index)?,
            "pod to pod, family {index}"
        );
        ensure!(
            !reaches(chain.world.space(), &pod, index)?,
            "a connection from outside was accepted, family {index}"
        );
    }
    // iptables can read the rules, and a repeated ADD does not duplicate them.
    let listed = || sh(chain.node.space(), "iptables -S; ip6tables -S");
    let rules = listed()?;
    for rule in [
        "-A FORWARD -m comment --comment heddle -j HEDDLE-FORWARD",
        "-m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment \"heddle/lab/pod/eth0\" -j ACCEPT",
    ] {
        ensure!(rules.contains(rule), "{rule:?} is not in {rules}");
    }
    chain.add(&conf, &other)?;
    assert_eq!(listed()?, rules);
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    ensure!(connects_out(&other, &chain, 0)? && !connects_out(&pod, &chain, 0)?);
    chain.del(&conf, &other)?;
    chain.snapshot()?.same_as(&before)
}

fn host_ports_are_forwarded_when_the_forward_policy_is_drop() -> Result {
    let chain = chain_with_forward_drop()?;
    let pod = chain.attach("pod")?;
    let server = TcpEcho::start(pod.pod.space(), SocketAddr::new(pod.address(0)?, 80))?;
    let ports = json!({
        "cniVersion": "1.1.0", "name": "lab", "type": "portmap",
        "runtimeConfig": {"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]},
    });
    chain.add(&ports, &pod)?;
    chain.add(&firewall(json!({"ingressPolicy": "isolated"})), &pod)?;
    exchange(chain.world.space(), "192.0.2.1:8080".parse()?, b"hello")?;
    ensure_fails(
        exchange(chain.world.space(), server.address(), b"hello"),
        Failure::TimedOut,
    )?;
    Ok(())
}

/// DEL of a removed pod arrives after a new pod has received its address.
fn late_del_keeps_the_rules_of_a_reused_address() -> Result {
    let chain = chain_with_forward_drop()?;
    let pod = chain.attach("new")?;
    let conf = firewall(json!({"ingressPolicy": "isolated"}));
    let stale = |verb: &str| {
        let call = chain
            .plugins
            .call(verb, &with_prev(&conf, &pod.result))
            .pod(&pod.pod);
        call.id("old").send()?.done()
    };
    stale("ADD")?;
    chain.add(&conf, &pod)?;
    stale("DEL")?;
    chain.check(&conf, &pod)?;
    ensure!(connects_out(&pod, &chain, 0)?);
    Ok(())
}

fn ingress_policies_block_other_bridges() -> Result {
    let chain = Chain::new()?;
    let (one, same_bridge) = (chain.attach("one")?, chain.attach("same_bridge")?);
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.99.0.0/24"}], [{"subnet": "fd99::/64"}]]});
    let second = conf::bridge(
        json!({"name": "two", "bridge": "cbr1", "isDefaultGateway": true, "ipam": ipam}),
    );
    let other_bridge = chain.attach_to(&second, "other_bridge")?;
    let unprotected = chain.attach_to(&second, "unprotected")?;
    sh(
        chain.world.space(),
        "ip route add 10.99.0.0/24 via 192.0.2.1; ip route add fd99::/64 via 2001:db8::1",
    )?;
    let before = chain.snapshot()?;
    let with_policy =
        |policy: &str, network: &str| firewall(json!({"ingressPolicy": policy, "name": network}));
    for (policy, same_bridge_allowed) in [("same-bridge", true), ("isolated", false)] {
        for pod in [&one, &same_bridge] {
            chain.add(&with_policy(policy, "lab"), pod)?;
        }
        chain.add(&with_policy(policy, "two"), &other_bridge)?;
        for index in [0, 1] {
            let name = format!("{policy}, family {index}");
            ensure!(
                !reaches(other_bridge.pod.space(), &one, index)?,
                "{name}: from another bridge"
            );
            ensure!(
                !reaches(one.pod.space(), &other_bridge, index)?,
                "{name}: to another bridge"
            );
            assert_eq!(
                reaches(same_bridge.pod.space(), &one, index)?,
                same_bridge_allowed,
                "{name}: from the same bridge"
            );
            ensure!(
                reaches(chain.world.space(), &one, index)?,
                "{name}: from outside"
            );
            ensure!(
                reaches(chain.node.space(), &one, index)?,
                "{name}: from the host"
            );
            ensure!(connects_out(&one, &chain, index)?, "{name}: to the outside");
            ensure!(
                reaches(one.pod.space(), &unprotected, index)?,
                "{name}: to a pod without a policy"
            );
        }
        chain.check(&with_policy(policy, "lab"), &one)?;
        chain.del(&with_policy(policy, "two"), &other_bridge)?;
        ensure!(
            reaches(other_bridge.pod.space(), &one, 0)?,
            "a bridge without protected pods counts as outside"
        );
        for pod in [&one, &same_bridge] {
            chain.del(&firewall(json!({})), pod)?;
        }
        chain.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

/// Pods of other nodes have addresses of the cluster, and arrive through the uplink or VXLAN.
fn ingress_policies_block_pods_of_other_nodes() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (policy, cidrs, is_reached) in [
        ("isolated", json!([]), true),
        ("isolated", json!(["192.0.2.0/24", "2001:db8::/64"]), false),
        (
            "same-bridge",
            json!(["192.0.2.0/24", "2001:db8::/64"]),
            false,
        ),
    ] {
        let conf = firewall(json!({"ingressPolicy": policy, "clusterCIDRs": cidrs}));
        chain.add(&conf, &pod)?;
        for index in [0, 1] {
            assert_eq!(
                reaches(chain.world.space(), &pod, index)?,
                is_reached,
                "{policy}, {cidrs}, family {index}"
            );
            ensure!(connects_out(&pod, &chain, index)?, "{policy}: replies");
        }
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
    }
    let left = ruleset(chain.node.space())?;
    ensure!(!left.contains("firewall"), "{left}");
    Ok(())
}

/// Each pod's host link counts as a bridge of its own.
fn ingress_policy_applies_to_ptp() -> Result {
    let chain = Chain::new()?;
    let ipam =
        json!({"type": "host-local", "subnet": "10.99.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let ptp = conf::plugin("ptp", json!({"name": "routed", "ipam": ipam}));
    let (one, other) = (chain.attach_to(&ptp, "one")?, chain.attach_to(&ptp, "two")?);
    chain.world.space().route("10.99.0.0/24", "192.0.2.1")?;
    ensure!(reaches(other.pod.space(), &one, 0)?);
    let conf = firewall(json!({"name": "routed", "ingressPolicy": "same-bridge"}));
    for pod in [&one, &other] {
        chain.add(&conf, pod)?;
        chain.check(&conf, pod)?;
    }
    ensure!(!reaches(other.pod.space(), &one, 0)?, "from another pod");
    ensure!(reaches(chain.world.space(), &one, 0)?, "from outside");
    for pod in [&one, &other] {
        chain.del(&conf, pod)?;
    }
    let left = ruleset(chain.node.space())?;
    ensure!(!left.contains("firewall"), "{left}");
    Ok(())
}

/// tc-redirect-tap reports the pod's addresses on a virtual machine's interface.
fn addresses_of_other_interfaces_are_forwarded() -> Result {
    let chain = chain_with_forward_drop()?;
    let mut pod = chain.attach("pod")?;
    pod.result["interfaces"][2]["name"] = "tap0".into();
    let before = chain.snapshot()?;
    let conf = firewall(json!({}));
    chain.add(&conf, &pod)?;
    ensure!(connects_out(&pod, &chain, 0)?);
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    chain.snapshot()?.same_as(&before)
}

fn rules_of_the_administrator_take_precedence() -> Result {
    let chain = chain_with_forward_drop()?;
    let pod = chain.attach("pod")?;
    sh(
        chain.node.space(),
        "iptables -N OPERATOR; iptables -A OPERATOR -d 192.0.2.0/24 -j REJECT",
    )?;
    let conf = firewall(json!({"iptablesAdminChainName": "OPERATOR"}));
    chain.add(&conf, &pod)?;
    ensure!(!connects_out(&pod, &chain, 0)?, "OPERATOR is ignored");
    sh(chain.node.space(), "iptables -F OPERATOR")?;
    ensure!(connects_out(&pod, &chain, 0)?, "an empty chain");
    chain.check(&conf, &pod)?;

    // A published port is reachable unless a rule in FORWARD drops the sender.
    let _server = TcpEcho::start(pod.pod.space(), SocketAddr::new(pod.address(0)?, 80))?;
    let ports = json!({
        "cniVersion": "1.1.0", "name": "lab", "type": "portmap",
        "runtimeConfig": {"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]},
    });
    chain.add(&ports, &pod)?;
    let host_port = "192.0.2.1:8080".parse()?;
    exchange(chain.world.space(), host_port, b"hello")?;
    sh(
        chain.node.space(),
        "iptables -A FORWARD -s 192.0.2.2 -d 10.88.0.0/24 -j DROP",
    )?;
    // ADD moves its rules for host ports behind those of the administrator.
    chain.add(&conf, &pod)?;
    ensure_fails(
        exchange(chain.world.space(), host_port, b"hello"),
        Failure::TimedOut,
    )?;
    chain.del(&conf, &pod)
}
