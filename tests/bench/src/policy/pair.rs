//! Two nodes of a cluster with few or thousands of pods and policies.
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Member, Placed};
use lab::probe::ping;
use lab::{Fabric, Result, wait};
use netlink::nft::Notifications;
use nix::poll::{PollFd, PollFlags, poll};
use serde_json::{Value, json};

use crate::packet::{TestPath, cable};
use crate::peers::TIMEOUT;
use crate::times::Times;

/// There is a policy for this number of pods.
pub const PODS_PER_POLICY: usize = 10;
const NAMESPACES: usize = 100;
/// Every pod with a number that this divides runs on the second measured node.
const LOCAL: usize = 101;
/// The time from the creation of a pod until the call of the plugins.
const REPORT_TIME: Duration = Duration::from_millis(20);
/// The kernel frees the memory of rules after an RCU grace period.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// Two nodes with a pod each. The pods are isolated by policies that allow each other and all other
/// pods.
pub struct Pair {
    pub members: Vec<Member>,
    pub objects: FakeObjects,
    /// From the client on the first node to the server on the second one.
    pub path: TestPath,
    pub client: IpAddr,
    _fabric: Fabric,
}

impl Pair {
    /// With this number of other pods in the cluster; `None` disables policies. `config` contains
    /// further keys for the daemons.
    pub fn new(pods: Option<usize>, config: &str) -> Result<Self> {
        Self::with_program(&fs::read(lab::find::heddle()?)?, pods, config)
    }

    /// The same with this program as the daemon.
    pub fn with_program(program: &[u8], pods: Option<usize>, config: &str) -> Result<Self> {
        let objects = FakeObjects::default();
        add_objects(&objects, pods.unwrap_or_default());
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        let config = format!(
            "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\nrouting = \"vxlan\"\nnetwork_policy = {}\n{config}",
            pods.is_some()
        );
        let mut members = Vec::new();
        for (name, host) in [("n1", 11), ("n2", 12)] {
            members.push(Member::new(&fabric, name, 1, host, &config)?);
        }
        cable(&fabric, [&members[0].node, &members[1].node])?;
        let nodes = [("n1", 1), ("n2", 2)].map(|(name, own)| {
            node(
                name,
                &format!("192.0.1.1{own}"),
                &format!("10.32.{own}.0/24"),
            )
        });
        let server = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 8001);
        for member in &mut members {
            let nodes = nodes.clone().into();
            FakeApiServer::start_with(member.node.space(), server, nodes, &objects)?;
            let kubeconfig = FakeApiServer::kubeconfig(server);
            member
                .node
                .run(|| std::fs::write("/etc/heddle/kubeconfig", kubeconfig))?;
            member.replace_program(program)?;
            member.start()?;
        }
        for member in &members {
            member.wait_ready(1)?;
        }
        let client = add_pod(&objects, &members[0], "default", "client")?;
        let server = add_pod(&objects, &members[1], "default", "server")?;
        wait::until(TIMEOUT, "allowed connection", || {
            ping(client.pod.space(), server.addresses[0])
        })?;
        let path = TestPath {
            name: "policy",
            from: client.pod.space().clone(),
            to: server.pod.space().clone(),
            address: server.addresses[0],
            service: None,
        };
        Ok(Self {
            members,
            objects,
            path,
            client: client.addresses[0],
            _fabric: fabric,
        })
    }

    pub fn stop(&mut self) -> Result {
        self.members
            .iter_mut()
            .try_for_each(|member| member.stop(false))
    }

    /// Stops the daemons, deletes the rules of the second node, and returns how much memory the
    /// kernel needed for them, in MiB.
    pub fn delete_rules(mut self) -> Result<f64> {
        self.stop()?;
        let before = kernel_memory()?;
        let space = self.members[1].node.space();
        sh(space, "nft delete table inet heddle_policy")?;
        thread::sleep(RELEASE_TIME);
        Ok(before - kernel_memory()?)
    }

    /// Measures ADD on the first node.
    pub fn add(&self, number: usize, times: &mut Times) -> Result {
        let (member, name) = (&self.members[0], format!("pod{number}"));
        let object = pod_object("default", &name, "client", member.node.name());
        self.objects.set("pods", object);
        let pod = member.node.pod(&name)?;
        // The API server reports a pod long before kubelet calls the plugins.
        thread::sleep(REPORT_TIME);
        let start = Instant::now();
        member.attach(&pod, &format!("IgnoreUnknown=1;K8S_POD_UID=default-{name}"))?;
        times.push(start.elapsed());
        member.delete_pod(&pod)?;
        self.objects.delete("pods", &format!("default/{name}"));
        Ok(())
    }

    /// Changes the address of a pod that the policies of the second node allow. Returns the time
    /// until its rules contain the change.
    pub fn change(&self, number: u8) -> Result<Duration> {
        let mut object = pod_object("default", "changed", "client", "n3");
        set_address(&mut object, [10, 32, 3, number].into());
        let mut events = self.members[1].node.run(Notifications::subscribe)?;
        let start = Instant::now();
        self.objects.set("pods", object);
        let mut is_changed = false;
        while !is_changed {
            ensure!(start.elapsed() < TIMEOUT, "the rules have not changed");
            let mut waiting = [PollFd::new(events.as_fd(), PollFlags::POLLIN)];
            poll(&mut waiting, 1_000_u16)?;
            events.drain(|_| is_changed = true)?;
        }
        Ok(start.elapsed())
    }
}

/// Starts a pod, whose label `app` is its name, as kubelet does.
pub fn add_pod(
    objects: &FakeObjects,
    member: &Member,
    namespace: &str,
    name: &str,
) -> Result<Placed> {
    let mut object = pod_object(namespace, name, name, member.node.name());
    objects.set("pods", object.clone());
    let args = format!("IgnoreUnknown=1;K8S_POD_UID={namespace}-{name}");
    let pod = member.add_pod_with_args(&format!("{namespace}-{name}"), &args)?;
    set_address(&mut object, pod.addresses[0]);
    objects.set("pods", object);
    Ok(pod)
}

/// The addresses of the other pods of the cluster, and whether they are on the node of the server.
pub fn others(pods: usize) -> impl Iterator<Item = (IpAddr, bool)> {
    (0..pods).map(|number| {
        let [.., high, low] = number.to_be_bytes();
        ([10, 33, high, low].into(), number % LOCAL == 0)
    })
}

/// Pods in several namespaces and policies that isolate them. The policies of the measured pods
/// allow all pods, so their sets contain all addresses.
fn add_objects(objects: &FakeObjects, pods: usize) {
    let app = |number: usize| format!("app{}", number % 10);
    let namespace = |number: usize| format!("ns{}", number % NAMESPACES);
    for number in 0..NAMESPACES.min(pods) {
        let metadata = json!({"name": namespace(number), "labels": {"team": app(number)}});
        objects.set("namespaces", json!({"metadata": metadata}));
    }
    objects.set("namespaces", json!({"metadata": {"name": "default"}}));
    for (number, (address, is_local)) in others(pods).enumerate() {
        let node = if is_local { "n2" } else { "n3" };
        let name = format!("pod{number}");
        let mut object = pod_object(&namespace(number), &name, &app(number / NAMESPACES), node);
        set_address(&mut object, address);
        objects.set("pods", object);
    }
    let peers = |apps: Value| {
        let selector =
            json!({"matchExpressions": [{"key": "app", "operator": "In", "values": apps}]});
        json!([{"namespaceSelector": {}, "podSelector": selector}])
    };
    for number in 0..pods / PODS_PER_POLICY {
        let spec = json!({
            "podSelector": {"matchLabels": {"app": app(number / NAMESPACES)}},
            "ingress": [{"from": peers(json!([app(number)])), "ports": [{"port": 80}]}],
        });
        let metadata = json!({"name": format!("p{number}"), "namespace": namespace(number)});
        objects.set(
            "networkpolicies",
            json!({"metadata": metadata, "spec": spec}),
        );
    }
    let all: Vec<String> = (0..10)
        .map(app)
        .chain(["client".into(), "server".into()])
        .collect();
    let spec = json!({
        "podSelector": {}, "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": peers(json!(all))}], "egress": [{"to": peers(json!(all))}],
    });
    let metadata = json!({"name": "all", "namespace": "default"});
    objects.set(
        "networkpolicies",
        json!({"metadata": metadata, "spec": spec}),
    );
}

pub fn pod_object(namespace: &str, name: &str, app: &str, node: &str) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "uid": format!("{namespace}-{name}"), "labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 80}]}]},
        "status": {"phase": "Pending"},
    })
}

pub fn set_address(pod: &mut Value, address: IpAddr) {
    pod["status"] = json!({"phase": "Running", "podIPs": [{"ip": address}]});
}

/// The memory that the kernel has allocated for its objects, in MiB.
fn kernel_memory() -> Result<f64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let sizes = text.lines().filter_map(|line| {
        let (name, size) = line.split_once(':')?;
        let is_counted = ["SUnreclaim", "VmallocUsed", "Percpu"].contains(&name);
        is_counted.then(|| size.split_whitespace().next()?.parse::<f64>().ok())?
    });
    Ok(sizes.sum::<f64>() / 1024.0)
}
