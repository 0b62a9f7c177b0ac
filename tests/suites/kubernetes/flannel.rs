//! The commands of `docs/guides/migrate-from-flannel.md`, run literally on a cluster with 30 pods.
use std::fmt::Write;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::kubernetes::{CLUSTER_CIDRS, flannel};
use lab::probe::{Loss, LossMeter, TcpEcho, UdpEcho, exchange, ping};
use lab::{Need, Node, Result, find, guide, wait};
use serde_json::{Value, json};

use crate::shared_cluster::{NODES, Pod, Setup, SharedCluster, TIMEOUT, pod_spec, single_pod};

pub const NEEDS: [Need; 5] = [
    Need::Flannel,
    Need::Reference("bridge"),
    Need::Reference("host-local"),
    Need::Reference("portmap"),
    Need::Program("ip"),
];
const PODS: usize = 30;
/// The directory with `conf` and `kube-flannel.yml` in which the commands run.
const DIRECTORY: &str = "/run/checkout";
/// Between two datagrams to a pod.
const INTERVAL: Duration = Duration::from_millis(10);
/// The end of a command that is run once for each node.
const FOR_EACH_NODE: &str = " NODE\n";
const ECHO_PORT: u16 = 7002;
const HOST_PORT: u16 = 8090;

/// flannel is replaced by Heddle node by node, then Heddle by flannel. All pods keep running with
/// their addresses.
pub fn pods_stay_connected_during_the_migration_and_the_return() -> Result {
    let cluster = SharedCluster::without_heddle(Setup::Default)?;
    migrate(&cluster).with_context(|| cluster.diagnostics())
}

fn migrate(cluster: &SharedCluster) -> Result {
    let manifest = flannel::prepare(&cluster.kubernetes)?;
    let control = cluster.kubernetes.control_plane.node();
    let source = find::workspace().join("conf");
    sh(
        control.space(),
        &format!("mkdir {DIRECTORY}\ncp -r {} {DIRECTORY}", source.display()),
    )?;
    control.run(|| -> Result {
        fs::write(format!("{DIRECTORY}/kube-flannel.yml"), &manifest)?;
        // The step "Set cluster_cidrs".
        let file = format!("{DIRECTORY}/conf/kubernetes/flannel/config.yaml");
        let config = fs::read_to_string(&file)?;
        let ipv4_only = format!("{:?}", &CLUSTER_CIDRS[..1]);
        ensure!(config.contains(&ipv4_only), "no {ipv4_only} in {config}");
        let both = config.replace(&ipv4_only, &format!("{CLUSTER_CIDRS:?}"));
        Ok(fs::write(file, both)?)
    })?;
    let kubectl = cluster.kubectl();
    kubectl.apply(manifest)?;
    cluster.wait_until_ready()?;
    let pods = create_pods(cluster)?;
    expect_connected(&pods)?;
    create_pod(cluster, "by-flannel")?;

    let start = Instant::now();
    measure("flannel to Heddle", &pods, || {
        run_section(cluster, &pods, "Install Heddle")?;
        run_section(cluster, &pods, "Switch the nodes")
    })?;
    restart_flannel(cluster, NODES[2].0)?;
    cluster.expect_healthy_daemons()?;
    measure("the removal of flannel, and Helm", &pods, || {
        run_section(cluster, &pods, "Remove flannel")?;
        run_section(cluster, &pods, "Enforce NetworkPolicies")?;
        run_section(cluster, &pods, "Hand over to Helm")?;
        run_helm_commands_of_other_pages(cluster, &pods)
    })?;
    println!("migrated in {:.0} s", start.elapsed().as_secs_f64());
    expect_same_pods(cluster, &pods)?;
    for worker in &cluster.kubernetes.workers {
        let space = worker.node().space();
        let state = [
            ruleset(space)?,
            sh(space, "ip link; ip route; ls /etc/cni/net.d")?,
        ]
        .concat();
        let left = state
            .lines()
            .find(|line| line.to_lowercase().contains("flannel"));
        ensure!(left.is_none(), "{} still has {left:?}", worker.name());
    }
    expect_no_leftovers(cluster)?;
    delete_pod(cluster, "by-flannel")?;
    replace_pods(cluster, "heddle", &pods)?;
    create_pod(cluster, "by-heddle")?;

    let start = Instant::now();
    let go_back = || run_section(cluster, &pods, "Return to flannel");
    if accepts_overlapping_ipv6_routes()? {
        measure("Heddle to flannel", &pods, go_back)?;
    } else {
        println!("this kernel interrupts the traffic during the return, as the guide says");
        go_back()?;
    }
    println!("returned in {:.0} s", start.elapsed().as_secs_f64());
    expect_same_pods(cluster, &pods)?;
    delete_pod(cluster, "by-heddle")?;
    replace_pods(cluster, "flannel", &pods)
}

/// Whether the kernel accepts an `onlink` gateway to which a route on another link leads. flannel
/// adds such routes beside Heddle's.
fn accepts_overlapping_ipv6_routes() -> Result<bool> {
    let node = Node::new("probe")?;
    sh(
        node.space(),
        "ip link add ours up type veth peer theirs; ip link set theirs up; ip route add fd00:1::/64 dev ours",
    )?;
    let route = "ip route add fd00:1::/64 via fd00:1:: dev theirs onlink metric 9";
    Ok(sh(node.space(), route).is_ok())
}

/// Waits until the new pod has undone the switch of the node.
fn restart_flannel(cluster: &SharedCluster, node: &str) -> Result {
    let delete = format!("-n kube-flannel delete pods --field-selector spec.nodeName={node}");
    cluster.kubectl().command(&delete).deadline(TIMEOUT).ok()?;
    let space = cluster.kubernetes.worker(node).node().space();
    wait::until(TIMEOUT, "flannel's routes", || {
        let routes = sh(space, "ip route show dev flannel.1")?;
        ensure!(routes.lines().count() == NODES.len() - 1, "{routes}");
        Ok(())
    })
}

/// A change of a setting and an upgrade keep the settings on which flannel's pods depend.
fn run_helm_commands_of_other_pages(cluster: &SharedCluster, pods: &[Pod]) -> Result {
    let settings = || {
        cluster
            .kubectl()
            .run("-n heddle get configmap heddle -o jsonpath={.data}")
    };
    let before = settings()?;
    for (page, heading) in [
        ("docs/operate/kubernetes.md", "Change the configuration"),
        ("docs/operate/upgrade.md", "Upgrade on Kubernetes"),
    ] {
        let blocks = guide::blocks(page, heading, "sh")?;
        let block = blocks.iter().find(|block| block.starts_with("helm "));
        run_script(cluster, pods, block.context(page)?)?;
        assert_eq!(settings()?, before);
    }
    Ok(())
}

/// `heddle gc` keeps the leases of the pods that flannel has added.
fn expect_no_leftovers(cluster: &SharedCluster) -> Result {
    let kubectl = cluster.kubectl();
    for daemon in kubectl.list("-n heddle pods")? {
        let name = daemon["metadata"]["name"].as_str().unwrap_or_default();
        let left = kubectl.run(&format!(
            "-n heddle exec {name} -- /heddle gc --dry-run --json"
        ))?;
        ensure!(left.trim() == "[]", "{left}");
    }
    Ok(())
}

/// Creates a pod on n1 that the next network plugin has to delete.
fn create_pod(cluster: &SharedCluster, name: &str) -> Result {
    let pod = single_pod(name, NODES[0].0, host_port());
    cluster.kubectl().apply(pod.to_string())?;
    cluster.pods(&format!("app={name}"), 1).map(drop)
}

fn delete_pod(cluster: &SharedCluster, name: &str) -> Result {
    cluster
        .kubectl()
        .run(&format!("delete pod {name}"))
        .map(drop)
}

/// A container whose port [`ECHO_PORT`] is a host port.
fn host_port() -> Value {
    json!({"ports": [{"containerPort": ECHO_PORT, "hostPort": HOST_PORT}]})
}

/// Creates the pods that run during the whole test, the same number on each node.
fn create_pods(cluster: &SharedCluster) -> Result<Vec<Pod>> {
    let mut spec = pod_spec(json!({}));
    spec["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}},
    }]);
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "replicas": PODS,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": spec},
        },
    });
    cluster.kubectl().apply(deployment.to_string())?;
    cluster.pods("app=web", PODS)
}

/// Each pod with the one that has the same position on the next node.
fn pairs(pods: &[Pod]) -> impl Iterator<Item = (&Pod, &Pod)> {
    let next = pods.iter().cycle().skip(PODS / NODES.len());
    pods.iter().zip(next)
}

/// One pod of each node reaches all pods at all of their addresses.
fn expect_connected(pods: &[Pod]) -> Result {
    for from in pods.iter().step_by(PODS / NODES.len()) {
        for to in pods {
            for ip in to.ips {
                ping(&from.space, ip).with_context(|| format!("{} to {}", from.name, to.name))?;
            }
        }
    }
    Ok(())
}

/// Sends datagrams to each pod from another node while `body` runs, and prints the losses.
fn measure(name: &str, pods: &[Pod], body: impl FnOnce() -> Result) -> Result {
    let echoes = pods
        .iter()
        .map(|pod| UdpEcho::start(&pod.space, SocketAddr::new(pod.ip, 7001)));
    let echoes: Vec<UdpEcho> = echoes.collect::<Result<_>>()?;
    let meters = pairs(pods)
        .map(|(from, to)| LossMeter::start_at(INTERVAL, &from.space, SocketAddr::new(to.ip, 7001)));
    let meters: Vec<LossMeter> = meters.collect::<Result<_>>()?;
    let result = body();
    let stopping = meters
        .into_iter()
        .map(|meter| thread::spawn(|| meter.stop()));
    let stopping: Vec<_> = stopping.collect();
    let losses = stopping.into_iter().map(|thread| {
        let result = thread.join().ok();
        result.context("a loss meter panicked")?
    });
    let losses: Vec<Loss> = losses.collect::<Result<_>>()?;
    drop(echoes);
    let mut lines = String::new();
    for ((from, to), loss) in pairs(pods).zip(&losses) {
        if !loss.lost.is_empty() {
            let _ = writeln!(
                lines,
                "{} on {} -> {} on {}: {} of {} datagrams lost, longest gap {:.0} ms: {:?}",
                from.ip,
                from.node,
                to.ip,
                to.node,
                loss.lost.len(),
                loss.sent,
                loss.longest_gap.as_secs_f64() * 1e3,
                loss.lost
            );
        }
    }
    let lost: usize = losses.iter().map(|loss| loss.lost.len()).sum();
    let sent: usize = losses.iter().map(|loss| loss.sent).sum();
    println!("{name}: {lost} of {sent} datagrams to {PODS} pods lost");
    result?;
    ensure!(lost == 0, "{name}:\n{lines}");
    Ok(())
}

/// Runs the commands in the `sh` blocks of a section.
fn run_section(cluster: &SharedCluster, pods: &[Pod], heading: &str) -> Result {
    for block in guide::commands("migrate-from-flannel", heading)? {
        let scripts = match block.contains(FOR_EACH_NODE) {
            true => NODES
                .map(|(node, ..)| block.replace(FOR_EACH_NODE, &format!(" {node}\n")))
                .to_vec(),
            false => vec![block],
        };
        for script in scripts {
            run_script(cluster, pods, &script)?;
        }
    }
    Ok(())
}

/// Afterwards all pods must be connected, and `doctor` must accept each node.
fn run_script(cluster: &SharedCluster, pods: &[Pod], script: &str) -> Result {
    let start = Instant::now();
    let mut command = cluster
        .kubectl()
        .script(&format!("cd {DIRECTORY}\n{script}"));
    command.deadline(2 * TIMEOUT).ok()?;
    println!("{:.1} s: {}", start.elapsed().as_secs_f64(), script.trim());
    wait::until(TIMEOUT, "connected pods", || expect_connected(pods))
        .and_then(|()| cluster.expect_healthy_daemons())
        .with_context(|| script.to_owned())
}

/// The pods have not been replaced or restarted, and have their addresses.
fn expect_same_pods(cluster: &SharedCluster, before: &[Pod]) -> Result {
    let identity = |pod: &Pod| (pod.name.clone(), pod.ips);
    let now = cluster.pods("app=web", PODS)?;
    let [now, before] =
        [&now[..], before].map(|pods| pods.iter().map(identity).collect::<Vec<_>>());
    ensure!(now == before, "{now:?} instead of {before:?}");
    let restarts = cluster.kubectl().run(
        "get pods -l app=web -o jsonpath={.items[*].status.containerStatuses[*].restartCount}",
    )?;
    ensure!(restarts.split(' ').all(|count| count == "0"), "{restarts}");
    Ok(())
}

/// On each node, a new pod gets a free address and is connected, also by a host port. When it is
/// deleted, its lease ends.
fn replace_pods(cluster: &SharedCluster, name: &str, existing: &[Pod]) -> Result {
    for (node, ..) in NODES {
        let name = format!("{name}-{node}");
        cluster.with_objects(&[single_pod(&name, node, host_port())], || {
            let new = cluster.pods(&format!("app={name}"), 1)?.remove(0);
            let mut taken = existing.iter().flat_map(|pod| pod.ips);
            ensure!(!taken.any(|ip| new.ips.contains(&ip)), "{new:?}");
            for pod in existing {
                ping(&new.space, pod.ip)?;
            }
            let worker = cluster.kubernetes.worker(node);
            let host_port = SocketAddr::new(worker.address().parse()?, HOST_PORT);
            let _echo = TcpEcho::start(&new.space, SocketAddr::new(new.ip, ECHO_PORT))?;
            // The rules for the last pod with this port are deleted asynchronously.
            wait::until(TIMEOUT, "open host port", || {
                exchange(&existing[0].space, host_port, b"hello")
            })?;
            Ok(())
        })?;
        let expected = existing.iter().filter(|pod| pod.node == node);
        let expected: Vec<IpAddr> = expected.flat_map(|pod| pod.ips).collect();
        wait::until(TIMEOUT, "release of the address", || {
            let space = cluster.kubernetes.worker(node).node().space();
            let leases = sh(space, "cd /var/lib/cni/networks/cbr0; ls")?;
            let leases = leases
                .lines()
                .filter_map(|name| name.parse::<IpAddr>().ok());
            let other = leases.filter(|lease| !expected.contains(lease)).count();
            ensure!(other == 0, "{other} leases without a pod on {node}");
            Ok(())
        })?;
    }
    Ok(())
}
