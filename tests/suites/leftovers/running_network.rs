//! Heddle on nodes whose other pod network still works. Its files and devices imitate that network.
use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, new_node};
use lab::overlay::{Cluster, Member, NODES};
use lab::probe::ping;
use lab::{Pod, Result, wait};
use serde_json::{Value, json};

use super::{
    expect_condition, expect_connected_pods, expect_problem, follow_remedy, started_after,
};

const CALICO: &str = "10-calico.conflist";
const FLANNEL_DEVICE: &str =
    "ip link add flannel.1 up type vxlan id 1 dstport 8472 dev eth0 nolearning";
const POD_ARGS: &str = "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web";

/// Without a pod CIDR, each daemon has a problem from its start.
pub fn node_condition_is_left_alone() -> Result {
    let (mut cluster, server) = without_pod_cidrs("False", "CalicoIsUp")?;
    configure(&cluster.members[1], CALICO, &json!({"type": "calico"}))?;
    configure(
        &cluster.members[2],
        "10-kindnet.conflist",
        &json!({"type": "ptp"}),
    )?;
    for member in &mut cluster.members[1..] {
        member.start()?;
        expect_problem(member, "no subnet")?;
    }
    // The control starts last. Its pods depend on Heddle.
    let multus = json!({"type": "multus-shim", "clusterNetwork": "/host/10-heddle.conflist"});
    configure(&cluster.members[0], "00-multus.conflist", &multus)?;
    cluster.members[0].start()?;
    expect_condition(&server, "True", "no subnet")?;
    for node in ["n2", "n3"] {
        assert_eq!(server.patched_condition(node), Value::Null);
    }
    Ok(())
}

/// Both daemons are healthy. On n1, Multus can delegate only to Heddle.
pub fn node_condition_is_left_alone_behind_multus() -> Result {
    let (mut cluster, server) = Cluster::on_kubernetes("", &FakeObjects::default(), |node| {
        set_condition(node, "True", "CalicoIsDown");
    })?;
    for member in &cluster.members[..2] {
        configure(
            member,
            "00-multus.conflist",
            &json!({"type": "multus-shim"}),
        )?;
    }
    configure(&cluster.members[1], CALICO, &json!({"type": "calico"}))?;
    cluster.members[1].start()?;
    cluster.members[1].wait_for("readiness", |status| status["ready"] == true)?;
    cluster.members[0].start()?;
    expect_condition(&server, "False", "")?;
    assert_eq!(server.patched_condition("n2"), Value::Null);
    Ok(())
}

pub fn taint_from_an_earlier_daemon_is_removed() -> Result {
    let (mut cluster, server) = without_pod_cidrs("True", "HeddleIsWaiting")?;
    configure(&cluster.members[0], CALICO, &json!({"type": "calico"}))?;
    cluster.members[0].start()?;
    expect_condition(&server, "False", "another network")
}

/// k3s keeps the conflist of its flannel to itself.
pub fn taint_is_removed_for_a_conflist_in_another_directory() -> Result {
    let (mut cluster, server) = without_pod_cidrs("True", "HeddleIsWaiting")?;
    let member = &mut cluster.members[0];
    let _pod = add_foreign_pod(member)?;
    sh(member.node.space(), "rm /etc/cni/net.d/20-other.conflist")?;
    member.start()?;
    expect_condition(&server, "False", "another network")
}

/// Deleting the pods would not help: they would return to k3s' flannel.
pub fn doctor_reports_a_network_in_another_directory() -> Result {
    let (cluster, _server) = started_after("true")?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let _pod = add_foreign_pod(member)?;
    sh(member.node.space(), "rm /etc/cni/net.d/20-other.conflist")?;
    let findings = member.heddle("doctor").output()?.stdout;
    ensure!(findings.contains("--flannel-backend=none"), "{findings}");
    Ok(())
}

/// Without the taint, pods would start on a bridge that has neither policies nor other nodes.
pub fn podman_network_does_not_prevent_the_taint() -> Result {
    let (mut cluster, server) = without_pod_cidrs("False", "HeddleIsUp")?;
    let member = &mut cluster.members[0];
    let conflist = json!({"name": "podman", "plugins": [{"type": "bridge"}]});
    sh(
        member.node.space(),
        &format!("echo '{conflist}' >/etc/cni/net.d/87-podman-bridge.conflist"),
    )?;
    member.start()?;
    expect_condition(&server, "True", "no subnet")
}

/// The daemon starts before flannel does, and finds its own nftables table from an earlier start.
pub fn other_network_keeps_its_vxlan_port_after_a_boot() -> Result {
    let file = "/etc/cni/net.d/10-flannel.conflist";
    let conflist = json!({"name": "cbr0", "plugins": [{"type": "flannel"}]});
    let (cluster, _server) = started_after(&format!(
        "echo '{conflist}' >{file}; touch /opt/cni/bin/flannel; nft add table inet heddle"
    ))?;
    let member = &cluster.members[0];
    expect_problem(member, "because flannel may be")?;
    ensure!(!has_table(member, "heddle")?);
    let findings = member.heddle("doctor --verbose").output()?.stdout;
    ensure!(!findings.to_lowercase().contains("forward "), "{findings}");
    sh(member.node.space(), FLANNEL_DEVICE)?;

    follow_remedy(member, &format!("mv {file} {file}.disabled"))?;
    follow_remedy(member, "ip link delete flannel.1")?;
    expect_connected_pods(&cluster)
}

pub fn network_with_our_vni_is_not_filtered() -> Result {
    let (cluster, _server) = started_after(FLANNEL_DEVICE)?;
    let member = &cluster.members[0];
    expect_problem(member, "flannel.1")?;
    ensure!(!has_table(member, "heddle")?);
    Ok(())
}

pub fn network_with_our_vni_leaves_our_pods_guarded() -> Result {
    let (mut cluster, _server) = started_after("true")?;
    cluster.ready()?;
    let member = &mut cluster.members[0];
    let _pod = member.add_pod("web")?;
    member.stop(false)?;
    sh(
        member.node.space(),
        &format!("ip link delete vxlan.heddle; nft delete table inet heddle; {FLANNEL_DEVICE}"),
    )?;
    member.start()?;
    expect_problem(member, "flannel.1")?;
    ensure!(has_table(member, "heddle")?);
    Ok(())
}

pub fn policies_do_not_apply_before_our_first_pod() -> Result {
    let (mut cluster, _server) =
        Cluster::on_kubernetes("network_policy = true", &FakeObjects::default(), |_| ())?;
    cluster.start()?;
    cluster.ready()?;
    let member = &mut cluster.members[0];
    ensure!(has_table(member, "heddle_policy")?);
    member.stop(false)?;
    configure(member, CALICO, &json!({"type": "calico"}))?;
    member.start()?;
    wait::until(wait::TIMEOUT, "the removal of the table", || {
        ensure!(!has_table(member, "heddle_policy")?);
        Ok(())
    })?;
    let _pod = member.add_pod("web")?;
    ensure!(has_table(member, "heddle_policy")?);
    Ok(())
}

/// cnitool selects the network by name, as CRI-O can.
pub fn newest_pod_identifies_the_active_network() -> Result {
    let (cluster, server) = started_after("true")?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let _older = member.add_pod_with_args("older", POD_ARGS)?;
    configure(member, CALICO, &json!({"type": "calico"}))?;
    expect_problem(member, CALICO)?;
    let _newer = member.add_pod_with_args("newer", "IgnoreUnknown=1;K8S_POD_UID=newer")?;
    cluster.ready()?;
    let findings = member.heddle("doctor").output()?.stdout;
    ensure!(!findings.contains(CALICO), "{findings}");

    let node = member.node.space();
    sh(
        node,
        &format!("rm /etc/cni/net.d/{CALICO}; ip route add blackhole 10.32.1.64/26 proto bird"),
    )?;
    expect_condition(&server, "True", "10.32.1.64/26")?;
    // The fake server does not apply the patches of conditions.
    let (name, endpoints, number) = NODES[0];
    let (name, mut object) = new_node(name, &endpoints.join(","), number);
    object["status"]["conditions"] = json!([server.patched_condition("n1")]);
    server.update_nodes([(name, object)].into());
    let _foreign = add_foreign_pod(member)?;
    expect_condition(&server, "False", "another network")
}

/// The other network is like kindnet: `ptp` with the Node's pod CIDRs, and its own leases.
pub fn addresses_of_running_pods_are_skipped() -> Result {
    let (mut cluster, _server) = Cluster::on_kubernetes("", &FakeObjects::default(), |_| ())?;
    let member = &cluster.members[0];
    // The families collide at different addresses.
    let ranges = json!([
        [{"subnet": "10.32.1.0/24"}],
        [{"subnet": "fd32:0:0:1::/64", "rangeStart": "fd32:0:0:1::4"}],
    ]);
    let ipam = json!({"type": "heddle-host-local", "ranges": ranges});
    let ptp = json!({"type": "heddle-ptp", "ipam": ipam});
    configure(member, "10-kindnet.conflist", &ptp)?;
    let running = [member.node.pod("first")?, member.node.pod("second")?];
    for pod in &running {
        pod.cnitool("add", "other").env("CNI_ARGS", POD_ARGS).ok()?;
    }
    cluster.start()?;
    cluster.ready()?;
    let new = cluster.members[0].add_pod("new")?;
    let addresses = Vec::from_iter(new.addresses.iter().map(ToString::to_string));
    assert_eq!(addresses, ["10.32.1.6", "fd32:0:0:1::6"]);
    let remote = cluster.members[1].add_pod("remote")?;
    for address in &remote.addresses {
        ping(new.pod.space(), *address)?;
    }
    Ok(())
}

fn without_pod_cidrs(status: &str, reason: &str) -> Result<(Cluster, FakeApiServer)> {
    Cluster::on_kubernetes("", &FakeObjects::default(), |node| {
        node["spec"] = json!({});
        set_condition(node, status, reason);
    })
}

pub(super) fn set_condition(node: &mut Value, status: &str, reason: &str) {
    node["status"]["conditions"] =
        json!([{"type": "NetworkUnavailable", "status": status, "reason": reason}]);
}

/// Adds a pod to a network whose file sorts after ours.
fn add_foreign_pod(member: &Member) -> Result<Pod> {
    let ptp = json!({"type": "heddle-ptp", "ipam": {"type": "heddle-host-local", "subnet": "10.99.0.0/24"}});
    configure(member, "20-other.conflist", &ptp)?;
    let pod = member.node.pod("foreign")?;
    pod.cnitool("add", "other").env("CNI_ARGS", POD_ARGS).ok()?;
    Ok(pod)
}

/// Writes a conflist for the network `other`.
fn configure(member: &Member, file: &str, plugin: &Value) -> Result {
    let conflist = json!({"cniVersion": "1.0.0", "name": "other", "plugins": [plugin]});
    sh(
        member.node.space(),
        &format!("echo '{conflist}' >/etc/cni/net.d/{file}"),
    )
    .map(drop)
}

pub(super) fn has_table(member: &Member, name: &str) -> Result<bool> {
    let tables = sh(member.node.space(), "nft list tables")?;
    Ok(tables.contains(&format!("table inet {name}\n")))
}
