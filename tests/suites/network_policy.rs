//! NetworkPolicies between pods of one node and of different nodes, with a fake API server.
//! `tests/kubernetes` runs Kubernetes' own suite.
#![allow(clippy::unwrap_used)]

mod answers;
pub mod attempt;
pub mod cluster_policies;
mod crowd;
mod ipvs;
mod kube_proxy;
mod lifecycle;
mod link_scope;
mod many_selectors;
mod new_pods;
mod node_peers;
mod notifications;
mod pod_scope;
mod revocation;
mod services;
mod static_pods;
pub mod testbed;
mod truth_tables;

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Member, NEEDS, REPAIR_TIMEOUT};
use lab::probe::ping;
use lab::wait::TIMEOUT;
use lab::{Case, Need, Result, repeat_during, wait};
use serde_json::json;

use self::attempt::Outcome;
use self::cluster_policies::cluster_policies_decide_before_and_after_network_policies;
use self::ipvs::policies_apply_to_the_backends_of_ipvs;
use self::lifecycle::{
    stored_policies_are_current_after_sigterm, unapplied_policies_keep_only_new_pods_away,
};
use self::link_scope::link_local_and_broadcast_packets_bypass_no_policy;
use self::many_selectors::selectors_that_share_a_set_have_their_own_results;
use self::new_pods::{
    policies_apply_to_the_first_connection_of_a_pod,
    released_addresses_are_unknown_until_the_next_admission, reused_addresses_have_no_old_policies,
};
use self::node_peers::node_peers_follow_labels_and_survive_a_restart;
use self::notifications::{
    new_sandboxes_take_over_the_permissions_of_their_pods,
    peers_allow_new_pods_before_the_api_server_reports_them,
};
use self::pod_scope::{
    first_cluster_policy_denies_before_all_pods_are_listed,
    first_selector_policy_is_closed_until_all_pods_are_listed,
    only_own_pods_are_requested_without_selector_peers,
};
use self::revocation::{
    revoked_connections_end, revoked_connections_end_on_the_fast_path,
    revoked_udp_servers_are_cut_off, revoked_udp_servers_are_cut_off_on_the_fast_path,
};
use self::services::{
    node_local_dns_is_allowed_by_its_address,
    only_cluster_policies_apply_to_hairpins_with_br_netfilter,
    only_cluster_policies_apply_to_hairpins_without_br_netfilter,
    refused_services_are_reset_with_br_netfilter, refused_services_are_reset_without_br_netfilter,
    trace_admits_that_node_ports_hide_the_client, trace_resolves_services_to_their_endpoints,
};
use self::static_pods::{
    static_pods_do_not_depend_on_their_mirror_pods, static_pods_start_with_the_stored_policies,
};
use self::testbed::{Testbed, policy};
use self::truth_tables::truth_tables_hold_for_packets;

const SERVICE_NEEDS: [Need; 2] = [Need::BridgeNetfilter, Need::Program("iptables-nft-restore")];

pub fn cases() -> Vec<Case> {
    lab::cases![
        NEEDS;
        only_allowed_connections_are_accepted,
        policies_for_egress_apply_to_all_destinations,
        ip_blocks_match_other_nodes_by_their_node_addresses,
        new_pods_are_isolated_from_the_start,
        revoked_connections_end,
        revoked_connections_end_on_the_fast_path,
        revoked_udp_servers_are_cut_off,
        revoked_udp_servers_are_cut_off_on_the_fast_path,
        rules_survive_a_restart_and_a_flush,
        existing_pods_stay_connected_when_policies_are_enabled: [Need::BridgeNetfilter],
        commands_explain_the_policies,
        answers::trace_names_each_cause_of_a_refusal,
        answers::refused_client_of_another_node_has_its_name,
        rebooted_nodes_use_the_stored_policies,
        services_work_with_and_without_br_netfilter: [Need::BridgeNetfilter],
        policies_apply_to_the_backends_of_ipvs: lab::ipvs::NEEDS,
        addresses_belong_to_the_pod_that_got_them_last,
        peers_allow_new_pods_before_the_api_server_reports_them,
        new_sandboxes_take_over_the_permissions_of_their_pods,
        static_pods_do_not_depend_on_their_mirror_pods,
        static_pods_start_with_the_stored_policies,
        link_local_and_broadcast_packets_bypass_no_policy: [Need::BridgeNetfilter],
        refused_services_are_reset_with_br_netfilter: SERVICE_NEEDS,
        refused_services_are_reset_without_br_netfilter: SERVICE_NEEDS,
        only_cluster_policies_apply_to_hairpins_with_br_netfilter: SERVICE_NEEDS,
        only_cluster_policies_apply_to_hairpins_without_br_netfilter: SERVICE_NEEDS,
        trace_resolves_services_to_their_endpoints: SERVICE_NEEDS,
        trace_admits_that_node_ports_hide_the_client: SERVICE_NEEDS,
        node_local_dns_is_allowed_by_its_address: SERVICE_NEEDS,
        truth_tables_hold_for_packets: [Need::Program("conntrack")],
        cluster_policies_decide_before_and_after_network_policies,
        node_peers_follow_labels_and_survive_a_restart,
        selectors_that_share_a_set_have_their_own_results,
        policies_apply_to_the_first_connection_of_a_pod,
        crowd::waiting_pods_start_after_a_restart_of_the_daemon,
        crowd::full_node_starts_behind_a_slow_api_server,
        crowd::failed_add_names_its_cause,
        reused_addresses_have_no_old_policies,
        released_addresses_are_unknown_until_the_next_admission,
        only_own_pods_are_requested_without_selector_peers,
        first_selector_policy_is_closed_until_all_pods_are_listed,
        first_cluster_policy_denies_before_all_pods_are_listed,
        unapplied_policies_keep_only_new_pods_away,
        stored_policies_are_current_after_sigterm,
    ]
}

/// In both address families, from the same node and from another one.
fn only_allowed_connections_are_accepted() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let _services = testbed.serve(&server, &[80, 81])?;
    let clients = [
        (testbed.add(0, "near", "app=client")?, true),
        (testbed.add(1, "far", "app=client")?, true),
        (testbed.add(0, "near-stranger", "app=other")?, false),
        (testbed.add(1, "far-stranger", "app=other")?, false),
    ];
    for (client, _) in &clients {
        testbed.expect(client, &server, 81, Outcome::Connected)?;
    }
    let rule = json!([{
        "from": [{"podSelector": {"matchLabels": {"app": "client"}}}],
        "ports": [{"port": 80}],
    }]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": rule});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    for (client, is_allowed) in &clients {
        let outcome = if *is_allowed {
            Outcome::Connected
        } else {
            Outcome::Refused
        };
        testbed.expect(client, &server, 81, Outcome::Refused)?;
        testbed.expect(client, &server, 80, outcome)?;
    }
    // Replies and the pod's own node are not affected.
    let client = &clients[0].0;
    let _replies = testbed.serve(client, &[80])?;
    testbed.expect(&server, client, 80, Outcome::Connected)?;
    for address in &server.addresses {
        ping(testbed.members[0].node.space(), *address)?;
    }
    testbed.objects.delete("networkpolicies", "default/p");
    for (client, _) in &clients {
        testbed.expect(client, &server, 81, Outcome::Connected)?;
    }
    Ok(())
}

fn policies_for_egress_apply_to_all_destinations() -> Result {
    let testbed = Testbed::new()?;
    let client = testbed.add(0, "client", "app=client")?;
    let servers = [
        testbed.add(0, "near", "app=server")?,
        testbed.add(1, "far", "app=server")?,
    ];
    let services: Vec<_> = servers
        .iter()
        .map(|server| testbed.serve(server, &[80]))
        .collect::<Result<_>>()?;
    let node = testbed.node_addresses(0);
    let _on_node = testbed.serve_in(testbed.members[0].node.space(), &node, 80)?;
    let blocks = [
        json!({"cidr": "10.32.2.0/24"}),
        json!({"cidr": "fd32:0:0:2::/64"}),
    ];
    let to: Vec<_> = blocks
        .iter()
        .map(|block| json!({"ipBlock": block}))
        .collect();
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "client"}},
        "policyTypes": ["Egress"], "egress": [{"to": to}],
    });
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&client, &servers[0], 80, Outcome::Refused)?;
    testbed.expect(&client, &servers[1], 80, Outcome::Connected)?;
    for address in node {
        let outcome = testbed::connect(client.pod.space(), (address, 80).into())?;
        ensure!(outcome == Outcome::Refused, "{address}: {outcome:?}");
    }
    drop(services);
    Ok(())
}

/// Packets of a node to a pod of another one have an address of the pod network as their source.
fn ip_blocks_match_other_nodes_by_their_node_addresses() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let client = testbed.add(1, "client", "app=client")?;
    let pods = json!([{"cidr": "10.32.0.0/16"}, {"cidr": "fd32::/32"}]);
    let node = json!([{"cidr": "192.0.2.12/32"}, {"cidr": "fd00:2::12/128"}]);
    let others = json!([
        {"cidr": "0.0.0.0/0", "except": ["192.0.2.12/32"]},
        {"cidr": "::/0", "except": ["fd00:2::12/128"]},
    ]);
    let outcome = |is_allowed| {
        if is_allowed {
            Outcome::Connected
        } else {
            Outcome::Refused
        }
    };
    for (blocks, allows_node, allows_pod) in [
        (pods, false, true),
        (node, true, false),
        (others, false, true),
    ] {
        let blocks = blocks.as_array().into_iter().flatten();
        let from: Vec<_> = blocks.map(|block| json!({"ipBlock": block})).collect();
        let spec =
            json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": [{"from": from}]});
        testbed.objects.set("networkpolicies", policy("p", &spec));
        testbed.wait_until_applied()?;
        for address in &server.addresses {
            let to = (*address, 80).into();
            let from_node = testbed::connect(testbed.members[1].node.space(), to)?;
            ensure!(
                from_node == outcome(allows_node),
                "{spec}: {to}: {from_node:?}"
            );
            let from_pod = testbed::connect(client.pod.space(), to)?;
            ensure!(
                from_pod == outcome(allows_pod),
                "{spec}: {to}: {from_pod:?}"
            );
        }
    }
    Ok(())
}

/// The plugin returns when the policies are applied.
fn new_pods_are_isolated_from_the_start() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(1, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let spec = json!({"podSelector": {"matchLabels": {"app": "job"}}, "policyTypes": ["Egress"]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    for number in 0..20 {
        let job = testbed.add(0, &format!("job-{number}"), "app=job")?;
        for address in &server.addresses {
            let outcome = testbed::connect(job.pod.space(), (*address, 80).into())?;
            ensure!(outcome == Outcome::Refused, "job {number}: {outcome:?}");
        }
    }
    Ok(())
}

fn rules_survive_a_restart_and_a_flush() -> Result {
    let mut testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(1, "client", "app=client")?;
    let _service = testbed.serve(&server, &[80])?;
    let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&client, &server, 80, Outcome::Refused)?;
    testbed.members[0].stop(true)?;
    let refused = || -> Result {
        let outcome = testbed::connect(client.pod.space(), (server.addresses[0], 80).into())?;
        ensure!(outcome == Outcome::Refused, "{outcome:?}");
        Ok(())
    };
    let probe = || {
        sleep(Duration::from_millis(1));
        refused()
    };
    repeat_during(probe, || {
        testbed.members[0].start()?;
        testbed.members[0].wait_ready(1)?;
        testbed.wait_until_applied()
    })?;
    refused()?;
    let space = testbed.members[0].node.space();
    sh(space, "nft flush ruleset")?;
    wait::until(REPAIR_TIMEOUT, "repaired rules", refused)?;
    let list = || {
        sh(
            space,
            "nft --stateless --terse list table inet heddle_policy",
        )
    };
    let before = list()?;
    sh(space, "nft flush chain inet heddle_policy pods")?;
    wait::until(REPAIR_TIMEOUT, "a repaired chain", || {
        let now = list()?;
        ensure!(now == before, "{now}");
        Ok(())
    })
}

/// An upgrade enables policies while there are pods that reach each other through the bridge.
fn existing_pods_stay_connected_when_policies_are_enabled() -> Result {
    let mut testbed = Testbed::new()?;
    let member = &mut testbed.members[0];
    let restart = |member: &mut Member, old: &str, new: &str| -> Result {
        member.stop(false)?;
        let script = format!("sed -i 's/{old}/{new}/' /etc/heddle/heddle.toml");
        sh(member.node.space(), &script)?;
        member.start()?;
        member.wait_ready(1).map(drop)
    };
    let (on, off) = ("network_policy = true", "network_policy = false");
    // With the value 1, the bridge may forward frames between pods.
    let sysctl = "sysctl -qw net.bridge.bridge-nf-call-iptables=0";
    sh(member.node.space(), sysctl)?;
    restart(member, on, off)?;
    let (first, second) = (member.add_pod("first")?, member.add_pod("second")?);
    restart(member, off, on)?;
    for address in &second.addresses {
        ping(first.pod.space(), *address)?;
    }
    let has_warning = |status: &serde_json::Value| {
        status["network_policy"]["unprotected_pods"] == 2
            && status["warnings"]
                .to_string()
                .contains("bypass the policies")
    };
    testbed.members[0].wait_for("a warning", has_warning)?;
    Ok(())
}

fn commands_explain_the_policies() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(0, "client", "app=client")?;
    let rule = json!([{"ports": [{"port": 80}]}, {"ports": [{"port": 90, "protocol": "XYZ"}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": rule});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&client, &server, 81, Outcome::Refused)?;
    let member = &testbed.members[0];
    let status = member.wait_for("the invalid rule", |status| {
        status["warnings"]
            .to_string()
            .contains("default/p: spec.ingress[1]")
    })?;
    ensure!(status["network_policy"]["isolated_pods"] == 1, "{status:#}");
    let listed = member.heddle("policy").ok()?;
    ensure!(listed.contains("only as allowed by default/p"), "{listed}");
    for (port, is_allowed, cause) in [
        (80, true, "ingress allowed by default/p"),
        (81, false, "refused: no ingress rule of default/p matches"),
    ] {
        let trace = format!("policy trace default/client default/server --port {port}");
        let output = member.heddle(&trace).output()?;
        let is_expected = output.status.success() == is_allowed && output.stdout.contains(cause);
        ensure!(is_expected, "{output:?}");
    }
    Ok(())
}

/// Without the API server. kubelet starts its pods again, under their old UIDs.
fn rebooted_nodes_use_the_stored_policies() -> Result {
    let mut testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(0, "client", "app=client")?;
    let other = testbed.add(1, "other", "app=other")?;
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&client, &server, 80, Outcome::Refused)?;
    let member = &mut testbed.members[0];
    wait::until(TIMEOUT, "stored policies", || {
        let stored = sh(
            member.node.space(),
            "cd /var/lib/heddle && cat nodes.jsonl namespaces.jsonl clusternetworkpolicies.jsonl networkpolicies.jsonl pods.jsonl",
        )?;
        ensure!(
            stored.contains("\"p\"")
                && stored.contains("\"server\"")
                && stored.contains("\"client\""),
            "{stored}"
        );
        Ok(())
    })?;
    for pod in [&server, &client] {
        member.delete_pod(&pod.pod)?;
    }
    member.stop(true)?;
    sh(
        member.node.space(),
        "nft flush ruleset; rm /run/heddle/* /var/lib/cni/networks/heddle/last_reserved_ip.*; sed -i s/:8000/:8001/ /etc/heddle/kubeconfig",
    )?;
    member.start()?;
    let member = &testbed.members[0];
    // As kubelet does, with a new network namespace for each attempt.
    let start = |name: &str| {
        let args = format!("IgnoreUnknown=1;K8S_POD_UID=uid-{name}");
        let mut attempts = 0;
        wait::until(TIMEOUT, &format!("new sandbox of {name}"), || {
            attempts += 1;
            member.add_pod_with_args(&format!("{name}-{attempts}"), &args)
        })
    };
    // In another order, so that the client gets the addresses that the server had.
    let old = server.addresses;
    let client = start("client")?;
    ensure!(client.addresses == old, "{client:?}");
    let _more = testbed.serve(&client, &[80])?;
    testbed.expect(&other, &client, 80, Outcome::Connected)?;
    let server = start("server")?;
    let _services = testbed.serve(&server, &[80])?;
    testbed.expect(&client, &server, 80, Outcome::Refused)?;
    testbed.expect(&server, &client, 80, Outcome::Connected)
}

/// With a backend on the node of the client.
fn services_work_with_and_without_br_netfilter() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "server"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}],
    });
    testbed.objects.set("networkpolicies", policy("p", &spec));
    let space = testbed.members[0].node.space();
    let backend = server.addresses[0];
    sh(
        space,
        &format!(
            "nft 'table ip services {{ chain c {{ type nat hook prerouting priority dstnat; ip daddr 10.96.0.7 dnat to {backend}; }}; }}'"
        ),
    )?;
    let client = testbed.add(0, "client", "app=client")?;
    let stranger = testbed.add(0, "stranger", "app=other")?;
    for value in [1, 0, 1] {
        let sysctl = format!("sysctl -qw net.bridge.bridge-nf-call-iptables={value}");
        sh(space, &sysctl)?;
        for (pod, expected) in [(&client, Outcome::Connected), (&stranger, Outcome::Refused)] {
            let what = format!("{expected:?} with {value}");
            wait::until(TIMEOUT, &what, || {
                let outcome = testbed::connect(pod.pod.space(), "10.96.0.7:80".parse()?)?;
                ensure!(outcome == expected, "{outcome:?}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Also if the API server still reports the pod that had them before.
fn addresses_belong_to_the_pod_that_got_them_last() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(0, "client", "app=client")?;
    let other = testbed.add(1, "other", "app=other")?;
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&other, &server, 80, Outcome::Refused)?;
    let member = &testbed.members[0];
    for pod in [&server, &client] {
        member.delete_pod(&pod.pod)?;
    }
    let leases = "/var/lib/cni/networks/heddle";
    sh(
        member.node.space(),
        &format!("rm {leases}/last_reserved_ip.*"),
    )?;
    let args = "IgnoreUnknown=1;K8S_POD_UID=uid-client";
    let client = member.add_pod_with_args("client-again", args)?;
    ensure!(client.addresses == server.addresses, "{client:?}");
    let _service = testbed.serve(&client, &[80])?;
    testbed.expect(&other, &client, 80, Outcome::Connected)
}
