//! The network driver for podman 5: with podman and netavark as `heddle install` sets them up, and
//! with requests that podman does not send on demand.
mod chosen_servers;
mod networks;
mod requests;
mod upgrade;

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::inspect::{ruleset, sh};
use lab::overlay::{Cluster, Member, NEEDS, gossip_config};
use lab::podman::{self, IMAGE, Podman};
use lab::probe::{TcpEcho, UdpEcho, exchange, exchange_datagram};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, find, wait};

use crate::host::preference::set_preference;

const MAC: &str = "02:00:00:00:00:05";
/// The address of n1, which runs podman.
const HOST: [u8; 4] = [192, 0, 1, 11];

pub fn cases() -> Vec<Case> {
    let programs = ["ip", "nft"].map(Need::Program);
    cases![
        NEEDS.into_iter().chain(programs);
        containers_are_connected_from_installation_to_removal: podman::NEEDS_5,
        chosen_servers::chosen_server_answers_for_other_names: podman::NEEDS_5,
        networks::containers_join_several_networks: podman::NEEDS_5,
        upgrade::previous_ports_survive_upgrade_and_return: podman::NEEDS_5.into_iter().chain([Need::Release(PREVIOUS)]),
        requests::failures_leave_nothing_behind,
        requests::setup_at_boot_waits_for_the_daemon,
    ]
}

/// Two nodes, the first with podman and the driver.
fn cluster_with_podman() -> Result<(Cluster, Podman)> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.members.remove(1);
    cluster.start()?;
    cluster.ready()?;
    let host = &cluster.members[0];
    // The installer writes to this directory, which nodes share with the host.
    sh(host.node.space(), "mount -t tmpfs lab /usr/local")?;
    let output = install(host, &format!("--from {}", find::heddle_cni()?.display()))?;
    ensure!(output.contains("\"heddle\" for podman 5"), "{output}");
    let podman = Podman::version_5(&host.node)?;
    Ok((cluster, podman))
}

fn containers_are_connected_from_installation_to_removal() -> Result {
    let (cluster, podman) = cluster_with_podman()?;
    let (host, other) = (&cluster.members[0], &cluster.members[1]);
    set_preference(host, true)?;
    let db = other.add_pod_with_args("db", "IgnoreUnknown=1;K8S_POD_NAME=db")?;

    let [v4, v6] = free_addresses(host)?;
    let options = format!(
        "run --detach --name Web --network heddle --cap-add NET_RAW --ip {v4} --ip6 {v6} --mac-address {MAC} \
         --publish 8080-8081:80-81 --publish 0.0.0.0:5353:53/udp --network-alias web --network-alias"
    );
    let options: Vec<_> = options.split(' ').chain(["my api", IMAGE]).collect();
    podman.run(&options)?;
    let web = podman.network_of("Web")?;
    let _servers = (
        TcpEcho::start(&web, "[::]:81".parse()?)?,
        UdpEcho::start(&web, "[::]:53".parse()?)?,
    );
    for round in ["run", "network reload"] {
        let shown = sh(&web, "ip address show dev eth0")?;
        let inspected = podman.run(&["inspect", "Web"])?;
        for part in [&v4.to_string(), &v6.to_string(), MAC] {
            ensure!(shown.contains(part), "{round}: no {part} in {shown}");
            ensure!(inspected.contains(part), "{round}: {inspected}");
        }
        ensure!(shown.contains("deprecated"), "{round}: {shown}");
        exchange(other.node.space(), (HOST, 8081).into(), b"hello").context(round)?;
        exchange_datagram(other.node.space(), (HOST, 5353).into(), b"hello").context(round)?;
        for address in [v4, v6] {
            exchange(db.pod.space(), SocketAddr::new(address, 81), b"hello").context(round)?;
        }
        // A published port 53 does not take the queries for the node's name server.
        for name in ["db", "my-api.heddle.internal"] {
            wait::until(wait::TIMEOUT, name, || {
                podman.run(&["exec", "Web", "ping", "-c", "1", name])
            })?;
        }
        if round == "run" {
            podman.run(&["network", "reload", "Web"])?;
        }
    }
    wait_for_names(other, |names| {
        let lines = names.lines().filter(|line| line.starts_with("web"));
        lines.filter(|line| line.contains(&v4.to_string())).count() == 1
    })?;
    let pods = host.heddle("pods").ok()?;
    ensure!(pods.contains("Web "), "{pods}");
    let leftovers = host.heddle("gc --dry-run").ok()?;
    ensure!(!leftovers.contains(&v4.to_string()), "{leftovers}");

    let subnet = "network create --driver heddle --subnet 10.9.0.0/24 second";
    let refused = podman.run(&subnet.split(' ').collect::<Vec<_>>());
    let message = format!("{:#}", refused.err().context("--subnet was accepted")?);
    ensure!(message.contains("does not support --subnet"), "{message}");
    podman.run(&["network", "create", "--driver", "heddle", "second"])?;
    podman.run(&["network", "disconnect", "heddle", "Web"])?;
    podman.run(&["network", "connect", "--alias", "moved", "second", "Web"])?;
    wait_for_names(other, |names| {
        names.contains("moved") && !names.contains("my-api")
    })?;

    podman.run(&["rm", "--force", "--time", "0", "Web"])?;
    expect_no_container(host)?;
    wait_for_names(other, |names| !names.contains("web"))?;
    install(host, "--uninstall")?;
    let files = "find /usr/local /etc/containers -mindepth 1 -name '*heddle*'";
    let remains = sh(host.node.space(), files)?;
    ensure!(remains.is_empty(), "{remains}");
    Ok(())
}

/// Runs `heddle install` where it finds podman 5 and no other runtime.
fn install(member: &Member, options: &str) -> Result<String> {
    // These select and contain directories of the host.
    let hide = "for dir in /etc/containerd /etc/crio /etc/nomad.d /usr/lib/cni /usr/libexec/cni; do
        ! test -d $dir || mount -t tmpfs lab $dir
    done";
    sh(member.node.space(), hide)?;
    let mut command = member.heddle(&format!("install {options}"));
    command.env("PATH", podman::directory_5()?).ok()
}

/// An address in each CIDR of the node.
fn free_addresses(member: &Member) -> Result<[IpAddr; 2]> {
    let cidrs: [IpNetwork; 2] = serde_json::from_value(member.status()?["pod_cidrs"].clone())?;
    let [v4, v6] = cidrs.map(|cidr| cidr.iter().nth(50).context("a small CIDR"));
    Ok([v4?, v6?])
}

fn wait_for_names(member: &Member, is_expected: impl Fn(&str) -> bool) -> Result {
    wait::until(wait::TIMEOUT, "the names", || {
        let names = member.heddle("names").ok()?;
        ensure!(is_expected(&names), "{names}");
        Ok(())
    })
}

/// No lease, name, cached result, link or published port remains.
fn expect_no_container(member: &Member) -> Result {
    let space = member.node.space();
    let files = "find /var/lib/cni -type f ! -name lock ! -path '*/heddle-addresses/*' ! -name 'last_reserved_ip*'";
    let remains = sh(space, &format!("{files}; ip link | grep ': veth' || true"))?;
    ensure!(remains.is_empty(), "{remains}");
    let rules = ruleset(space)?;
    ensure!(!rules.contains(" 8081 "), "{rules}");
    Ok(())
}
