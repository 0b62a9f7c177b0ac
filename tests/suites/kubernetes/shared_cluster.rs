//! The cluster that the cases of a group share: three nodes, the third behind the router, with
//! Heddle installed.
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::kubernetes::{API_SERVER_IP, BUSYBOX, Cluster, Kubectl, Worker};
use lab::probe::{TcpEcho, UdpEcho, ping};
use lab::{Result, Snapshot, Space, find, inspect, oci, wait};
use serde_json::{Value, json};

/// The nodes: name, switch, host number on that switch.
pub const NODES: [(&str, u8, u8); 3] = [("n1", 1, 11), ("n2", 1, 12), ("n3", 2, 13)];
/// A second version of the Heddle image, which differs only in a label.
pub const NEXT_IMAGE: &str = "localhost/heddle:next";
/// The upper bound for everything that Kubernetes does asynchronously. Usually this takes a few
/// seconds; on a machine with other load it can take a minute.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// How Heddle is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// From `conf/kubernetes/base`, beside kube-proxy.
    Default,
    /// The same with `flow_history`.
    FlowHistory,
    /// From the chart, with Services, in a cluster that never has kube-proxy.
    Services,
    /// The same with a pool for load balancers. All nodes are in the segment of the pool, so that
    /// each can announce an address with the policy `Local`.
    LoadBalancers,
    /// From the chart, with such a pool and egress addresses, beside kube-proxy.
    Egress,
}

/// The cluster, and the time that the installation of Heddle took.
#[derive(Debug)]
pub struct SharedCluster {
    /// The nodes and the control plane.
    pub kubernetes: Cluster,
    setup: Setup,
    /// The state of each node before Heddle was installed.
    pub initial_state: Vec<Snapshot>,
    /// From the start of the installation until all nodes were ready.
    pub ready_after: Duration,
    /// From the start of the installation until the first packet between pods of different nodes.
    pub connected_after: Duration,
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub name: String,
    pub node: String,
    /// Its primary address, an IPv4 address.
    pub ip: IpAddr,
    /// All of its addresses, IPv4 first.
    pub ips: [IpAddr; 2],
    /// Its network namespace.
    pub space: Space,
}

impl Pod {
    /// Starts echo servers for TCP and UDP on a port of each of the pod's addresses. They stop when
    /// dropped.
    pub fn echo_servers(&self, port: u16) -> Result<Vec<(TcpEcho, UdpEcho)>> {
        let start = |ip| {
            let address = SocketAddr::new(ip, port);
            let tcp = TcpEcho::start(&self.space, address)?;
            Ok((tcp, UdpEcho::start(&self.space, address)?))
        };
        self.ips.into_iter().map(start).collect()
    }
}

/// A directory or file of `conf/kubernetes`.
pub fn conf(name: &str) -> PathBuf {
    let conf = find::workspace().join("conf/kubernetes").join(name);
    conf.canonicalize().unwrap_or(conf)
}

impl SharedCluster {
    /// Starts a cluster, and installs Heddle.
    pub fn start(setup: Setup) -> Result<SharedCluster> {
        let mut cluster = Self::without_heddle(setup)?;
        cluster.install().with_context(|| cluster.diagnostics())?;
        Ok(cluster)
    }

    /// Starts a cluster whose nodes have Heddle's images, but no pod network.
    pub fn without_heddle(setup: Setup) -> Result<SharedCluster> {
        let one_lan = NODES.map(|(name, _, host)| (name, 1, host));
        let kubernetes = match setup {
            Setup::Default | Setup::FlowHistory => Cluster::start(&NODES)?,
            Setup::Services => Cluster::start_prepared(&NODES, Worker::disable_kube_proxy)?,
            Setup::LoadBalancers => Cluster::start_prepared(&one_lan, Worker::disable_kube_proxy)?,
            Setup::Egress => Cluster::start(&one_lan)?,
        };
        import_heddle_images(&kubernetes.workers)?;
        Self::of(kubernetes, setup)
    }

    /// A running cluster without a pod network.
    pub fn of(kubernetes: Cluster, setup: Setup) -> Result<SharedCluster> {
        for worker in &kubernetes.workers {
            if worker.has_kube_proxy() {
                wait_for_kube_proxy(worker)?;
            }
        }
        let initial_state = kubernetes.workers.iter().map(snapshot);
        Ok(SharedCluster {
            initial_state: initial_state.collect::<Result<_>>()?,
            kubernetes,
            setup,
            ready_after: Duration::ZERO,
            connected_after: Duration::ZERO,
        })
    }

    fn install(&mut self) -> Result {
        let pool = json!({"name": "lab", "addresses": ["192.0.1.200-192.0.1.239", "fd00:1::200-fd00:1::239"]});
        match self.setup {
            Setup::Default | Setup::FlowHistory => self.install_heddle(),
            Setup::Services => self.install_without_kube_proxy(json!({})),
            Setup::LoadBalancers => self.install_without_kube_proxy(json!({
                "loadBalancer": {"enabled": true, "pools": [pool]}, "config": {"routing": "vxlan"},
                // One of Kubernetes' own tests has an external IP in this range.
                "services": {"externalIPRanges": ["203.0.113.0/24"]},
            })),
            Setup::Egress => self.install_chart(&json!({
                "loadBalancer": {"enabled": true, "pools": [pool], "egress": true},
            })),
        }
    }

    /// Installs the chart with Services and further values.
    fn install_without_kube_proxy(&mut self, mut values: Value) -> Result {
        values["services"]["enabled"] = json!(true);
        values["apiServers"] = json!([format!("https://{API_SERVER_IP}:6443")]);
        self.install_chart(&values)
    }

    fn install_chart(&mut self, values: &Value) -> Result {
        self.install_by(|kubectl| {
            let mut helm = kubectl.helm();
            helm.args(["install", "heddle", "--values", "-"])
                .arg(conf("../helm/heddle"));
            helm.stdin(values.to_string()).ok().map(drop)
        })
    }

    /// Installs Heddle from `conf/kubernetes/base`, with the configuration of the setup.
    pub fn install_heddle(&mut self) -> Result {
        const FIRST_KEY: &str = "    membership = ";
        let mut manifest = self
            .kubectl()
            .run(&format!("kustomize {}", conf("base").display()))?;
        if self.setup == Setup::FlowHistory {
            let keys = format!("    flow_history = true\n{FIRST_KEY}");
            manifest = manifest.replacen(FIRST_KEY, &keys, 1);
        }
        self.install_by(|kubectl| kubectl.apply(manifest))
    }

    /// Creates a DaemonSet of web servers and calls `install`. Waits until every node is ready, a
    /// packet has passed between pods of different nodes, and the rollout is complete.
    pub fn install_by(&mut self, install: impl FnOnce(&Kubectl) -> Result) -> Result {
        let kubectl = self.kubectl();
        kubectl.apply(daemon_set("web", json!({})).to_string())?;
        let start = Instant::now();
        install(&kubectl)?;
        self.wait_until_ready()?;
        self.ready_after = start.elapsed();
        let pods = self.web_pods()?;
        wait::until(TIMEOUT, "packet between pods of different nodes", || {
            ping(&pods[0].space, pods[2].ip)
        })?;
        self.connected_after = start.elapsed();
        self.wait_for_rollout()
    }

    /// Waits until all pods of the Heddle DaemonSet are updated and available.
    pub fn wait_for_rollout(&self) -> Result {
        let seconds = 2 * TIMEOUT.as_secs();
        let args = format!("-n heddle rollout status daemonset heddle --timeout={seconds}s");
        let mut status = self.kubectl().command(&args);
        status.deadline(3 * TIMEOUT).ok().map(drop)
    }

    /// `kubectl` with the credentials of the cluster's administrator.
    pub fn kubectl(&self) -> Kubectl {
        self.kubernetes.kubectl()
    }

    /// Waits until every Node is ready and its condition NetworkUnavailable is False.
    pub fn wait_until_ready(&self) -> Result {
        let all_ready = |nodes: &Value| {
            let nodes = nodes["items"].as_array().map_or(&[][..], Vec::as_slice);
            nodes.len() == NODES.len()
                && nodes.iter().all(|node| {
                    condition(node, "Ready") == "True"
                        && condition(node, "NetworkUnavailable") == "False"
                })
        };
        self.kubectl()
            .wait_for(TIMEOUT, "nodes", all_ready)
            .map(drop)
    }

    /// The pods of the DaemonSet `web`, one for each node, in the order of [`NODES`].
    pub fn web_pods(&self) -> Result<Vec<Pod>> {
        self.pods("app=web", NODES.len())
    }

    /// Waits until `count` pods with a label run, and returns them sorted by node and name.
    pub fn pods(&self, label: &str, count: usize) -> Result<Vec<Pod>> {
        let kubectl = self.kubectl();
        // After a restart the API server can report a container that no longer exists, so the
        // lookup is retried too.
        Kubectl::retry(TIMEOUT, &format!("{count} pods with {label}"), || {
            let items = kubectl.list(&format!("pods -l {label}"))?;
            let is_running = |pod: &&Value| {
                pod["status"]["containerStatuses"][0]["ready"] == true
                    && pod["metadata"]["deletionTimestamp"].is_null()
            };
            let running = items.iter().filter(is_running).count();
            ensure!(
                running == count && items.len() == count,
                "{running} of {} pods run",
                items.len()
            );
            let pods = items.iter().map(|item| self.pod(item));
            let mut pods = pods.collect::<Result<Vec<Pod>>>()?;
            pods.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
            Ok(pods)
        })
    }

    fn pod(&self, object: &Value) -> Result<Pod> {
        let text = |pointer: &str| {
            object
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let [v4, v6] = [0, 1].map(|n| text(&format!("/status/podIPs/{n}/ip")).parse());
        let ips: [IpAddr; 2] = [v4.context("IPv4 address")?, v6.context("IPv6 address")?];
        let node = text("/spec/nodeName").to_owned();
        let container =
            text("/status/containerStatuses/0/containerID").trim_start_matches("containerd://");
        Ok(Pod {
            name: text("/metadata/name").to_owned(),
            ip: ips[0],
            ips,
            space: self.kubernetes.worker(&node).container(container)?,
            node,
        })
    }

    /// Creates these objects, runs `body`, and deletes the objects.
    pub fn with_objects(&self, objects: &[Value], body: impl FnOnce() -> Result) -> Result {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        self.kubectl().apply(list.clone())?;
        let result = body();
        // The API server can reject requests while the machine is overloaded, for example by many
        // pods.
        let deleted = Kubectl::retry(TIMEOUT, "deletion of the objects", || {
            let mut delete = self
                .kubectl()
                .command("delete --wait=true --ignore-not-found -f -");
            delete.deadline(TIMEOUT).stdin(list.clone()).ok().map(drop)
        });
        result.and(deleted)
    }

    /// Waits until `heddle doctor` succeeds in each daemon's pod.
    pub fn expect_healthy_daemons(&self) -> Result {
        let kubectl = self.kubectl();
        Kubectl::retry(TIMEOUT, "success of doctor", || {
            let daemons =
                kubectl.run("-n heddle get pods -l app.kubernetes.io/name=heddle -o name")?;
            for daemon in daemons.lines() {
                kubectl.run(&format!("-n heddle exec {daemon} -- /heddle doctor"))?;
            }
            Ok(())
        })
    }

    /// Logs, objects and warnings, for error messages.
    pub fn diagnostics(&self) -> String {
        let kubectl = self.kubectl();
        let output = |args: &str| match kubectl.output(args) {
            Ok(output) => format!("\n--- kubectl {args}\n{}{}", output.stdout, output.stderr),
            Err(error) => format!("\n--- kubectl {args}\n{error:#}"),
        };
        [
            self.kubernetes.logs(),
            output("get nodes,pods -A -o wide"),
            output("-n heddle logs -l app.kubernetes.io/name=heddle --all-containers --prefix --tail=10"),
            output("get events -A --field-selector type=Warning,reason!=InvalidDiskCapacity"),
        ]
        .concat()
    }
}

/// Imports the Heddle image into every node, with its own name and as [`NEXT_IMAGE`].
pub fn import_heddle_images(workers: &[Worker]) -> Result {
    let directory = tempfile::tempdir()?;
    for (file, name) in [("current.tar", oci::HEDDLE), ("next.tar", NEXT_IMAGE)] {
        let file = directory.path().join(file);
        let mut image = oci::heddle()?;
        image
            .labels
            .push(("org.opencontainers.image.ref.name", name.to_owned()));
        // As in a release, the archive is for several machines.
        oci::write(&file, name, &[("aarch64", &image), ("x86_64", &image)])?;
        workers
            .iter()
            .try_for_each(|worker| worker.import_image(&file))?;
    }
    Ok(())
}

/// The status of a Node's condition, or `absent`.
pub fn condition<'a>(node: &'a Value, kind: &str) -> &'a str {
    let conditions = node["status"]["conditions"].as_array();
    let found = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition["type"] == kind);
    found
        .and_then(|condition| condition["status"].as_str())
        .unwrap_or("absent")
}

/// A DaemonSet of the web servers of [`pod_spec`].
pub fn daemon_set(name: &str, container: Value) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod_spec(container)},
        },
    })
}

/// A pod without a controller, on a given node. Its label `app` is its name.
pub fn single_pod(name: &str, node: &str, container: Value) -> Value {
    let mut spec = pod_spec(container);
    spec["nodeName"] = node.into();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
        "spec": spec,
    })
}

/// The specification of a pod with a web server that responds with the pod's name. The keys of
/// `container` replace those of its container.
pub fn pod_spec(container: Value) -> Value {
    let mut web_server = json!({
        "name": "web", "image": BUSYBOX, "imagePullPolicy": "Never",
        "command": ["sh", "-c", "mkdir /www; hostname >/www/index.html; echo serving; exec httpd -f -p 80 -h /www"],
    });
    for (key, value) in container.as_object().into_iter().flatten() {
        web_server[key] = value.clone();
    }
    json!({"terminationGracePeriodSeconds": 0, "containers": [web_server]})
}

/// A [`snapshot`] must contain the chains and sysctls of kube-proxy, which writes each family on
/// its own.
pub fn wait_for_kube_proxy(worker: &Worker) -> Result {
    wait::until(TIMEOUT, "rules of kube-proxy", || {
        let rules = inspect::ruleset(worker.node().space())?;
        ensure!(rules.contains("KUBE-SEP"), "none on {}", worker.name());
        let ipv6 = inspect::sh(worker.node().space(), "ip6tables-save -t nat")?;
        ensure!(
            ipv6.contains("-A KUBE-POSTROUTING"),
            "none for IPv6 on {}",
            worker.name()
        );
        Ok(())
    })
}

/// The state of a node that Heddle can change, without the rules of kubelet and kube-proxy, which
/// change at any time.
pub fn snapshot(worker: &Worker) -> Result<Snapshot> {
    let roots = ["/etc/cni", "/opt/cni", "/var/lib/cni"];
    let snapshot = Snapshot::with_files(worker.node().space(), &roots)?;
    Ok(snapshot.without(&["KUBE-", "kube-proxy", "kubernetes"]))
}

/// As [`snapshot`], without the routes to other nodes. They change at any time, when a path without
/// VXLAN is found or fails.
pub fn snapshot_without_peers(worker: &Worker) -> Result<Snapshot> {
    Ok(snapshot(worker)?.without(&["\"nhid\""]))
}
