//! The daemon in a cluster of 5,000 nodes, which a fake API server serves.
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::kubernetes::{self, ApiResponse, FakeApiServer};
use lab::{Fabric, Result, inspect, soak, wait};
use serde_json::{Value, json};

const NODES: usize = 5_000;
/// The size of one Node as JSON, in bytes. kubelet lists the images of the node, which are most of
/// it.
const NODE_SIZE: usize = 16 << 10;
const MEMORY_LIMIT_MB: f64 = 35.0;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);

/// Each start of the daemon sends one list request, in pages, and one watch request.
pub fn daemon_handles_5000_nodes_in_bounded_memory() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let nodes = ApiResponse::Nodes((0..NODES).map(large_node).collect());
    let (api_server, mut member) = FakeApiServer::with_member(&fabric, &node_name(0), 11, nodes)?;
    let restarts = if soak::is_on() { 2 } else { 1 };
    for starts in 1..=1 + restarts {
        let start = Instant::now();
        member.start()?;
        wait::until(STARTUP_TIMEOUT, "routes to all nodes and a watch", || {
            let watches = api_server.request_counts().watches;
            ensure!(
                watches == starts,
                "{watches} watches after {starts} starts: {}",
                member.log()
            );
            let routes =
                inspect::ip(member.node.space(), "route show proto 176 type unicast")?.len();
            ensure!(routes == NODES - 1, "{routes} routes: {}", member.log());
            Ok(())
        })?;
        let duration = start.elapsed();
        let requests = api_server.request_counts();
        println!(
            "start {starts} with {NODES} Nodes of {} KB: routes to all after {:.1} s, memory {:.1} MB, peak {:.1} MB; {} lists of {} pages",
            NODE_SIZE >> 10,
            duration.as_secs_f64(),
            member.memory()?,
            member.peak_memory()?,
            requests.lists,
            requests.pages / requests.lists.max(1),
        );
        ensure!(
            member.peak_memory()? < MEMORY_LIMIT_MB,
            "more than {MEMORY_LIMIT_MB} MB"
        );
        ensure!(
            requests.lists == starts,
            "{} lists after {starts} starts",
            requests.lists
        );
        member.stop(starts == 1)?;
    }
    println!(
        "patches of the own Node: {}",
        api_server.request_counts().patches
    );
    Ok(())
}

fn node_name(number: usize) -> String {
    format!("node-{number:04}")
}

/// A Node with a /29 of 10.32.0.0/16, an endpoint behind the router, and as many images as its size
/// requires.
fn large_node(number: usize) -> (String, Value) {
    let first = u32::from_be_bytes([10, 32, 0, 0]) + u32::try_from(number * 8).unwrap_or_default();
    let cidr = format!("{}/29", Ipv4Addr::from(first));
    let endpoint = format!("198.18.{}.{}", number >> 8, number & 0xff);
    let (name, mut node) = kubernetes::node(&node_name(number), &endpoint, &cidr);
    node["metadata"]["uid"] = format!("00000000-0000-0000-0000-{number:012}").into();
    node["metadata"]["labels"] =
        json!({"kubernetes.io/os": "linux", "kubernetes.io/hostname": name});
    let mut images = Vec::new();
    let mut size = node.to_string().len();
    while size < NODE_SIZE {
        let image = json!({
            "names": [format!("registry.example/team/image-{}@sha256:{number:064x}", images.len())],
            "sizeBytes": 123_456_789,
        });
        size += image.to_string().len() + 1;
        images.push(image);
    }
    node["status"] = json!({
        "addresses": [{"type": "InternalIP", "address": endpoint}],
        "conditions": [{"type": "Ready", "status": "True"}],
        "images": images,
    });
    (name, node)
}
