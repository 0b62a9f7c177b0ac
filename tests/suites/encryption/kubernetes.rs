//! Keys in the annotations of Nodes, with a fake API server.
use std::net::SocketAddr;

use lab::Result;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Cluster, NODES, ping_all};
use lab::probe::Capture;

use crate::encryption::expect_encrypted;
use crate::encryption::rotation::rotate;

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
    rotate(&cluster.members[0])?;
    ping_all(&pods)?;
    expect_encrypted(capture, "Kubernetes")
}
