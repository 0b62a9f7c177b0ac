//! Another conflist sorts first on n1, in a cluster whose other Nodes report `HeddleIsUp`.
use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, new_node};
use lab::overlay::{Cluster, Member, NODES};
use lab::probe::ping;
use lab::{Result, wait};
use serde_json::{Value, json};

use super::running_network::{has_table, set_condition};
use super::{expect_condition, expect_connected_pods, expect_problem, follow_remedy};

const FILE: &str = "/etc/cni/net.d/10-example.conflist";
const NOT_IN_USE: &str = "may use another network";

pub fn taints_the_node_until_it_is_renamed() -> Result {
    let objects = FakeObjects::default();
    objects.set("daemonsets", daemon_set("heddle"));
    let (mut cluster, server) = cluster_of_heddle(&objects, |_| ())?;
    cluster.start()?;
    cluster.ready()?;
    let member = &cluster.members[0];
    ensure!(!has_listed_daemon_sets(&objects));
    configure(member, &bridge("10.88.0.0/16"))?;
    expect_condition(&server, "True", FILE)?;
    follow_remedy(member, &format!("mv {FILE} {FILE}.disabled"))?;
    expect_condition(&server, "False", "Heddle carries")
}

/// As after `kubeadm reset`. A control plane needs the overlay to reach webhooks.
pub fn overlay_works_although_the_stray_plugin_is_installed() -> Result {
    let (mut cluster, server) = cluster_of_heddle(&FakeObjects::default(), |_| ())?;
    install_flannel(&cluster.members[0])?;
    cluster.start()?;
    expect_condition(&server, "True", FILE)?;
    expect_overlay(&cluster)
}

pub fn keeps_the_taint_through_a_restart() -> Result {
    let objects = FakeObjects::default();
    objects.hold_lists("daemonsets");
    let (mut cluster, server) = tainted_cluster(&objects, |_| ())?;
    let member = &mut cluster.members[0];
    install_flannel(member)?;
    member.start()?;
    wait::until(wait::TIMEOUT, "a list of DaemonSets", || {
        ensure!(has_listed_daemon_sets(&objects));
        Ok(())
    })?;
    expect_standby(member)?;
    assert_eq!(server.patched_condition("n1"), Value::Null);
    objects.release("daemonsets");
    expect_condition(&server, "True", FILE)
}

pub fn is_not_assumed_beside_a_daemon_set() -> Result {
    let objects = FakeObjects::default();
    objects.set("daemonsets", daemon_set("kube-flannel-ds"));
    expect_room_for_flannel(&objects)
}

/// As with the manifests of a release that never listed DaemonSets.
pub fn is_not_assumed_without_the_permission() -> Result {
    let objects = FakeObjects::default();
    objects.forbid("daemonsets");
    expect_room_for_flannel(&objects)
}

/// The hand-made network has its own subnets, and its route appears after the daemon's start.
pub fn is_not_assumed_with_routes_to_other_nodes() -> Result {
    let (mut cluster, server) = cluster_of_heddle(&FakeObjects::default(), |_| ())?;
    configure(&cluster.members[0], &bridge("10.201.0.0/16"))?;
    cluster.start()?;
    expect_condition(&server, "True", FILE)?;
    // The fake server does not apply the patches of conditions.
    let (name, endpoints, number) = NODES[0];
    let (name, mut object) = new_node(name, &endpoints.join(","), number);
    object["status"]["conditions"] = json!([server.patched_condition("n1")]);
    server.update_nodes(vec![(name, object)]);
    let route = "ip route add 10.202.0.0/16 via 192.0.1.12";
    sh(cluster.members[0].node.space(), route)?;
    expect_condition(&server, "False", NOT_IN_USE)
}

/// flanneld is a service of the host, and its range is not the cluster's.
pub fn is_not_assumed_beside_a_tunnel() -> Result {
    let (mut cluster, server) = tainted_cluster(&FakeObjects::default(), |_| ())?;
    let member = &mut cluster.members[0];
    install_flannel(member)?;
    let tunnel = "ip link add flannel.1 up type vxlan id 1 dstport 8472 dev eth0";
    sh(member.node.space(), tunnel)?;
    member.start()?;
    expect_condition(&server, "False", NOT_IN_USE)
}

/// The default gateway has the routes of this hand-made network.
pub fn is_not_assumed_with_addresses_from_the_pod_cidr() -> Result {
    let (mut cluster, server) = cluster_of_heddle(&FakeObjects::default(), |_| ())?;
    configure(&cluster.members[0], &bridge("10.32.1.0/24"))?;
    cluster.members[0].start()?;
    expect_condition(&server, "False", NOT_IN_USE)
}

pub fn does_not_taint_under_crio() -> Result {
    let (mut cluster, server) = tainted_cluster(&FakeObjects::default(), |node| {
        node["status"]["nodeInfo"] = json!({"containerRuntimeVersion": "cri-o://1.34.0"});
    })?;
    install_flannel(&cluster.members[0])?;
    cluster.start()?;
    expect_condition(&server, "False", NOT_IN_USE)?;
    expect_overlay(&cluster)
}

pub fn doctor_lists_pods_of_the_stray_network() -> Result {
    let (mut cluster, _server) = cluster_of_heddle(&FakeObjects::default(), |_| ())?;
    cluster.start()?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let args = |name| format!("IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME={name}");
    let _own = member.add_pod_with_args("own", &args("own"))?;
    let ipam = json!({"type": "heddle-host-local", "subnet": "10.88.0.0/16"});
    configure(member, &json!({"type": "heddle-ptp", "ipam": ipam}))?;
    let mut pods = Vec::new();
    for name in ["cart", "web"] {
        let pod = member.node.pod(name)?;
        let mut add = pod.cnitool("add", "example");
        add.env("CNI_ARGS", args(name)).ok()?;
        pods.push(pod);
    }
    assert_eq!(foreign_pods(member)?, Value::Null);

    sh(member.node.space(), &format!("rm {FILE}"))?;
    let finding = foreign_pods(member)?;
    assert_eq!(finding["verdict"], "bad", "{finding}");
    let remedy = finding["remedy"].to_string();
    ensure!(remedy.contains("`kubectl -n shop delete pod cart web`"));

    // The runtime deletes pods with our conflist, so their entries stay in its cache.
    for pod in &pods {
        sh(pod.space(), "ip link delete eth0")?;
    }
    assert_eq!(foreign_pods(member)?, Value::Null);
    expect_connected_pods(&cluster)
}

/// All Nodes report `HeddleIsUp`, and `change` adapts n1.
fn cluster_of_heddle(
    objects: &FakeObjects,
    change: impl Fn(&mut Value),
) -> Result<(Cluster, FakeApiServer)> {
    Cluster::on_kubernetes("", objects, |node| {
        set_condition(node, "False", "HeddleIsUp");
        if node["metadata"]["name"] == "n1" {
            change(node);
        }
    })
}

/// The same, after an earlier daemon has tainted n1.
fn tainted_cluster(
    objects: &FakeObjects,
    change: impl Fn(&mut Value),
) -> Result<(Cluster, FakeApiServer)> {
    cluster_of_heddle(objects, |node| {
        set_condition(node, "True", "HeddleIsWaiting");
        change(node);
    })
}

/// The daemon lifts its taint, and leaves the VXLAN port free.
fn expect_room_for_flannel(objects: &FakeObjects) -> Result {
    let (mut cluster, server) = tainted_cluster(objects, |_| ())?;
    let member = &mut cluster.members[0];
    install_flannel(member)?;
    member.start()?;
    expect_condition(&server, "False", NOT_IN_USE)?;
    ensure!(has_listed_daemon_sets(objects));
    expect_standby(member)?;
    let status = member.status()?.to_string();
    ensure!(!status.contains("daemonsets"), "{status}");
    Ok(())
}

fn expect_standby(member: &Member) -> Result {
    expect_problem(member, "because flannel may be")?;
    ensure!(!has_table(member, "heddle")?);
    Ok(())
}

/// n1 itself reaches a pod on n2, although its daemon is not ready.
fn expect_overlay(cluster: &Cluster) -> Result {
    let remote = &cluster.members[1];
    remote.wait_for("readiness", |status| status["ready"] == true)?;
    let webhook = remote.add_pod("webhook")?;
    let node = cluster.members[0].node.space();
    // Until n1 has its route, the kernel refuses to send.
    wait::until(wait::TIMEOUT, "an echo", || {
        ping(node, webhook.addresses[0])
    })
    .map(drop)
}

fn has_listed_daemon_sets(objects: &FakeObjects) -> bool {
    let requests = objects.requests();
    requests.iter().any(|sent| sent.plural == "daemonsets")
}

/// The finding of `doctor` about pods on another network; `null` if there is none.
fn foreign_pods(member: &Member) -> Result<Value> {
    let output = member.heddle("doctor --json").output()?.stdout;
    let findings: Vec<Value> = serde_json::from_str(&output).context(output)?;
    let is_about_shop = |finding: &Value| finding["text"].to_string().contains("namespace shop");
    let found = findings.into_iter().find(is_about_shop);
    Ok(found.unwrap_or_default())
}

fn daemon_set(name: &str) -> Value {
    let pod = json!({"volumes": [{"name": "cni", "hostPath": {"path": "/etc/cni/net.d"}}]});
    let template = json!({"metadata": {"labels": {"app.kubernetes.io/name": name}}, "spec": pod});
    json!({"metadata": {"name": format!("my-{name}"), "namespace": "kube-system"}, "spec": {"template": template}})
}

fn bridge(subnet: &str) -> Value {
    json!({"type": "bridge", "ipam": {"type": "host-local", "ranges": [[{"subnet": subnet}]]}})
}

fn install_flannel(member: &Member) -> Result {
    sh(member.node.space(), "touch /opt/cni/bin/flannel")?;
    configure(member, &json!({"type": "flannel"}))
}

fn configure(member: &Member, plugin: &Value) -> Result {
    let conflist = json!({"cniVersion": "1.0.0", "name": "example", "plugins": [plugin]});
    sh(member.node.space(), &format!("echo '{conflist}' >{FILE}")).map(drop)
}
