//! `podman run --dns`.

use std::net::{IpAddr, Ipv4Addr};

use lab::Result;
use lab::podman::IMAGE;
use lab::probe::dns::{Client, Server};

use super::{cluster_with_podman, free_addresses};
use crate::dns::testbed::wait_for_answer;

/// The container is created and started by separate commands, so `--dns` is not on the command line
/// of the podman process that starts it.
pub fn chosen_server_answers_for_other_names() -> Result {
    const ANSWER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 80);
    let (cluster, podman) = cluster_with_podman()?;
    let _server = Server::start(cluster.fabric.space(), "192.0.2.1", ANSWER)?;
    let [fixed, _] = free_addresses(&cluster.members[0])?;
    let create = format!("create --name app --network heddle --ip {fixed} --dns 192.0.2.1 {IMAGE}");
    podman.run(&Vec::from_iter(create.split(' ')))?;
    podman.run(&["start", "app"])?;
    let servers = podman.run(&["exec", "app", "cat", "/etc/resolv.conf"])?;
    let mut addresses = servers.split_whitespace().flat_map(str::parse::<IpAddr>);
    let first = addresses
        .next()
        .ok_or_else(|| anyhow::anyhow!("{servers}"))?;
    let client = Client::new(&podman.network_of("app")?, first)?;
    wait_for_answer(&client, "app.heddle.internal.", fixed)?;
    assert_eq!(client.resolve("wiki.corp.test.")?, [ANSWER]);
    podman
        .run(&["rm", "--force", "--time", "0", "app"])
        .map(drop)
}
