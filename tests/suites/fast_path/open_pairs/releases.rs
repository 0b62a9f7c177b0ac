//! The upgrade from 0.7.0 and the way back, under rapid connections. That release forwards them
//! without telling conntrack at once, with the help of a managed neighbour entry, an nftables chain
//! and tcx programs that outlive a killed daemon.
use std::ffi::CString;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use aya::programs::{SchedClassifier, TcAttachType};
use lab::inspect::{has_tcx, ruleset, sh};
use lab::overlay::{Cluster, Member, NODES, Placed};
use lab::releases::{PREVIOUS, Programs};
use lab::{Result, repeat_during, wait};

use super::pair::Pair;
use crate::fast_path::traffic::{DEVICE, DROP_INVALID, RoundTrips, Streams, TIMEOUT};

/// The indexes of the client's and the server's host.
const HOSTS: [usize; 2] = [0, 2];

pub fn upgrade_and_return_lose_no_connection() -> Result {
    upgrade_and_return(|member| member.stop(false))
}

pub fn killed_previous_release_leaves_nothing() -> Result {
    upgrade_and_return(|member| member.stop(true))
}

fn upgrade_and_return(stop: fn(&mut Member) -> Result) -> Result {
    let (old, new) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    for member in &cluster.members {
        old.install(member)?;
        sh(member.node.space(), DROP_INVALID)?;
    }
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let pair = Pair::between(&pods[0], &pods[2])?;
    let connections = RapidConnections::new(&pods[0], &pods[2])?;
    let replace = |member: &mut Member, programs: &Programs| {
        stop(member)?;
        programs.install(member)?;
        member.start()?;
        member.wait_ready(2)
    };
    repeat_during(
        || connections.burst(),
        || {
            for host in HOSTS {
                let member = &mut cluster.members[host];
                wait_for_managed_neighbour(member)?;
                replace(member, &new)?;
                pair.wait_until_open(member)?;
                wait::until(TIMEOUT, "removal of the leftovers", || {
                    ensure_no_leftovers(member)
                })?;
            }
            for host in HOSTS {
                let member = &mut cluster.members[host];
                replace(member, &old)?;
                pair.wait_until_tracked(&member.node)?;
            }
            Ok(())
        },
    )?;
    connections.burst()
}

/// The entry shows that 0.7.0 forwards the rapid connections.
fn wait_for_managed_neighbour(member: &Member) -> Result {
    wait::until(wait::TIMEOUT, "managed neighbour entry", || {
        sh(member.node.space(), "ip neighbour | grep managed").map(drop)
    })
}

fn ensure_no_leftovers(member: &Member) -> Result {
    let neighbours = sh(member.node.space(), "ip neighbour")?;
    ensure!(!neighbours.contains("managed"), "{neighbours}");
    let rules = ruleset(member.node.space())?;
    ensure!(!rules.contains("fast-path-notices"), "{rules}");
    if !has_tcx()? {
        return Ok(());
    }
    for link in ["eth0", DEVICE] {
        let name = CString::new(link)?;
        let query = || SchedClassifier::query_tcx(&name, TcAttachType::Ingress);
        let (_, programs) = member.node.run(query)?;
        ensure!(programs.len() == 1, "{} programs on {link}", programs.len());
    }
    Ok(())
}

/// Short connections to one port.
struct RapidConnections<'a> {
    client: &'a Placed,
    listener: TcpListener,
    address: SocketAddr,
}

impl<'a> RapidConnections<'a> {
    /// Keeps the connections within the range of ephemeral ports, and far above the 64 a second
    /// that 0.7.0 needs.
    const PAUSE: Duration = Duration::from_millis(2);

    fn new(client: &'a Placed, server: &Placed) -> Result<Self> {
        let address = SocketAddr::new(server.addresses[0], 7000);
        Ok(Self {
            client,
            listener: server.pod.run(|| TcpListener::bind(address))?,
            address,
        })
    }

    fn burst(&self) -> Result {
        let connect = |_| self.connect().context("a connection is lost");
        self.client.pod.run(|| (0..100).try_for_each(connect))
    }

    /// Each connection is open during the pause, so a change of the daemon usually hits one.
    fn connect(&self) -> Result {
        let client = TcpStream::connect_timeout(&self.address, TIMEOUT)?;
        let streams = Streams([client, self.listener.accept()?.0]);
        for end in &streams.0 {
            end.set_read_timeout(Some(TIMEOUT))?;
        }
        thread::sleep(Self::PAUSE);
        streams.round_trip(b"rapid")
    }
}
