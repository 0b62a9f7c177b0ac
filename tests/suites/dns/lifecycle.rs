//! Restarts, reloads, and the removal of the server.
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::ruleset;
use lab::probe::dns::{self, Client, Server};
use lab::probe::uninterrupted;
use lab::{Result, repeat_during, wait};
use nix::sys::signal::Signal;
use nix::unistd::{Uid, setfsuid};

use super::testbed::{CONFIG, OUTSIDE, Testbed, WEB, wait_for_answer};

const RESTARTS: usize = 20;
const INTERVAL: Duration = Duration::from_millis(10);
const PORT: u16 = 7954;

pub fn no_query_fails_during_restarts_and_reloads() -> Result {
    let mut testbed = Testbed::new()?;
    let (web, gateway) = (testbed.web.clone(), testbed.gateways[0]);
    let (own, forwarded, control) = (testbed.client()?, testbed.client()?, testbed.client()?);
    let (mut sent, mut connections) = (0, Vec::new());
    let send = || {
        own.send(WEB)?;
        // Some of these are pending at each exit.
        forwarded.send("late.test.")?;
        if sent % 25 == 0 {
            let connection = web.pod.run(|| TcpStream::connect((gateway, dns::PORT)))?;
            dns::write_framed(&connection, &dns::query(WEB)?)?;
            // The server closes it after the response.
            connection.shutdown(std::net::Shutdown::Write)?;
            connections.push(connection);
        }
        sent += 1;
        sleep(INTERVAL);
        Ok(())
    };
    repeat_during(send, || {
        for _ in 0..RESTARTS {
            testbed.member.stop(false)?;
            testbed.member.start()?;
            ensure!(control.resolve(WEB)? == web.addresses[..1]);
        }
        reload(
            &testbed,
            "names = true",
            "names = true\ngrace_seconds = 299",
        )?;
        wait::until(wait::TIMEOUT, "the reload", || {
            let log = testbed.member.log();
            ensure!(
                log.matches(concat!(env!("CARGO_PKG_VERSION"), " started"))
                    .count()
                    == 2,
                "{log}"
            );
            Ok(())
        })?;
        control.resolve(WEB)
    })?;
    for number in 0..sent {
        let context = || format!("query {number} of {sent}");
        assert_eq!(own.receive().with_context(context)?, web.addresses[..1]);
        assert_eq!(forwarded.receive().with_context(context)?, [OUTSIDE]);
    }
    for connection in connections {
        assert_eq!(
            dns::addresses(&dns::read_framed(connection)?)?,
            web.addresses[..1]
        );
    }
    Ok(())
}

pub fn server_coexists_with_others_and_leaves_nothing_behind() -> Result {
    let mut testbed = Testbed::new()?;
    let (web, gateway, client) = (
        testbed.web.addresses[0],
        testbed.gateways[0],
        testbed.client()?,
    );
    let _dnsmasq = Server::start(testbed.member.node.space(), "0.0.0.0", OUTSIDE)?;
    assert_eq!(client.resolve(WEB)?, [web]);
    testbed.sh("nft flush chain inet heddle_dns prerouting")?;
    wait::until(wait::TIMEOUT, "the repair", || {
        ensure!(testbed.client()?.resolve(WEB)? == [web]);
        Ok(())
    })?;

    // The client keeps its port, and would thus keep its conntrack entry.
    edit_configuration(&testbed, "names = true", "names = false")?;
    // A reload is refused, because the pod loses its name server.
    testbed.member.stop(false)?;
    testbed.member.start()?;
    wait_until_gone(&testbed)?;
    wait_for_answer(&client, WEB, OUTSIDE)?;
    let holder = testbed
        .member
        .node
        .run(|| UdpSocket::bind(("0.0.0.0", PORT)))?;
    reload(&testbed, "names = false", "names = true")?;
    testbed.member.wait_for("the warning", |status| {
        status["warnings"].to_string().contains("names_port") && status["ready"] == true
    })?;
    assert_eq!(client.resolve(WEB)?, [OUTSIDE]);
    drop(holder);
    wait_for_answer(&client, WEB, web)?;
    assert_eq!(
        Client::new(testbed.member.node.space(), gateway)?.resolve(WEB)?,
        [web]
    );

    testbed.sh("nft 'add table inet host; add chain inet host input { type filter hook input priority 0; policy drop; }'")?;
    let findings = testbed.member.heddle("doctor").output()?.stdout;
    assert!(findings.contains("UDP ports 7947, 7954"), "{findings}");
    testbed.sh("nft delete table inet host")?;

    // The daemon replaces a keeper that ends.
    end_keeper(&testbed)?;
    wait_for_keeper(&testbed)?;
    testbed.member.stop(true)?;
    end_keeper(&testbed)?;
    expect_no_response_from_other_users(&testbed)?;

    testbed.member.start()?;
    wait_for_keeper(&testbed)?;
    testbed.member.stop(true)?;
    testbed.member.delete_pod(&testbed.web.pod)?;
    let removed = testbed.member.heddle("cleanup").ok()?;
    assert!(removed.contains("keep-sockets"), "{removed}");
    wait_until_gone(&testbed)
}

fn end_keeper(testbed: &Testbed) -> Result {
    let mut keeper = testbed
        .member
        .node
        .run(|| UnixStream::connect("/run/heddle/dns-keeper.sock"))?;
    keeper.write_all(b"q")?;
    keeper.read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Waits until both the daemon and a keeper hold the sockets.
fn wait_for_keeper(testbed: &Testbed) -> Result {
    wait::until(wait::TIMEOUT, "a keeper", || {
        let holders = testbed.sh(&format!("ss -Hlup sport = {PORT}"))?;
        ensure!(
            holders.contains("\"exe\"") && holders.contains("\"heddle\""),
            "{holders}"
        );
        Ok(())
    })
}

/// Without a daemon, any user can bind the port to which queries are redirected.
fn expect_no_response_from_other_users(testbed: &Testbed) -> Result {
    let socket = testbed.member.node.run(|| {
        setfsuid(Uid::from_raw(65534));
        UdpSocket::bind((testbed.gateways[0], PORT))
    })?;
    socket.set_read_timeout(Some(wait::TIMEOUT))?;
    testbed.client()?.send(WEB)?;
    let (_, client) = uninterrupted(|| socket.recv_from(&mut [0; 512]))?;
    assert_eq!(
        socket
            .send_to(b"forged", client)
            .map_err(|error| error.kind()),
        Err(ErrorKind::PermissionDenied)
    );
    Ok(())
}

fn reload(testbed: &Testbed, old: &str, new: &str) -> Result {
    // SIGHUP ends a daemon that has not installed its handler yet.
    testbed.member.wait_ready(0)?;
    edit_configuration(testbed, old, new)?;
    testbed.member.running()?.signal(Signal::SIGHUP)
}

fn edit_configuration(testbed: &Testbed, old: &str, new: &str) -> Result {
    let node = &testbed.member.node;
    Ok(node.run(|| fs::write(CONFIG, fs::read_to_string(CONFIG)?.replace(old, new)))?)
}

fn wait_until_gone(testbed: &Testbed) -> Result {
    wait::until(wait::TIMEOUT, "removal of the server", || {
        let left = ruleset(testbed.member.node.space())?
            + &testbed.sh("ss -Hltun; ls /run/heddle || true")?;
        ensure!(
            !["heddle_dns", "keeper", &PORT.to_string()]
                .iter()
                .any(|part| left.contains(part)),
            "{left}"
        );
        Ok(())
    })
}
