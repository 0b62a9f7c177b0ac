//! Keys in the annotations of Nodes, with a fake API server.
use std::net::SocketAddr;

use lab::Result;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Cluster, NODES};
use lab::probe::Capture;

use crate::encryption::changes::Traffic;
use crate::encryption::{ROTATED, expect_encrypted, wait_for_log};

/// The nodes have IPv4 pod CIDRs only. One of them replaces its key.
pub fn annotations_publish_the_keys() -> Result {
    let mut cluster = Cluster::new(
        "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\nencryption = \"required\"",
    )?;
    let nodes = NODES.map(|(name, endpoints, cidr)| {
        node(name, &endpoints.join(","), &format!("10.32.{cidr}.0/24"))
    });
    let server = SocketAddr::from(([192, 0, 1, 1], 8000));
    FakeApiServer::start_with(
        cluster.fabric.space(),
        server,
        nodes.into(),
        &FakeObjects::default(),
    )?;
    for member in &cluster.members {
        member
            .node
            .run(|| std::fs::write("/etc/heddle/kubeconfig", FakeApiServer::kubeconfig(server)))?;
    }
    let capture = Capture::start(cluster.fabric.space(), None)?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let traffic = Traffic::start(&pods, 0)?;
    cluster.members[0].heddle("rotate-key").ok()?;
    wait_for_log(&cluster.members[0], ROTATED)?;
    traffic.expect_no_loss("replacement of the key")?;
    expect_encrypted(capture, "Kubernetes")
}
