//! What the scripts of an image see, compared with a container of the bridge driver.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::docker::IMAGE;
use lab::inspect::{ip, sh};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Result, wait};
use serde_json::Value;

use super::site::{ROUTER, Site};
use crate::docker::networks::CREATE;

/// The driver needs an event of Docker for the ports.
const SETTLING: Duration = Duration::from_secs(10);
const PORT: &str = "-p 8080:80";
const IN_THE_LAN: &str =
    "-o parent=eth0 --subnet 192.0.1.0/24 --gateway 192.0.1.1 --ip-range 192.0.1.128/28";

pub fn containers_look_the_same_as_with_the_bridge_driver() -> Result {
    let mut stories = Vec::new();
    for ports in ["", PORT] {
        stories.push(format!("{ports} --network @a, connect @b, disconnect @a"));
        stories.push(format!("{ports} --network @a --network @b --network @c"));
    }
    compare(&Site::new(1)?, &stories)
}

pub fn extra_bridge_network_works_as_with_the_bridge_driver() -> Result {
    compare_beside("bridge", "")
}

pub fn extra_macvlan_network_works_as_with_the_bridge_driver() -> Result {
    compare_beside("macvlan", IN_THE_LAN)
}

pub fn extra_ipvlan_network_works_as_with_the_bridge_driver() -> Result {
    compare_beside("ipvlan", IN_THE_LAN)
}

fn compare_beside(driver: &str, options: &str) -> Result {
    let site = Site::new(1)?;
    let other = format!("other-{driver}");
    let docker = &site.hosts[0].docker;
    docker.run(&format!("network create -d {driver} {options} {other}"))?;
    let mut stories = Vec::new();
    for ports in ["", PORT] {
        stories.push(format!(
            "{ports} --network name=@a,gw-priority=1 --network {other}, disconnect @a"
        ));
        stories.push(format!(
            "{ports} --network @a, connect --gw-priority 1 {other}, disconnect {other}"
        ));
    }
    compare(&site, &stories)
}

/// Swarm's overlays need the interface that the driver unplugs.
pub fn container_of_an_overlay_gets_its_gateway_back() -> Result {
    let site = Site::new(1)?;
    let docker = &site.hosts[0].docker;
    docker.run("swarm init --advertise-addr 192.0.1.11")?;
    docker.run("network create -d overlay --attachable --subnet 172.29.0.0/24 plain")?;
    docker.run(&format!(
        "run -d --name box {PORT} --network heddle --network plain {IMAGE} sleep 600"
    ))?;
    docker.run("network disconnect heddle box")?;
    let inside = docker.network_of("box")?;
    let _server = TcpEcho::start(&inside, "0.0.0.0:80".parse()?)?;
    wait::until(wait::TIMEOUT, "the route and the port", || {
        ping(&inside, ROUTER[0].parse()?)?;
        exchange(site.router(), "192.0.1.11:8080".parse()?, b"x").map(drop)
    })
}

/// A story has the options of `docker run`, and then changes of the networks. `@` stands for the
/// driver. After each step, all that holds with the bridge has to hold with Heddle.
fn compare(site: &Site, stories: &[String]) -> Result {
    let docker = &site.hosts[0].docker;
    for name in ["a", "b", "c"] {
        docker.run(&format!("network create bridge.{name}"))?;
        docker.run(&format!("{CREATE} heddle-{name}"))?;
    }
    let mut differences = Vec::new();
    for story in stories {
        let mut expected = Vec::new();
        for prefix in ["bridge.", "heddle-"] {
            for (number, step) in story.replace('@', prefix).split(", ").enumerate() {
                let command = match number {
                    0 => format!("run -d --name box {step} {IMAGE} sleep 600"),
                    _ => format!("network {step} box"),
                };
                docker.run(&command).with_context(|| docker.logs())?;
                let observe = || observe(site, prefix, story.contains(PORT));
                let Some(expected) = expected.get(number) else {
                    expected.push(observe()?);
                    continue;
                };
                let equal = wait::until(SETTLING, "equal view", || {
                    let found = observe()?;
                    ensure!(found.is_superset(expected), "lacks {:?}", expected - &found);
                    Ok(())
                });
                if let Err(error) = equal {
                    differences.push(format!("{story}: step {number}: {error:#}"));
                }
            }
            docker.run("rm -f box")?;
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// docs/guides/docker.md lists what is left out for a container with ports.
fn observe(site: &Site, prefix: &str, has_port: bool) -> Result<BTreeSet<String>> {
    let host = &site.hosts[0];
    let inside = host.docker.network_of("box")?;
    let inspection: Value = serde_json::from_str(&host.docker.run("inspect box")?)?;
    let settings = &inspection[0]["NetworkSettings"];
    let networks = settings["Networks"].as_object().context("networks")?;
    let is_mixed = networks.keys().any(|name| !name.starts_with(prefix));
    let mut links = ip(&inside, "-4 address")?;
    links.retain(|link| link["ifname"] != "lo");
    let network_of = |link: &Value| {
        let found = networks
            .iter()
            .find(|(_, it)| it["IPAddress"] == link["addr_info"][0]["local"]);
        found.map(|(name, _)| {
            if name.starts_with(prefix) {
                "own"
            } else {
                name
            }
        })
    };
    let up = ip(&inside, "link show up")?;
    let names: BTreeSet<_> = up
        .iter()
        .filter_map(|link| link["ifname"].as_str())
        .collect();
    let routes = ip(&inside, "-4 route show default")?;
    let mut facts = BTreeSet::from([
        format!("{} interfaces", names.len()),
        format!("{} default routes", routes.len()),
    ]);
    // Docker connects the networks of `run` in a random order, so a remaining name can be any.
    if names.len() > 2 || !is_mixed {
        facts.insert(format!("{names:?}"));
    }
    let mut note = |fact: &str, holds: bool| {
        if holds {
            facts.insert(fact.to_owned());
        }
    };
    note(
        "the first address is a network's",
        network_of(&links[0]).is_some(),
    );
    note(
        "reaches the outside",
        ping(&inside, ROUTER[0].parse()?).is_ok(),
    );
    if let Some(route) = routes.first() {
        let link = links.iter().find(|link| link["ifname"] == route["dev"]);
        let network = link.and_then(network_of);
        note(&format!("default route in {network:?}"), true);
        let change = format!(
            "ip route change default via {} dev {}",
            route["gateway"], route["dev"]
        );
        if !(has_port && is_mixed && network == Some("own")) {
            note(
                "metric 0",
                route["metric"].is_null() && sh(&inside, &change).is_ok(),
            );
        }
    }
    if has_port {
        let _server = TcpEcho::start(&inside, "0.0.0.0:80".parse()?)?;
        for (client, server) in [
            (&host.space, "127.0.0.1:8080"),
            (site.router(), "192.0.1.11:8080"),
        ] {
            note(server, exchange(client, server.parse()?, b"x").is_ok());
        }
        let has_vlan = networks.keys().any(|name| name.ends_with("vlan"));
        note(
            "the port is listed",
            !has_vlan && settings["Ports"]["80/tcp"].is_array(),
        );
    } else {
        note(
            "gateways are listed",
            networks.values().all(|it| it["Gateway"] != ""),
        );
    }
    Ok(facts)
}
