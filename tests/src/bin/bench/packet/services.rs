//! Paths to a ClusterIP whose endpoint is the pod on the other node. They have nodes of their own, so that other paths do not pass the
//! rules for Services.
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use anyhow::Context;
use lab::inspect::sh;
use lab::kubernetes::{self, FakeApiServer, FakeObjects};
use lab::overlay::{CLUSTER, Cluster, NODES};
use lab::{Daemon, Node, Pod, Result, find, wait};
use serde_json::json;

use super::{TestPath, paths};
use crate::release::Programs;

pub const OWN: &str = "Heddle's Services";
pub const OWN_SLOW: &str = "Heddle's Services, without eBPF";
pub const KUBE_PROXY: &str = "Heddle with kube-proxy";
pub const FLANNEL: &str = "flannel's with kube-proxy nftables";
pub const PORT: u16 = 80;
pub const TARGET_PORT: u16 = 8080;

const CLUSTER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 80));
const VXLAN: &str = "routing = \"vxlan\"";
const KUBECONFIG: &str = "/run/kubeconfig";
/// On the first node.
const SERVER_OF_HEDDLE: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(192, 0, 1, 11), 8000));
/// On each node.
const SERVER_OF_KUBE_PROXY: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8002));

/// The nodes of these paths.
pub struct ServiceNodes {
    pub clusters: Vec<Cluster>,
    _flannel: Option<[(Node, Pod); 2]>,
}

impl ServiceNodes {
    /// Creates the nodes and appends their paths; those with kube-proxy only if it is installed.
    pub fn add_paths(all: &mut Vec<TestPath>) -> Result<Self> {
        let (mut clusters, mut _flannel) = (add_own_paths(None, all)?, None);
        if find::kubernetes().is_ok() {
            let cluster = paths::heddle(VXLAN)?;
            let path = paths::between_pods(KUBE_PROXY, &cluster)?;
            let nodes = [0, 1].map(|index: usize| &cluster.members[index].node);
            all.push(with_kube_proxy(path, nodes, CLUSTER[0])?);
            clusters.push(cluster);

            let pair = _flannel.insert(paths::flannel()?);
            let path = paths::between_pair(FLANNEL, pair);
            let nodes = [&pair[0].0, &pair[1].0];
            all.push(with_kube_proxy(path, nodes, "10.99.0.0/16")?);
        }
        Ok(Self { clusters, _flannel })
    }
}

/// Appends the paths through Heddle's Services, and returns their clusters. `programs` replace those of this build.
pub fn add_own_paths(programs: Option<&Programs>, all: &mut Vec<TestPath>) -> Result<Vec<Cluster>> {
    let mut clusters = Vec::new();
    for (name, config) in [(OWN, ""), (OWN_SLOW, "fast_path = false")] {
        let (cluster, path) = with_own_services(programs, name, config).context(name)?;
        clusters.push(cluster);
        all.push(path);
    }
    Ok(clusters)
}

fn with_own_services(
    programs: Option<&Programs>,
    name: &'static str,
    config: &str,
) -> Result<(Cluster, TestPath)> {
    let mut cluster = paths::not_started(
        programs,
        &format!(
            "membership = \"kubernetes\"\nkubeconfig = \"{KUBECONFIG}\"\nservices = true\n{VXLAN}\n{config}"
        ),
    )?;
    let nodes = NODES[..2]
        .iter()
        .map(|(name, endpoints, number)| kubernetes::new_node(name, &endpoints.join(","), *number));
    let (first, objects) = (cluster.members[0].node.space(), FakeObjects::default());
    FakeApiServer::start_with(first, SERVER_OF_HEDDLE, nodes.collect(), &objects)?;
    for member in &cluster.members {
        write_kubeconfig(&member.node, SERVER_OF_HEDDLE)?;
    }
    cluster.start()?;
    cluster.ready()?;
    let path = paths::between_pods(name, &cluster)?;
    let path = add_service(&objects, path, &cluster.members[1].node);
    for member in &cluster.members {
        member.wait_for("the Service", |status| {
            let services = &status["services"];
            services["in_force"] == true && services["endpoints"].as_u64() > Some(0)
        })?;
    }
    Ok((cluster, path))
}

/// Runs kube-proxy on both nodes until it has written its rules, which stay.
fn with_kube_proxy(path: TestPath, nodes: [&Node; 2], cluster_cidr: &str) -> Result<TestPath> {
    let objects = FakeObjects::default();
    let path = add_service(&objects, path, nodes[1]);
    let program = find::kubernetes()?.join("kube-proxy");
    for (node, number) in nodes.into_iter().zip([1, 2]) {
        // The fake server ignores the selector by which kube-proxy asks for its Node, and cannot stream lists.
        let own = kubernetes::new_node(node.name(), &format!("192.0.1.1{number}"), number);
        FakeApiServer::start_with(node.space(), SERVER_OF_KUBE_PROXY, [own].into(), &objects)?;
        write_kubeconfig(node, SERVER_OF_KUBE_PROXY)?;
        let line = format!(
            "{} --kubeconfig={KUBECONFIG} --proxy-mode=nftables --hostname-override={} --cluster-cidr={cluster_cidr} \
             --conntrack-max-per-core=0 --feature-gates=WatchListClient=false",
            program.display(),
            node.name()
        );
        let kube_proxy = Daemon::start(node.space(), &line.split(' ').collect::<Vec<_>>())?;
        let rules = format!(
            "nft list table ip6 kube-proxy && nft list table ip kube-proxy | grep -F {}",
            path.address
        );
        wait::until(wait::TIMEOUT, "rules of kube-proxy", || {
            sh(node.space(), &rules)
        })
        .with_context(|| kube_proxy.log().unwrap_or_default())?;
    }
    Ok(path)
}

fn write_kubeconfig(node: &Node, server: SocketAddr) -> Result {
    Ok(node.run(|| fs::write(KUBECONFIG, FakeApiServer::kubeconfig(server)))?)
}

/// Adds a Service for the far end of a path, which is on `node`, and returns the path through it.
fn add_service(objects: &FakeObjects, path: TestPath, node: &Node) -> TestPath {
    let ports = |port: u16| {
        ["TCP", "UDP"].map(
            |protocol| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": port}),
        )
    };
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "default", "name": "echo"},
        "spec": {"type": "ClusterIP", "clusterIP": CLUSTER_IP, "clusterIPs": [CLUSTER_IP], "ports": ports(PORT)},
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"namespace": "default", "name": "echo", "labels": {"kubernetes.io/service-name": "echo"}},
        "addressType": "IPv4",
        "ports": ports(TARGET_PORT),
        "endpoints": [{"addresses": [path.address], "conditions": {"ready": true}, "nodeName": node.name()}],
    });
    objects.set("services", service);
    objects.set("endpointslices", slice);
    TestPath {
        service: Some(CLUSTER_IP),
        ..path
    }
}
