//! Load balancers in a cluster without kube-proxy, through outages and to the removal. The fabric's
//! router is the client.
use std::fs;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{addresses, sh};
use lab::kubernetes::{API_SERVER_IP, Kubectl};
use lab::probe::{TcpEcho, UdpEcho, exchange};
use lab::{Daemon, Result, shipped, wait};
use serde_json::{Value, json};

use crate::fixture;
use crate::services::connect;
use crate::shared_cluster::{SharedCluster, TIMEOUT, conf};
use crate::takeover::{ECHO_PORT, echo_servers, echo_service};
use crate::uninstall::uninstall;

const BIRD: &str = "log stderr all; router id 192.0.1.1; protocol device {}
    protocol kernel { ipv4 { export where net ~ 203.0.113.0/24; }; }
    protocol bgp { local as 64500; neighbor range 192.0.1.0/24 as 64512; ipv4 { import all; export none; }; }";

/// Without the API server, kubelet starts no pod of the DaemonSet, so the daemons run as they would
/// under systemd. The endpoint is a host. Afterwards the pods take over again.
pub fn all_nodes_reboot_without_the_api_server() -> Result {
    fixture::consume(|cluster| {
        let host = cluster.kubernetes.control_plane.node().space().clone();
        let endpoint = SocketAddr::new(API_SERVER_IP.parse()?, ECHO_PORT);
        let _servers = (
            TcpEcho::start(&host, endpoint)?,
            UdpEcho::start(&host, endpoint)?,
        );
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "echo", "namespace": "default", "labels": {"kubernetes.io/service-name": "echo"}},
            "endpoints": [{"addresses": [API_SERVER_IP]}], "ports": echo_service(&Value::Null)["spec"]["ports"],
        });
        cluster.kubectl().apply(slice.to_string())?;
        let address = expose(cluster, &Value::Null)?;
        let config =
            cluster.kubectl().get("-n heddle configmap heddle")?["data"]["heddle.toml"].take();
        for worker in &cluster.kubernetes.workers {
            let script = format!(
                "cd /var/lib/heddle && grep -q {0} services.jsonl && grep -q {0} announced.json && grep -q default/echo endpointslices.jsonl",
                address.ip()
            );
            wait::until(TIMEOUT, "the copies on disk", || {
                sh(worker.node().space(), &script)
            })?;
        }

        cluster.kubernetes.control_plane.kill_api_server();
        cluster
            .kubernetes
            .workers
            .iter_mut()
            .for_each(|worker| worker.power_off());
        let mut daemons = Vec::new();
        for worker in &mut cluster.kubernetes.workers {
            worker.boot()?;
            daemons.push(start_daemon(
                worker,
                config.as_str().context("heddle.toml")?,
            )?);
        }
        connect(cluster.kubernetes.fabric.space(), address)
            .with_context(|| daemons.iter().flat_map(Daemon::log).collect::<String>())?;

        drop(daemons);
        cluster.kubernetes.control_plane.start_api_server()?;
        let _servers = echo_servers(&cluster.web_pods()?)?;
        cluster.kubectl().run("delete endpointslice echo")?;
        assert_eq!(expose(cluster, &json!({"app": "web"}))?, address);
        Ok(())
    })
}

/// With the chart's configuration.
fn start_daemon(worker: &lab::kubernetes::Worker, config: &str) -> Result<Daemon> {
    worker.install_heddle()?;
    let own = format!(
        "node_name = {:?}\nservices = true\nkubeconfig = \"/etc/kubernetes/heddle.kubeconfig\"",
        worker.name()
    );
    worker
        .node()
        .run(|| fs::write("/etc/heddle/heddle.toml", format!("{own}\n{config}")))?;
    shipped::start_daemon("/opt/heddle/heddle", &shipped::capabilities(), |words| {
        Daemon::start(worker.node().space(), words)
    })
}

pub fn address_leaves_a_deleted_node() -> Result {
    fixture::consume(|cluster| {
        let pods = cluster.web_pods()?;
        let _servers = echo_servers(&pods)?;
        let address = expose(cluster, &json!({"app": "web"}))?;
        let first = wait::until(TIMEOUT, "a holder", || holder(cluster, address.ip()))?;
        cluster.kubernetes.worker_mut(&first).stop_kubelet()?;
        cluster.kubectl().run(&format!("delete node {first}"))?;
        wait::until(TIMEOUT, "another holder", || {
            ensure!(holder(cluster, address.ip())? != first);
            Ok(())
        })?;
        connect(cluster.kubernetes.fabric.space(), address).map(drop)
    })
}

pub fn pool_is_announced_to_bird_and_the_removal_leaves_nothing() -> Result {
    fixture::consume(|cluster| {
        let (kubectl, router) = (cluster.kubectl(), cluster.kubernetes.fabric.space());
        let directory = tempfile::tempdir()?;
        let [config, socket] =
            ["bird.conf", "socket"].map(|name| directory.path().join(name).display().to_string());
        fs::write(&config, BIRD)?;
        let _bird = Daemon::start(router, &["bird", "-f", "-c", &config, "-s", &socket])?;
        let pools = json!([{"name": "routed", "addresses": ["203.0.113.8/29"], "announce": "bgp"}, {"name": "lan", "addresses": ["fd00:1::200/124"]}]);
        let bgp = json!({"asn": 64512, "peers": [{"address": "192.0.1.1", "asn": 64500}]});
        upgrade(
            &kubectl,
            &json!({"loadBalancer": {"pools": pools}, "config": {"bgp": bgp}}),
        )?;
        cluster.wait_for_rollout()?;
        let servers = echo_servers(&cluster.web_pods()?)?;
        let address = expose(cluster, &json!({"app": "web"}))?;
        assert_eq!(address.ip().to_string(), "203.0.113.8");
        ensure_fails(
            exchange(router, SocketAddr::new(address.ip(), ECHO_PORT + 1), b"x"),
            Failure::Refused,
        )?;

        drop(servers);
        kubectl.run("delete service echo")?;
        wait::until(TIMEOUT, "the withdrawal", || {
            ensure!(!sh(router, "ip route")?.contains("203.0.113."));
            Ok(())
        })?;
        uninstall(cluster, |kubectl| {
            kubectl.helm().args(["uninstall", "heddle"]).ok().map(drop)
        })
    })
}

/// The configured server is a second port of the real one, which then closes.
pub fn controller_outlives_its_configured_server() -> Result {
    fixture::consume(|cluster| {
        let (kubectl, host) = (
            cluster.kubectl(),
            cluster.kubernetes.control_plane.node().space(),
        );
        sh(
            host,
            "iptables -t nat -A PREROUTING -p tcp --dport 16443 -j REDIRECT --to-ports 6443",
        )?;
        upgrade(
            &kubectl,
            &json!({"apiServers": [format!("https://{API_SERVER_IP}:16443")], "updateStrategy": {"type": "OnDelete"}}),
        )?;
        sh(
            host,
            "iptables -t nat -F && iptables -A INPUT -p tcp -m conntrack --ctorigdstport 16443 -j REJECT --reject-with tcp-reset",
        )?;
        let _servers = echo_servers(&cluster.web_pods()?)?;
        expose(cluster, &json!({"app": "web"}))?;
        let log = kubectl.run("-n heddle logs deployment/heddle-controller")?;
        ensure!(
            log.contains(&format!(
                "using the API server https://{API_SERVER_IP}:6443"
            )),
            "{log}"
        );

        // A new pod knows no endpoints.
        kubectl.run("-n heddle delete pod -l app.kubernetes.io/name=heddle-controller")?;
        kubectl
            .command("delete service echo")
            .deadline(TIMEOUT)
            .ok()
            .map(drop)
    })
}

/// Changes values of the chart, and waits for the new controller.
fn upgrade(kubectl: &Kubectl, values: &Value) -> Result {
    let mut helm = kubectl.helm();
    helm.args(["upgrade", "heddle", "--reuse-values", "--values", "-"])
        .arg(conf("../helm/heddle"));
    helm.stdin(values.to_string()).ok()?;
    kubectl
        .command("-n heddle rollout status deployment heddle-controller")
        .deadline(TIMEOUT)
        .ok()
        .map(drop)
}

/// Makes the Service `echo` a load balancer, and waits until the router reaches its IPv4 address.
fn expose(cluster: &SharedCluster, selector: &Value) -> Result<SocketAddr> {
    let mut service = echo_service(selector);
    service["spec"]["type"] = "LoadBalancer".into();
    cluster.kubectl().apply(service.to_string())?;
    let ip = Kubectl::retry(TIMEOUT, "an address", || {
        Ok(cluster
            .kubectl()
            .run("get service echo -o jsonpath={.status.loadBalancer.ingress[0].ip}")?
            .parse()?)
    })?;
    let address = SocketAddr::new(ip, ECHO_PORT);
    connect(cluster.kubernetes.fabric.space(), address)?;
    Ok(address)
}

/// Fails unless exactly one node has the address.
pub fn holder(cluster: &SharedCluster, address: IpAddr) -> Result<String> {
    let mut holders = Vec::new();
    for worker in &cluster.kubernetes.workers {
        if addresses(worker.node().space(), "eth0")?.contains(&format!("{address}/32")) {
            holders.push(worker.name().to_owned());
        }
    }
    ensure!(holders.len() == 1, "{holders:?}");
    Ok(holders.remove(0))
}
