//! Associations of the kernel's SCTP, which also verifies the checksums of translated packets.
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::Result;
use lab::chain::Chain;
use lab::probe::sctp_socket;
use nix::sys::socket::{Backlog, SockaddrStorage, bind, connect, listen};
use serde_json::json;

use crate::portmap::{portmap, socket_address};

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

pub fn associations_reach_the_pod() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    chain.add(&portmap(&[(9090, 90, "sctp", "")], json!({})), &pod)?;
    for (family, host) in ["192.0.2.1", "2001:db8::1"].into_iter().enumerate() {
        let local = SocketAddr::new(pod.address(family)?, 90);
        let server = pod.pod.run(|| sctp_socket(local.is_ipv4()))?;
        bind(server.as_raw_fd(), &SockaddrStorage::from(local))?;
        listen(&server, Backlog::MAXCONN)?;

        let mut client = TcpStream::from(chain.world.run(|| sctp_socket(local.is_ipv4()))?);
        client.set_write_timeout(TIMEOUT)?;
        let to = SockaddrStorage::from(socket_address(host, 9090)?);
        connect(client.as_raw_fd(), &to).context(host)?;
        client.write_all(b"hello")?;

        let (mut accepted, _) = TcpListener::from(server).accept()?;
        accepted.set_read_timeout(TIMEOUT)?;
        let mut received = [0; 5];
        accepted.read_exact(&mut received).context(host)?;
        ensure!(received == *b"hello", "{received:?}");
    }
    Ok(())
}
