//! Heddle on nodes whose other pod network still works. Its files and devices imitate that network.
use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, new_node};
use lab::overlay::{Cluster, Member, NODES};
use lab::{Result, wait};
use serde_json::{Value, json};

use super::{expect_condition, expect_problem, started_after};

const CALICO: &str = "10-calico.conflist";
const POD_ARGS: &str = "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web";

/// Without a pod CIDR, each daemon has a problem from its start.
pub fn keeps_its_condition() -> Result {
    let (mut cluster, server) = without_pod_cidrs("False", "CalicoIsUp")?;
    configure(&cluster.members[1], CALICO, &json!({"type": "calico"}))?;
    configure(
        &cluster.members[2],
        "10-kindnet.conflist",
        &json!({"type": "ptp"}),
    )?;
    for member in &mut cluster.members[1..] {
        member.start()?;
        expect_problem(member, "no pod CIDR")?;
    }
    // The control starts last. Its pods depend on Heddle.
    let multus = json!({"type": "multus-shim", "clusterNetwork": "/host/10-heddle.conflist"});
    configure(&cluster.members[0], "00-multus.conflist", &multus)?;
    cluster.members[0].start()?;
    expect_condition(&server, "True", "no pod CIDR")?;
    for node in ["n2", "n3"] {
        assert_eq!(server.patched_condition(node), Value::Null);
    }
    Ok(())
}

pub fn loses_the_taint_of_an_earlier_daemon() -> Result {
    let (mut cluster, server) = without_pod_cidrs("True", "HeddleIsWaiting")?;
    configure(&cluster.members[0], CALICO, &json!({"type": "calico"}))?;
    cluster.members[0].start()?;
    expect_condition(&server, "False", "another network")
}

pub fn with_our_vni_is_not_filtered() -> Result {
    let (cluster, _server) =
        started_after("ip link add flannel.1 up type vxlan id 1 dstport 8472 dev eth0 nolearning")?;
    let member = &cluster.members[0];
    expect_problem(member, "flannel.1")?;
    ensure!(!has_table(member, "heddle")?);
    Ok(())
}

pub fn is_not_subject_to_policies_before_our_first_pod() -> Result {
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
pub fn is_recognised_by_the_newest_pod() -> Result {
    let (cluster, server) = started_after("true")?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let _older = member.add_pod_with_args("older", &format!("{POD_ARGS}-0"))?;
    configure(member, CALICO, &json!({"type": "calico"}))?;
    expect_problem(member, CALICO)?;
    let _newer = member.add_pod_with_args("newer", &format!("{POD_ARGS}-1"))?;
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
    let ptp = json!({"type": "heddle-ptp", "ipam": {"type": "heddle-host-local", "subnet": "10.99.0.0/24"}});
    configure(member, "20-other.conflist", &ptp)?;
    let pod = member.node.pod("foreign")?;
    pod.cnitool("add", "other").env("CNI_ARGS", POD_ARGS).ok()?;
    expect_condition(&server, "False", "another network")
}

fn without_pod_cidrs(status: &str, reason: &str) -> Result<(Cluster, FakeApiServer)> {
    Cluster::on_kubernetes("", &FakeObjects::default(), |node| {
        node["spec"] = json!({});
        node["status"]["conditions"] =
            json!([{"type": "NetworkUnavailable", "status": status, "reason": reason}]);
    })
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

fn has_table(member: &Member, name: &str) -> Result<bool> {
    let tables = sh(member.node.space(), "nft list tables")?;
    Ok(tables.contains(&format!("table inet {name}\n")))
}
