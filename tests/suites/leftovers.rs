//! Nodes of Kubernetes that are not clean: pods work, or the node names the cause and a remedy that
//! works.
mod running_network;
mod stray_conflist;

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::kubernetes::{FakeApiServer, FakeObjects, new_node};
use lab::overlay::{Cluster, Member, NEEDS, NODES};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Case, Need, Result, cases, wait};
use serde_json::json;

use crate::host::publishing_pod;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        flannel_leftovers_are_reported,
        calico_leftovers_are_reported,
        cilium_leftovers_are_reported,
        running_network::node_condition_is_left_alone,
        running_network::node_condition_is_left_alone_behind_multus,
        running_network::taint_from_an_earlier_daemon_is_removed,
        running_network::taint_is_removed_for_a_conflist_in_another_directory,
        running_network::doctor_reports_a_network_in_another_directory,
        running_network::podman_network_does_not_prevent_the_taint,
        running_network::other_network_keeps_its_vxlan_port_after_a_boot,
        running_network::network_with_our_vni_is_not_filtered,
        running_network::network_with_our_vni_leaves_our_pods_guarded,
        running_network::policies_do_not_apply_before_our_first_pod,
        running_network::newest_pod_identifies_the_active_network,
        running_network::addresses_of_running_pods_are_skipped,
        stray_conflist::taints_the_node_until_it_is_renamed,
        stray_conflist::overlay_works_although_the_stray_plugin_is_installed,
        stray_conflist::keeps_the_taint_through_a_restart,
        stray_conflist::is_not_assumed_beside_a_daemon_set,
        stray_conflist::is_not_assumed_without_the_permission,
        stray_conflist::is_not_assumed_with_routes_to_other_nodes,
        stray_conflist::is_not_assumed_beside_a_tunnel,
        stray_conflist::is_not_assumed_with_addresses_from_the_pod_cidr,
        stray_conflist::does_not_taint_under_crio,
        stray_conflist::doctor_lists_pods_of_the_stray_network,
        neighbours_and_later_routes_leave_the_node_ready,
        own_objects_do_not_hinder_other_pod_cidrs,
        outdated_conflist_adds_pods_to_the_current_subnet,
        missing_pod_cidr_is_in_the_condition,
        later_service_of_ipvs_is_exempt_from_host_ports,
        services_work_without_br_netfilter: [Need::Program("iptables")],
    ]
}

/// `script` has run on n1 before the daemons start.
fn started_after(script: &str) -> Result<(Cluster, FakeApiServer)> {
    let (mut cluster, server) = Cluster::on_kubernetes("", &FakeObjects::default(), |_| ())?;
    sh(cluster.members[0].node.space(), script)?;
    cluster.start()?;
    Ok((cluster, server))
}

fn expect_condition(server: &FakeApiServer, status: &str, text: &str) -> Result {
    wait::until(wait::TIMEOUT, text, || {
        let condition = server.patched_condition("n1");
        ensure!(
            condition["status"] == status && condition["message"].to_string().contains(text),
            "{condition}"
        );
        Ok(())
    })
}

fn expect_connected_pods(cluster: &Cluster) -> Result {
    cluster.ready()?;
    let pods = cluster.pods()?;
    for address in pods.iter().flat_map(|pod| &pod.addresses) {
        ping(pods[0].pod.space(), *address)?;
    }
    Ok(())
}

fn expect_problem(member: &Member, text: &str) -> Result {
    member.wait_for(text, |status| {
        status["ready"] == false && status["problems"].to_string().contains(text)
    })?;
    Ok(())
}

fn follow_remedy(member: &Member, command: &str) -> Result {
    expect_problem(member, &format!("`{command}`"))?;
    sh(member.node.space(), command).map(drop)
}

fn expect_remedies(leftovers: &str, commands: &[&str]) -> Result {
    let (cluster, server) = started_after(leftovers)?;
    expect_repair(&cluster, &server, commands)
}

/// n1 is unavailable until each of the `commands`, which its status names, has run.
fn expect_repair(cluster: &Cluster, server: &FakeApiServer, commands: &[&str]) -> Result {
    expect_condition(server, "True", commands[0])?;
    for command in commands {
        follow_remedy(&cluster.members[0], command)?;
    }
    expect_condition(server, "False", "")?;
    expect_connected_pods(cluster)
}

fn flannel_leftovers_are_reported() -> Result {
    expect_remedies(
        "ip link add cni0 up type bridge; ip address add 10.32.2.1/24 dev cni0
         ip link add flannel.1 up type vxlan id 1 dstport 8472 dev eth0 nolearning",
        &["ip link delete flannel.1", "ip link delete cni0"],
    )
}

fn calico_leftovers_are_reported() -> Result {
    expect_remedies(
        "ip route add blackhole 10.32.1.0/26 proto bird; ip route add 10.32.3.0/26 via 192.0.1.12 proto bird
         ip route add blackhole 10.32.99.0/26 proto bird",
        &["ip route delete 10.32.3.0/26 dev eth0", "ip route delete 10.32.1.0/26 proto 12"],
    )
}

/// Its VXLAN device holds our port, and may stay.
fn cilium_leftovers_are_reported() -> Result {
    let file = "/etc/cni/net.d/05-cilium.conflist";
    let conflist = json!({"name": "cilium", "plugins": [{"type": "cilium-cni"}]});
    let script = format!(
        "echo '{conflist}' >{file}; ip link add cilium_vxlan up type vxlan external dstport 8472
         ip link add cilium_host up type veth peer name cilium_net; ip link set cilium_net up
         ip address add 10.32.1.193/32 dev cilium_host; ip route add 10.32.1.0/24 via 10.32.1.193 dev cilium_host"
    );
    let (cluster, server) = started_after(&script)?;
    follow_remedy(&cluster.members[0], &format!("mv {file} {file}.disabled"))?;
    expect_repair(&cluster, &server, &["ip link delete cilium_host"])
}

fn neighbours_and_later_routes_leave_the_node_ready() -> Result {
    let (mut cluster, _server) = started_after(
        r#"echo '{"type": "multus-shim"}' >/etc/cni/net.d/00-multus.conf
           ip route add blackhole 10.32.1.0/24 metric 32 proto bird
           ip route add 10.32.2.77/32 via 192.0.1.12 metric 32 proto bird"#,
    )?;
    cluster.ready()?;
    let member = &mut cluster.members[0];
    sh(
        member.node.space(),
        "ip route add 10.32.77.0/24 via 192.0.1.1; ip route add 10.32.2.128/25 via 192.0.1.1",
    )?;
    member.wait_for("the warning", |status| {
        status["warnings"].to_string().contains("10.32.2.128/25")
    })?;
    member.stop(false)?;
    member.start()?;
    expect_connected_pods(&cluster)
}

/// n1 is reset as by k3s' scripts, the others as kubeadm advises. Each then gets the CIDRs of the
/// next one.
fn own_objects_do_not_hinder_other_pod_cidrs() -> Result {
    let (mut cluster, server) = started_after("true")?;
    cluster.ready()?;
    let deleted = ["/var/lib/cni/*", "/etc/cni/net.d", "/etc/cni/net.d"];
    for (member, files) in cluster.members.iter_mut().zip(deleted) {
        let old = publishing_pod(member, "old", 443)?;
        member.stop(true)?;
        sh(
            old.pod.space(),
            &format!("ip link delete eth0; rm -r {files}"),
        )?;
    }
    let nodes =
        NODES.map(|(name, endpoints, number)| new_node(name, &endpoints.join(","), number % 3 + 1));
    server.update_nodes(nodes.into());
    cluster.start()?;
    expect_connected_pods(&cluster)?;
    cluster
        .members
        .iter()
        .try_for_each(|member| publishing_pod(member, "new", 443).map(drop))
}

/// The runtime reads the conflist of the previous boot, and calls the plugin when the node is ready.
fn outdated_conflist_adds_pods_to_the_current_subnet() -> Result {
    let (mut cluster, server) = started_after("true")?;
    cluster.ready()?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    sh(
        member.node.space(),
        "cp -r /etc/cni/net.d /run/former; rm /run/heddle/cni-status",
    )?;
    let (name, endpoints, _) = NODES[0];
    let mut nodes =
        NODES.map(|(name, endpoints, number)| new_node(name, &endpoints.join(","), number));
    nodes[0] = new_node(name, &endpoints.join(","), 9);
    server.update_nodes(nodes.into());
    member.start()?;
    member.wait_ready(2)?;

    let pod = member.node.pod("early")?;
    let mut add = pod.cnitool("add", "heddle");
    let result = add.env("NETCONFPATH", "/run/former").ok()?;
    ensure!(result.contains("10.32.9.2/24"), "{result}");

    let edit = r#"sed -i 's/"mtu": [0-9]*/"mtu": 1300, "keptKeys": ["mtu"]/' /run/former/*"#;
    sh(member.node.space(), edit)?;
    let edited = member.node.pod("edited")?;
    let mut add = edited.cnitool("add", "heddle");
    add.env("NETCONFPATH", "/run/former").ok()?;
    let link = sh(edited.space(), "ip -4 address show eth0")?;
    ensure!(
        link.contains("mtu 1300") && link.contains("10.32.9.3/24"),
        "{link}"
    );

    let edit = r#"sed -i 's|"ipam": {|&"dataDir": "/run/leases",|' /run/former/*"#;
    sh(member.node.space(), edit)?;
    let moved = member.node.pod("moved")?;
    for (verb, count) in [("add", "3"), ("check", "3"), ("del", "2")] {
        let mut call = moved.cnitool(verb, "heddle");
        call.env("NETCONFPATH", "/run/former").ok()?;
        let leases = "find /var/lib/cni/networks/heddle -name '10.*' | wc -l";
        assert_eq!(sh(member.node.space(), leases)?.trim(), count);
    }

    // The plugin of 0.7.0 leaves the former gateway on the bridge.
    sh(member.node.space(), "ip address add 10.32.1.1/24 dev cbr0")?;
    member.stop(false)?;
    member.start()?;
    let node = member.node.space();
    wait::until(wait::TIMEOUT, "the removal of the former gateway", || {
        let addresses = sh(node, "ip -4 address show cbr0")?;
        ensure!(!addresses.contains("10.32.1.1/"), "{addresses}");
        ensure!(addresses.contains("10.32.9.1/"), "{addresses}");
        Ok(())
    })
}

fn missing_pod_cidr_is_in_the_condition() -> Result {
    let (mut cluster, server) =
        Cluster::on_kubernetes("", &FakeObjects::default(), |node| node["spec"] = json!({}))?;
    cluster.members[0].start()?;
    expect_condition(&server, "True", "--allocate-node-cidrs")
}

fn later_service_of_ipvs_is_exempt_from_host_ports() -> Result {
    let (cluster, _server) =
        started_after("nft add table ip nat; nft add chain ip nat KUBE-SERVICES")?;
    cluster.ready()?;
    let _pod = publishing_pod(&cluster.members[0], "ingress", 443)?;
    let node = cluster.members[0].node.space();
    for (script, is_exempt) in [
        (
            "ip link add kube-ipvs0 type bridge; ip address add 10.96.0.7/32 dev kube-ipvs0",
            true,
        ),
        ("ip link delete kube-ipvs0", false),
    ] {
        sh(node, script)?;
        wait::until(wait::TIMEOUT, script, || {
            ensure!(ruleset(node)?.contains("10.96.0.7 . tcp . 443") == is_exempt);
            Ok(())
        })?;
    }
    Ok(())
}

fn services_work_without_br_netfilter() -> Result {
    let (cluster, _server) = started_after("sysctl -qew net.bridge.bridge-nf-call-iptables=0")?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let (client, backend) = (member.add_pod("client")?, member.add_pod("backend")?);
    let _echo = TcpEcho::start(backend.pod.space(), "0.0.0.0:80".parse()?)?;
    let rules = format!(
        "iptables -t nat -N KUBE-SERVICES; iptables -t nat -A PREROUTING -j KUBE-SERVICES
         iptables -t nat -A KUBE-SERVICES -d 10.96.0.10 -j DNAT --to {}",
        backend.addresses[0]
    );
    sh(member.node.space(), &rules)?;
    exchange(client.pod.space(), "10.96.0.10:80".parse()?, b"hello").context("the Service")?;
    let findings = member.heddle("doctor").output()?.stdout;
    ensure!(!findings.contains("cannot reach a Service"), "{findings}");
    Ok(())
}
