//! podman's containers in further networks, with containers of `cnitool` on the other node.

use anyhow::Context;
use lab::Result;
use lab::failure::ensure_fails_with;
use lab::podman::IMAGE;
use lab::probe::{TcpEcho, exchange, ping};

use super::{HOST, cluster_with_podman, expect_no_container, free_addresses};
use crate::networks::boundaries::expect_datagram;
use crate::networks::containers::{Containers, Party, wait_for_matrix};

pub fn containers_join_several_networks() -> Result {
    let (cluster, podman) = cluster_with_podman()?;
    let run = |words: &str| podman.run(&Vec::from_iter(words.split(' ')));
    let (mut remote, outside) = (Containers::default(), cluster.fabric.space());
    for (name, networks) in [
        ("db", "back:internal"),
        ("proxy", "front"),
        ("plain", "heddle"),
    ] {
        remote.connect(&cluster.members[1], name, networks)?;
    }
    run("network create -d heddle --internal back")?;
    run("network create -d heddle front")?;
    ensure_fails_with(
        run("network create -d heddle my.net"),
        "not the name of a network",
    )?;
    let [fixed, _] = free_addresses(&cluster.members[0])?;
    for (words, networks, peer) in [
        (
            &*format!(
                "run -d --name app --cap-add NET_RAW -p 8080:80 --network back:ip={fixed} --network front {IMAGE}"
            ),
            "back:internal,front",
            "db",
        ),
        (
            "network connect heddle app",
            "back:internal,front,heddle",
            "plain",
        ),
        ("network disconnect front app", "back:internal,heddle", "db"),
        (
            "network connect front app",
            "back:internal,front,heddle",
            "proxy",
        ),
        ("network reload app", "back:internal,front,heddle", "proxy"),
        ("restart -t 0 app", "back:internal,front,heddle", "db"),
        ("network disconnect back app", "front,heddle", "proxy"),
        ("network disconnect front app", "heddle", "plain"),
    ] {
        let step = || -> Result {
            run(words)?;
            let app = podman.network_of("app")?;
            let format = "{{json .NetworkSettings.Networks}}";
            let interfaces = podman.run(&["inspect", "-f", format, "app"])?;
            let party = Party::new(&app, networks)?.inspected(&interfaces)?;
            wait_for_matrix(&[remote.parties()?, vec![party]].concat())?;
            run(&format!("exec app ping -c 1 {peer}"))?;
            let _server = TcpEcho::start(&app, "[::]:80".parse()?)?;
            exchange(outside, (HOST, 8080).into(), b"hello")?;
            expect_datagram(&app, "192.0.1.1", outside, true)
        };
        step().context(words.to_owned())?;
    }
    run(&format!("run -d --name worker --network back {IMAGE}"))?;
    let worker = podman.network_of("worker")?;
    expect_datagram(&worker, "192.0.1.1", outside, false)?;
    ping(&worker, "::1".parse()?)?;
    run("rm --force --time 0 app worker")?;
    expect_no_container(&cluster.members[0])
}
