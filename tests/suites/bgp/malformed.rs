//! A router that sends malformed messages.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;

use anyhow::{Context, ensure};
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Fabric, Result, wait};

use crate::bgp::router::{ASN, ROUTER_ASN};

const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
/// Version 4, the AS number of the router, hold time 90, identifier 192.0.1.1, no parameters.
const VALID_OPEN: [u8; 10] = [4, 0xfb, 0xf4, 0, 90, 192, 0, 1, 1, 0];

/// The router gets the reason, the node reports it, and connects again.
pub fn malformed_messages_end_only_the_session() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = format!(
        "membership = \"static\"\n[bgp]\nasn = {ASN}\n[[bgp.peers]]\naddress = \"192.0.1.1\"\nasn = {ROUTER_ASN}"
    );
    let mut member = Member::new(&fabric, "n1", 1, 11, &config)?;
    let nodes =
        "[[node]]\nname = \"n1\"\nendpoints = [\"192.0.1.11\"]\npod_cidrs = [\"10.32.1.0/24\"]\n";
    let file = "/etc/heddle/nodes.toml";
    member.node.run(|| fs::write(file, nodes))?;
    let listener = fabric.space().run(|| TcpListener::bind("192.0.1.1:179"))?;
    listener.set_nonblocking(true)?;
    member.start()?;
    let pid = member.pid()?;

    let start = [message(OPEN, &VALID_OPEN), message(KEEPALIVE, &[])].concat();
    for (sent, notification, reason) in [
        // The prefix has 33 bits.
        (
            [start, message(UPDATE, &[0, 0, 0, 0, 33, 1, 2, 3, 4, 5])].concat(),
            &[3, 10][..],
            "UPDATE message error: invalid prefix",
        ),
        (
            b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(),
            &[1, 1],
            "message header error: connection not synchronized",
        ),
        (
            message(OPEN, &[3; 10]),
            &[2, 1, 0, 4],
            "unsupported version of BGP",
        ),
    ] {
        let accept = || Ok(listener.accept()?);
        let (mut connection, _) = wait::until(TIMEOUT, "connection of the node", accept)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.write_all(&sent)?;
        let mut received = Vec::new();
        connection
            .read_to_end(&mut received)
            .with_context(|| format!("{reason}: {received:?}"))?;
        let expected = message(NOTIFICATION, notification);
        ensure!(received.ends_with(&expected), "{reason}: {received:?}");
        member.wait_for(reason, |status| {
            let error = status["bgp"][0]["last_error"].as_str();
            error == Some(&format!("session ended: {reason}"))
        })?;
    }
    ensure!(member.pid()? == pid);
    member.wait_ready(0).map(drop)
}

fn message(kind: u8, content: &[u8]) -> Vec<u8> {
    let length = 19 + content.len() as u8;
    [&[0xff; 16][..], &[0, length, kind], content].concat()
}
