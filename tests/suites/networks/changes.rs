//! Changes under traffic, and while daemons cannot follow them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

use anyhow::ensure;
use lab::failure::{Failure, ensure_fails, ensure_fails_with};
use lab::inspect::{ruleset, sh};
use lab::probe::{LossMeter, UdpEcho, uninterrupted};
use lab::{Result, wait};

use super::cluster;
use super::containers::{Containers, SILENCE, wrong_cells};
use crate::services::diagnosis::expect_output;

pub fn disconnecting_ends_busy_connections() -> Result {
    let cluster = cluster("")?;
    for member in &cluster.members {
        member.close_open_pairs()?;
    }
    let (mut all, member) = (Containers::default(), &cluster.members[1]);
    all.connect(member, "app", "front")?;
    all.connect(&cluster.members[2], "web", "front")?;
    all.connect(member, "near", "store")?;
    all.connect(&cluster.members[2], "far", "store")?;
    all.expect_matrix()?;
    let echo = UdpEcho::start(all["web"].space(), (all["web"].ipv4(), 0).into())?;
    let unaffected = LossMeter::start(all["app"].space(), echo.address())?;

    // These connections have the address of the interface that stays.
    all.connect(member, "app", "store")?;
    all.expect_matrix()?;
    let (mut streams, mut sockets) = (Vec::new(), Vec::new());
    for server in [&all["near"], &all["far"]] {
        for address in server.addresses() {
            let listener = server.pod.run(|| TcpListener::bind((address, 0)))?;
            streams.push([
                all["app"]
                    .pod
                    .run(|| TcpStream::connect(listener.local_addr()?))?,
                listener.accept()?.0,
            ]);
            let (client, source) = (
                all["app"].pod.run(|| UdpSocket::bind("[::]:0"))?,
                server.pod.run(|| UdpSocket::bind((address, 0)))?,
            );
            client.send_to(b"subscribe", source.local_addr()?)?;
            source.connect(source.recv_from(&mut [0; 16])?.1)?;
            sockets.push([client, source]);
        }
    }
    // The bridge forwards the local ones as fast.
    wait::until(wait::TIMEOUT, "the fast path", || {
        for [client, server] in streams.iter().cycle().take(1000) {
            pass_byte(client, server)?;
            pass_byte(server, client)?;
        }
        let state = member.status()?["fast_path"].take();
        ensure!(state["connections"].as_u64() > Some(2), "{state}");
        Ok(())
    })?;

    all.disconnect("app", "store")?;
    all.wait_for_matrix()?;
    for [client, server] in &streams {
        server.set_read_timeout(Some(SILENCE))?;
        ensure_fails(pass_byte(client, server), Failure::TimedOut)?;
    }
    for [client, source] in &sockets {
        client.set_read_timeout(Some(SILENCE))?;
        wait::until(wait::TIMEOUT, "the end of a stream of replies", || {
            source.send(b"news")?;
            ensure_fails(
                uninterrupted(|| client.recv(&mut [0; 8])),
                Failure::TimedOut,
            )
        })?;
    }
    let lost = unaffected.stop()?.lost;
    ensure!(lost.is_empty(), "{lost:?}");
    Ok(())
}

/// The container keeps the address of its connections, but only an internal network. The servers
/// are outside, and behind a published port.
pub fn disconnecting_ends_what_only_the_server_sends() -> Result {
    let cluster = cluster("")?;
    let member = &cluster.members[1];
    let mut all = Containers::default();
    let ports =
        r#"{"portMappings": [{"hostPort": 7000, "containerPort": 7000, "protocol": "udp"}]}"#;
    all.connect_with(member, "feed", "blog", "", ports)?;
    all.connect(member, "app", "back:internal")?;
    all.connect(member, "app", "front")?;
    let app = all["app"].space().clone();
    let own = all["app"].ipv4();

    let source = all["feed"].pod.run(|| UdpSocket::bind("0.0.0.0:7000"))?;
    source.set_read_timeout(Some(wait::TIMEOUT))?;
    let client = app.run(|| UdpSocket::bind((own, 0)))?;
    client.send_to(b"subscribe", "192.0.1.12:7000")?;
    source.connect(source.recv_from(&mut [0; 16])?.1)?;
    client.set_read_timeout(Some(wait::TIMEOUT))?;
    source.send(b"news")?;
    uninterrupted(|| client.recv(&mut [0; 8]))?;

    let listener = cluster
        .fabric
        .space()
        .run(|| TcpListener::bind("192.0.1.1:0"))?;
    let stream = app.run(|| TcpStream::connect(listener.local_addr()?))?;
    assert_eq!(stream.local_addr()?.ip(), own);
    let (server, _) = listener.accept()?;
    pass_byte(&server, &stream)?;

    all.disconnect("app", "front")?;
    wait::until(wait::TIMEOUT, "the end of the conntrack entries", || {
        let entries = sh(member.node.space(), &format!("conntrack -L --src {own}"))?;
        ensure!(entries.is_empty(), "{entries}");
        Ok(())
    })?;
    stream.set_read_timeout(Some(SILENCE))?;
    ensure_fails(pass_byte(&server, &stream), Failure::TimedOut)?;
    client.set_read_timeout(Some(SILENCE))?;
    source.send(b"news")?;
    ensure_fails(
        uninterrupted(|| client.recv(&mut [0; 8])),
        Failure::TimedOut,
    )
}

fn pass_byte(mut from: &TcpStream, mut to: &TcpStream) -> Result {
    from.write_all(&[1])?;
    Ok(to.read_exact(&mut [0])?)
}

pub fn rules_hold_without_the_daemon_and_after_a_boot() -> Result {
    let mut cluster = cluster("")?;
    let [_, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let mut all = Containers::of_two_projects(n2, n3)?;
    all.connect(n2, "cache", "shop")?;
    for family in ["inet", "bridge"] {
        sh(
            n2.node.space(),
            &format!("nft delete table {family} heddle_networks"),
        )?;
        all.wait_for_matrix()?;
    }
    let echo = UdpEcho::start(all["shop-db"].space(), (all["shop-db"].ipv4(), 0).into())?;
    let meter = LossMeter::start(all["cache"].space(), echo.address())?;

    let stored = r#"grep -o '"table":"[^"]*' /var/lib/heddle/names.json | cut -c 10- | base64 -d | grep -a db.blog.-name | wc -l | grep -vx 0"#;
    wait::until(wait::TIMEOUT, "the stored copy", || {
        sh(n2.node.space(), stored)
    })?;
    n2.stop(true)?;
    let reused = all.disconnect("shop-web", "shop")?;
    ensure_fails_with(
        all.connect_with(n2, "heir", "heddle", &reused, "{}"),
        "rules for the container's networks are not applied",
    )?;
    all.connect(n2, "late", "heddle")?;
    n3.wait_for("the end of n2", |status| {
        status["peers"]["n2"]["state"] == "down"
    })?;
    all.expect_matrix()?;
    expect_output(
        n2,
        &format!("trace cache {}", all["blog-web"].ipv4()),
        false,
        &["unknown"],
    )?;
    n2.start()?;
    all.connect_with(n2, "heir", "heddle", &reused, "{}")?;
    all.expect_matrix()?;
    let lost = meter.stop()?.lost;
    ensure!(lost.is_empty(), "{lost:?}");

    // n3 does not notice the boot, so n2 has only its stored copy to protect n3's containers.
    n3.stop(true)?;
    n2.stop(true)?;
    let reused = all.disconnect("cache", "shop")?;
    all.disconnect("blog-web", "blog")?;
    sh(
        n2.node.space(),
        "nft 'delete table inet heddle_networks; delete table bridge heddle_networks'; cd /run/heddle; rm networks.json cni-status",
    )?;
    n2.start()?;
    wait::until(wait::TIMEOUT, "the first container", || {
        all.connect_with(n2, "first", "heddle", &reused, "{}")
    })?;
    assert_eq!(wrong_cells(&all.parties()?)?[0], []);
    n3.start()?;
    all.wait_for_matrix()?;

    all.disconnect("shop-db", "shop")?;
    all.disconnect("blog-db", "blog")?;
    wait::until(wait::TIMEOUT, "the removal of the tables", || {
        for member in &cluster.members {
            ensure!(!ruleset(member.node.space())?.contains("heddle_networks"));
            sh(member.node.space(), "! test -e /run/heddle/networks.json")?;
        }
        Ok(())
    })
}

/// Two addresses swap their networks, so that each node takes the other's new container for a
/// member of its own one's network.
pub fn addresses_reused_during_a_partition_inherit_nothing() -> Result {
    let mut cluster = cluster("")?;
    let [n1, _, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let mut all = Containers::of_two_projects(n1, n3)?;
    all.expect_matrix()?;
    // Only the tables are held back, as in the first moment after a partition. Their datagrams
    // begin with "hdln".
    for member in [&n1, &n3] {
        sh(
            member.node.space(),
            "nft 'table inet partition { chain input { type filter hook input priority 0; meta l4proto udp @th,64,32 0x68646c6e drop; }; }'",
        )?;
    }
    let (of_shop, of_blog) = (
        all.disconnect("shop-web", "shop")?,
        all.disconnect("blog-db", "blog")?,
    );
    all.connect_with(n1, "blog-new", "blog", &of_shop, "{}")?;
    all.connect_with(n3, "shop-new", "shop", &of_blog, "{}")?;
    for _ in ["before a restart", "after it"] {
        expect_output(
            n1,
            &format!("trace new {}", all["shop-new"].ipv4()),
            false,
            &["not acknowledged"],
        )?;
        assert_eq!(wrong_cells(&all.parties()?)?[0], []);
        n1.stop(true)?;
        n1.start()?;
    }
    all.connect(n1, "shop-late", "shop")?;
    for member in [&n1, &n3] {
        sh(member.node.space(), "nft delete table inet partition")?;
    }
    all.wait_for_matrix()
}
