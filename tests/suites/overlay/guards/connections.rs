//! The guard `connection_limit`.
use std::io::Read;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::{UdpEcho, exchange_datagram, uninterrupted};
use lab::{Result, Space, wait};
use nix::sys::socket::{setsockopt, sockopt};

use super::{TIMEOUT, bind, expect_reported, expect_traced};

const LIMIT: u16 = 50;

/// The limit counts conntrack entries, and the connections of open pairs have none.
fn cluster() -> Result<Cluster> {
    let cluster = Cluster::fixed(&format!("max_connections_per_pod = {LIMIT}"))?;
    cluster.members[0].close_open_pairs()?;
    Ok(cluster)
}

/// Creates `count` conntrack entries.
fn open_flows(space: &Space, from: IpAddr, to: IpAddr, count: u16) -> Result {
    let socket = bind(space, (from, 0))?;
    for port in (10_000..).take(count.into()) {
        socket.send_to(b"x", (to, port))?;
    }
    Ok(())
}

/// Waits until exactly these addresses are blocked.
fn wait_until_blocked(member: &Member, expected: &[IpAddr]) -> Result {
    let script = "for set in blocked4 blocked6; do nft list set inet heddle $set; done";
    wait::until(TIMEOUT, &format!("block of {expected:?}"), || {
        let sets = sh(member.node.space(), script)?;
        let words = sets.split_whitespace();
        let blocked: Vec<IpAddr> = words.filter_map(|word| word.parse().ok()).collect();
        ensure!(blocked == expected, "{sets}");
        Ok(())
    })
}

/// New connections are dropped, to other nodes as well as to the own one. Existing ones and those
/// of other pods are not affected.
pub fn connections_of_a_pod_are_limited() -> Result {
    let cluster = cluster()?;
    let pods = cluster.pods()?;
    let first = &cluster.members[0];
    let busy = first.add_pod("busy")?;
    let space = busy.pod.space();
    let own_addresses = [IpAddr::from([192, 0, 1, 11]), "fd00:1::11".parse()?];
    for (family, from) in busy.addresses.iter().enumerate() {
        let remote = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[family], 0).into())?;
        let local = UdpEcho::start(first.node.space(), (own_addresses[family], 0).into())?;
        let existing = bind(space, (*from, 0))?;
        let use_existing = || {
            existing.send_to(b"x", remote.address())?;
            uninterrupted(|| existing.recv(&mut [0]))
        };
        use_existing()?;
        open_flows(space, *from, remote.address().ip(), LIMIT)?;
        wait_until_blocked(first, &busy.addresses[..=family])?;
        use_existing()?;
        for to in [remote.address(), local.address()] {
            ensure_fails(exchange_datagram(space, to, b"x"), Failure::TimedOut)
                .with_context(|| format!("{to}"))?;
            exchange_datagram(pods[0].pod.space(), to, b"x")?;
        }
    }
    expect_reported(first, "connection_limit")?;
    let doctor = first.heddle("doctor -o wide").output()?.stdout;
    ensure!(doctor.contains("reached the limit"), "{doctor}");
    let ends = format!("{} {}", busy.addresses[0], pods[2].addresses[0]);
    expect_traced(first, &ends, "connection_limit")?;

    // `ct count` walks through the pod's connections for each new one. A stopped daemon leaves only
    // elements that expire.
    let rules = sh(first.node.space(), "nft list table inet heddle")?;
    let expires = format!("{} timeout 30s expires", busy.addresses[0]);
    let expires = rules.contains(&expires) || rules.contains(&expires.replace(" timeout 30s", ""));
    ensure!(expires && !rules.contains("ct count"), "{rules}");

    sh(first.node.space(), "conntrack -F")?;
    wait_until_blocked(first, &[])?;
    first.heddle(&format!("trace {ends}")).ok().map(drop)
}

/// Neither closed connections count, nor those that others have opened to the pod, nor those of the
/// previous pod with its address.
pub fn only_open_connections_of_the_pod_itself_count() -> Result {
    let cluster = cluster()?;
    let pods = cluster.pods()?;
    let (first, innocent, remote) = (&cluster.members[0], &pods[0], &pods[2]);
    reset_connections(innocent, remote, 2 * LIMIT)?;
    let (node, gateway) = (first.node.space(), [10, 32, 1, 1].into());
    open_flows(node, gateway, innocent.addresses[0], 2 * LIMIT)?;
    // Its block shows that the daemon has counted.
    let busy = first.add_pod("busy")?;
    let address = busy.addresses[0];
    open_flows(busy.pod.space(), address, remote.addresses[0], LIMIT)?;
    wait_until_blocked(first, &[address])?;

    first.pause(true)?;
    first.delete_pod(&busy.pod)?;
    let next = first.add_pod_with_args("next", &format!("IP={address}"))?;
    ensure!(next.addresses[0] == address, "{next:?}");
    let echo = UdpEcho::start(remote.pod.space(), (remote.addresses[0], 0).into())?;
    exchange_datagram(next.pod.space(), echo.address(), b"x")?;
    first.pause(false)?;
    wait_until_blocked(first, &[])
}

fn reset_connections(client: &Placed, server: &Placed, count: u16) -> Result {
    let address = SocketAddr::new(server.addresses[0], 80);
    let listener = server.pod.space().run(|| TcpListener::bind(address))?;
    let abort = nix::libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    client.pod.space().run(|| {
        for _ in 0..count {
            let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
            let (mut accepted, _) = listener.accept()?;
            accepted.set_read_timeout(Some(TIMEOUT))?;
            setsockopt(&stream, sockopt::Linger, &abort)?;
            drop(stream);
            ensure_fails(uninterrupted(|| accepted.read(&mut [0])), Failure::Closed)
                .context("no reset")?;
        }
        Ok(())
    })
}
