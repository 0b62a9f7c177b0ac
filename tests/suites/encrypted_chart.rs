//! Encryption as it is shipped for Kubernetes: the chart with its default values, a real API
//! server, and two nodes with public addresses.
use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{ControlPlane, DaemonPod, PodTemplate, new_node};
use lab::overlay::{NEEDS, Placed, is_ready, ping_all};
use lab::probe::Capture;
use lab::{Case, Fabric, Need, Node, Result, cases, find, wait};
use serde_json::{Value, json};

use crate::encryption::expect_encrypted;

/// The names of the nodes, and their host numbers on switch 1.
const NODES: [(&str, u8); 2] = [("n1", 11), ("n2", 12)];
/// The pause between status queries. Each one starts a process, which competes with the daemons for
/// an emulated CPU.
const STATUS_PAUSE: Duration = Duration::from_secs(1);
const BLOCK_API_SERVER: &str =
    "nft 'add table inet lab; add chain inet lab in { type filter hook input priority 0; }
    add rule inet lab in tcp sport 6443 drop'";

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::Link("wireguard"),
        Need::Kubernetes,
        Need::Program("helm"),
        Need::Program("nft"),
    ];
    cases![NEEDS.into_iter().chain(needs); default_values_encrypt_and_rotation_needs_the_api_server]
}

fn default_values_encrypt_and_rotation_needs_the_api_server() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut control_plane = ControlPlane::without_controllers(&fabric)?;
    let chart = find::workspace().join("conf/helm/heddle").canonicalize()?;
    let mut helm = control_plane.kubectl().helm();
    helm.args(["install", "heddle"]).arg(chart).ok()?;
    let uids = create_objects(&control_plane)?;

    let capture = Capture::start(fabric.space(), None)?;
    let mut nodes = Vec::new();
    for (name, host) in NODES {
        let node = Node::new(name)?;
        fabric.join(&node, 1, host)?;
        let daemon = PodTemplate::for_node(&control_plane, name)?.start(&node)?;
        nodes.push((node, daemon));
    }
    let mut pods = Vec::new();
    for ((node, daemon), uid) in nodes.iter().zip(uids) {
        wait_for_tunnel(daemon).with_context(|| daemon.log())?;
        pods.push(add_pod(node, &uid).with_context(|| daemon.log())?);
    }
    ping_all(&pods)?;

    let (n1, n2) = (&nodes[0].1, &nodes[1].0);
    let output = n1.heddle("rotate-key").ok().with_context(|| n1.log())?;
    let key = public_key(n1)?;
    ensure!(output.contains(&key), "{output}");
    ping_all(&pods)?;

    let expect_refusal = |cause| {
        let output = n1.heddle("rotate-key").output()?;
        ensure!(
            !output.status.success() && output.stderr.contains(cause),
            "{output:?}"
        );
        assert_eq!(public_key(n1)?, key);
        ping_all(&pods)
    };
    sh(n2.space(), BLOCK_API_SERVER)?;
    expect_refusal("does not reach the daemon of n2")?;
    control_plane.kill_api_server();
    expect_refusal("cannot be published: the API server")?;
    expect_encrypted(capture, "the chart's default values")
}

/// Creates each Node, and a Pod with the same name on it. Returns the UIDs of the Pods.
fn create_objects(control_plane: &ControlPlane) -> Result<Vec<String>> {
    let mut items = vec![
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}),
    ];
    for (name, host) in NODES {
        let (_, mut node) = new_node(name, &format!("192.0.1.{host}"), host);
        node["metadata"] = json!({"name": name});
        items.push(node);
        items.push(json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"nodeName": name, "containers": [{"name": "web", "image": "web"}]},
        }));
    }
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    let mut create = control_plane
        .kubectl()
        .command("create --validate=false -f - -o");
    create.arg(r#"go-template={{if eq .kind "Pod"}}{{.metadata.uid}} {{end}}"#);
    let uids = create.stdin(list.to_string()).ok()?;
    let uids = Vec::from_iter(uids.split_whitespace().map(str::to_owned));
    ensure!(uids.len() == NODES.len(), "{uids:?}");
    Ok(uids)
}

fn wait_for_tunnel(daemon: &DaemonPod) -> Result {
    wait::until(wait::TIMEOUT, "an encrypted peer", || {
        sleep(STATUS_PAUSE);
        let status = status(daemon)?;
        let mut peers = status["peers"].as_object().context("no peers")?.values();
        ensure!(
            is_ready(&status, 1) && peers.all(|peer| peer["path"] == "wireguard"),
            "{status:#}"
        );
        Ok(())
    })
}

/// Calls the plugins that the init container has installed, as the runtime does.
fn add_pod(node: &Node, uid: &str) -> Result<Placed> {
    wait::until(wait::TIMEOUT, "conflist", || {
        Ok(node.run(|| fs::metadata("/etc/cni/net.d/10-heddle.conflist"))?)
    })?;
    let name = node.name();
    let pod = node.pod(name)?;
    let args =
        format!("IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME={name};K8S_POD_UID={uid}");
    let addresses = lab::overlay::attach(node, &pod, &args)?;
    Ok(Placed { pod, addresses })
}

fn status(daemon: &DaemonPod) -> Result<Value> {
    let output = daemon.heddle("status --json").output()?;
    serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))
}

fn public_key(daemon: &DaemonPod) -> Result<String> {
    let status = status(daemon)?;
    let key = status["encryption"]["public_key"].as_str();
    Ok(key.context("no public key")?.to_owned())
}
