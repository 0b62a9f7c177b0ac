//! Compares packet filter rules by their effect, because the two implementations write different
//! ones.
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail};
use lab::failure::Failure;
use lab::{Result, Space, wait};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::parity::host::Host;

/// Every namespace listens on this port.
const PORT: u16 = 80;
/// An attempt that takes longer is repeated.
const ATTEMPT: Duration = Duration::from_secs(1);

/// A TCP connection from `host`, `world`, `pod` or `earlier`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Connection(String, SocketAddr);

/// For each of the scenario's connections: who accepts it, and from which source address.
pub fn open_all(host: &Host) -> Result<Value> {
    let pods = [&host.world, &host.pod]
        .into_iter()
        .chain(&host.earlier_pod);
    let mut spaces: Vec<&Space> = pods.map(|pod| pod.space()).collect();
    spaces.push(host.node.space());
    let mut answers = Map::new();
    for Connection(from, to) in &host.scenario.connections {
        let client = spaces.iter().find(|space| space.name() == from);
        let client = client.with_context(|| format!("no namespace {from}"))?;
        let what = format!("from {from} to {to}");
        let answer = wait::until(wait::TIMEOUT, &format!("answer {what}"), || {
            open(client, *to, &spaces)
        })?;
        answers.insert(what, answer.into());
    }
    Ok(answers.into())
}

fn open(client: &Space, to: SocketAddr, servers: &[&Space]) -> Result<String> {
    let mut listeners = Vec::new();
    for server in servers {
        let listener = server.run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT)))?;
        listener.set_nonblocking(true)?;
        listeners.push((server.name(), listener));
    }
    let connected = client.run(|| TcpStream::connect_timeout(&to, ATTEMPT));
    let _stream = match connected {
        Err(error) if Failure::of_kind(error.kind()) == Some(Failure::Refused) => {
            return Ok("refused".into());
        }
        connected => connected?,
    };
    wait::until(wait::TIMEOUT, "end of the handshake", || {
        for (server, listener) in &listeners {
            if let Ok((_, source)) = listener.accept() {
                return Ok(format!("{server} sees {}", source.ip().to_canonical()));
            }
        }
        bail!("no listener has the connection")
    })
}
