//! Clusters with the fast path, and connections whose path can be observed.
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use lab::inspect::{has_tcx, ip, sh};
use lab::overlay::{Cluster, Member, PROGRAM, Placed};
use lab::probe::{LossMeter, UdpEcho, uninterrupted};
use lab::{Node, Pod, Result, Space, wait};
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::Value;

pub const DEVICE: &str = "vxlan.heddle";
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// The round trips by which a path is determined.
pub const ROUND_TRIPS: u64 = 200;
/// kube-proxy and many hosts have this rule.
pub const DROP_INVALID: &str = "nft 'table inet strict { chain c { type filter hook forward priority 0; ct state invalid drop; }; }'";

/// Three nodes with the default configuration and a pod each: see [`with_pods`].
pub fn start_cluster() -> Result<(Cluster, Vec<Placed>)> {
    with_pods(Cluster::fixed("")?)
}

/// Adds a pod to each node, and waits until its link has the programs. The pods are no open pairs,
/// so only their busy connections use the fast path.
pub fn with_pods(cluster: Cluster) -> Result<(Cluster, Vec<Placed>)> {
    for member in &cluster.members {
        member.close_open_pairs()?;
    }
    with_open_pairs(cluster)
}

/// Like [`with_pods`], but adds nothing that keeps the pods from being open pairs.
pub fn with_open_pairs(cluster: Cluster) -> Result<(Cluster, Vec<Placed>)> {
    let pods = cluster.pods()?;
    for member in &cluster.members {
        sh(member.node.space(), DROP_INVALID)?;
        wait_for_links(member, 1)?;
    }
    Ok((cluster, pods))
}

/// Waits until the programs are attached to `count` links of pods.
pub fn wait_for_links(member: &Member, count: u64) -> Result {
    let description = format!("the fast path on {count} links");
    member
        .wait_for(&description, |status| status["fast_path"]["links"] == count)
        .map(drop)
}

/// Waits until the status names nothing in the way of the shortcut past the VXLAN device.
pub fn wait_for_no_shortcut_obstacle(member: &Member) -> Result {
    member
        .wait_for("status without an obstacle of the shortcut", |status| {
            status["fast_path"]["shortcut_obstacle"].is_null()
        })
        .map(drop)
}

/// For the message of a failure.
fn verbose_status(node: &Node) -> String {
    let output = node.command(PROGRAM).args(["status", "--verbose"]).output();
    format!("{output:?}")
}

/// An offloaded connection in the background, as each node with real workloads has one. It ends when
/// dropped.
pub struct BusyFlow {
    _client: LossMeter,
    pub server: UdpEcho,
}

impl BusyFlow {
    /// Waits until `member`, the node of the client, has offloaded the connection. That node must
    /// have no other busy one.
    pub fn start(member: &Member, client: &Placed, server: &Placed) -> Result<Self> {
        const PORT: u16 = 7001;
        const INTERVAL: Duration = Duration::from_millis(4);
        let server = UdpEcho::start(server.pod.space(), (server.addresses[0], PORT).into())?;
        let client = LossMeter::start_at(INTERVAL, client.pod.space(), server.address())?;
        member.wait_for("an offloaded connection", |status| {
            status["fast_path"]["connections"].as_u64() > Some(0)
        })?;
        Ok(Self {
            _client: client,
            server,
        })
    }
}

/// A connection whose client is a pod.
pub trait RoundTrips {
    /// Sends the bytes and receives their echo.
    fn round_trip(&self, bytes: &[u8]) -> Result;

    /// How many of [`ROUND_TRIPS`] round trips pass the bridge of `node`, in the direction that has
    /// more of them. Frames that are sent past the bridge are missing from its counters, so the
    /// packets that the kernel routes count too.
    fn bridged_frames(&self, node: &Node) -> Result<u64> {
        let before = routed_packets(node)?;
        let [received, sent] = self.counted_frames(node, "cbr0")?;
        let routed_per_direction = (routed_packets(node)? - before) / 2;
        Ok(received.max(sent).max(routed_per_direction))
    }

    /// The numbers of frames that a link of `node` receives and sends during [`ROUND_TRIPS`] round
    /// trips.
    fn counted_frames(&self, node: &Node, link: &str) -> Result<[u64; 2]> {
        let before = counters(node, link)?;
        (0..ROUND_TRIPS).try_for_each(|_| self.round_trip(&[7; 64]))?;
        let after = counters(node, link)?;
        Ok([0, 1].map(|direction| after[direction] - before[direction]))
    }

    /// Uses the connection until the link receives and sends most of its packets, or few of them.
    fn wait_until_seen(&self, node: &Node, link: &str, expected: [bool; 2]) -> Result {
        wait::until(
            TIMEOUT,
            &format!("{expected:?} on {link} of {}", node.name()),
            || match self.counted_frames(node, link) {
                Ok(frames)
                    if !frames.iter().zip(expected).all(|(frames, is_seen)| {
                        if is_seen {
                            *frames >= ROUND_TRIPS
                        } else {
                            *frames < ROUND_TRIPS / 4
                        }
                    }) =>
                {
                    bail!("{frames:?} of {ROUND_TRIPS} frames")
                }
                outcome => Ok(outcome.map(drop)),
            },
        )?
    }

    /// Uses the connection until most of its packets bypass the bridge of `node`.
    fn wait_until_fast(&self, node: &Node) -> Result {
        wait::until(TIMEOUT, &format!("fast path on {}", node.name()), || {
            match self.bridged_frames(node) {
                Ok(bridged) if bridged >= ROUND_TRIPS / 4 => {
                    bail!("{bridged} of {ROUND_TRIPS} frames were bridged")
                }
                // A lost packet is not tried again.
                outcome => Ok(outcome.map(drop)),
            }
        })
        .with_context(|| verbose_status(node))?
    }

    /// Uses the connection until its packets bypass the VXLAN device of `node` in both directions.
    /// Without tcx, they must pass it.
    fn wait_for_shortcut(&self, node: &Node) -> Result {
        self.wait_until_seen(node, DEVICE, [!has_tcx()?; 2])
            .with_context(|| verbose_status(node))
    }

    /// Uses the connection until its packets pass the VXLAN device in both directions, and the
    /// status gives one of the reasons.
    fn wait_for_shortcut_obstacle(&self, member: &Member, reasons: &[&str]) -> Result {
        wait::until(TIMEOUT, &format!("obstacle among {reasons:?}"), || {
            let frames = self.counted_frames(&member.node, DEVICE)?;
            let state = &member.status()?["fast_path"];
            let obstacle = state["shortcut_obstacle"].as_str().unwrap_or_default();
            let is_named = reasons.iter().any(|reason| obstacle.contains(reason));
            let is_device_used = frames.iter().all(|count| *count >= ROUND_TRIPS);
            ensure!(
                is_named && is_device_used,
                "{frames:?} of {ROUND_TRIPS} frames, {state}"
            );
            Ok(())
        })
    }

    /// Waits until the packets are bridged, and the latest obstacle is `reason`.
    fn wait_for_obstacle(&self, member: &Member, reason: &str) -> Result {
        wait::until(TIMEOUT, reason, || {
            self.ensure_slow(&member.node)?;
            let obstacles = &member.status()?["fast_path"]["obstacles"];
            let latest = obstacles[0].as_str().unwrap_or_default();
            ensure!(latest.contains(reason), "{obstacles}");
            Ok(())
        })
    }

    fn ensure_slow(&self, node: &Node) -> Result {
        let bridged = self.bridged_frames(node)?;
        ensure!(
            bridged >= ROUND_TRIPS,
            "only {bridged} of {ROUND_TRIPS} frames were bridged"
        );
        Ok(())
    }
}

/// A UDP socket in a pod, connected to an echo server.
pub struct Flow(pub UdpSocket);

impl Flow {
    pub fn new(pod: &Pod, to: SocketAddr) -> Result<Flow> {
        Self::from_space(pod.space(), to)
    }

    pub fn from_space(space: &Space, to: SocketAddr) -> Result<Flow> {
        let any: IpAddr = if to.is_ipv4() {
            [0; 4].into()
        } else {
            [0; 16].into()
        };
        Self::connect(space.run(|| UdpSocket::bind((any, 0)))?, to)
    }

    pub fn connect(socket: UdpSocket, to: SocketAddr) -> Result<Flow> {
        socket.connect(to)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Flow(socket))
    }
}

impl RoundTrips for Flow {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        let mut echo = vec![0; bytes.len()];
        self.0.send(bytes)?;
        let length = uninterrupted(|| self.0.recv(&mut echo)).context("no echo")?;
        ensure!(echo[..length] == *bytes, "the echo differs");
        Ok(())
    }
}

/// A client that uses a new port for each datagram to an echo server.
pub struct NewFlows<'a>(pub &'a Pod, pub SocketAddr);

impl RoundTrips for NewFlows<'_> {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        Flow::new(self.0, self.1)?.round_trip(bytes)
    }
}

/// Both ends of a TCP connection: the client and the server.
pub struct Streams(pub [TcpStream; 2]);

impl Streams {
    /// The client connects to `to`, which may be translated to `address`.
    pub fn open(
        client: &Pod,
        to: SocketAddr,
        server: &Pod,
        address: SocketAddr,
    ) -> Result<Streams> {
        Self::between(client.space(), to, server.space(), address)
    }

    pub fn between(
        client: &Space,
        to: SocketAddr,
        server: &Space,
        address: SocketAddr,
    ) -> Result<Streams> {
        let listener = server.run(|| TcpListener::bind(address))?;
        let client = client.run(|| TcpStream::connect_timeout(&to, TIMEOUT))?;
        let ends = [client, listener.accept()?.0];
        for end in &ends {
            end.set_nodelay(true)?;
            end.set_read_timeout(Some(TIMEOUT))?;
            end.set_write_timeout(Some(TIMEOUT))?;
        }
        Ok(Streams(ends))
    }

    /// Sends `bytes` this number of times from the end `sender`, and verifies what the other one
    /// receives.
    pub fn transfer(&self, sender: usize, bytes: &[u8], times: usize) -> Result {
        /// This much always fits into the buffers.
        const BUFFERED: usize = 4096;
        let send = || (0..times).try_for_each(|_| (&self.0[sender]).write_all(bytes));
        let receive = || -> Result {
            let mut received = vec![0; bytes.len()];
            for _ in 0..times {
                (&self.0[1 - sender]).read_exact(&mut received)?;
                ensure!(received == bytes, "other bytes have arrived");
            }
            Ok(())
        };
        if bytes.len() * times <= BUFFERED {
            send()?;
            return receive();
        }
        thread::scope(|scope| {
            let sending = scope.spawn(send);
            receive()?;
            Ok(sending.join().unwrap()?)
        })
    }

    /// Closes the end `side` with a RST. Returns the other one.
    pub fn reset(self, side: usize) -> Result<TcpStream> {
        let immediately = linger {
            l_onoff: 1,
            l_linger: 0,
        };
        setsockopt(&self.0[side], sockopt::Linger, &immediately)?;
        let [client, server] = self.0;
        Ok(if side == 0 { server } else { client })
    }
}

impl RoundTrips for Streams {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        (0..2).try_for_each(|sender| self.transfer(sender, bytes, 1))
    }
}

/// The numbers of frames that a link has received and sent.
pub fn counters(node: &Node, link: &str) -> Result<[u64; 2]> {
    /// The columns of `/proc/net/dev`, after the name.
    const RECEIVED: usize = 1;
    const SENT: usize = 9;
    let table = network_statistics(node, "dev")?;
    let prefix = format!("{link}:");
    let row = table
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(&prefix))
        .with_context(|| format!("{} has no link {link}", node.name()))?;
    let columns: Vec<&str> = row.split_whitespace().collect();
    Ok([columns[RECEIVED].parse()?, columns[SENT].parse()?])
}

/// Waits until the daemon has switched IPv4 redirects off on the bridge, which the first pod
/// creates.
pub fn wait_until_redirects_are_off(node: &Node) -> Result {
    wait::until(wait::TIMEOUT, "bridge without redirects", || {
        let value = sh(node.space(), "sysctl -n net.ipv4.conf.cbr0.send_redirects")?;
        ensure!(value.trim() == "0", "send_redirects is {value}");
        Ok(())
    })
}

/// Fails if the node has sent an ICMP redirect. In IPv4 the counter includes those that a rule has
/// dropped, which also use up the ICMP errors for their receiver. In IPv6 it does not, and only
/// those to pods count: on an uplink that is a bridge, br_netfilter makes the kernel answer
/// translated packets with redirects (`ip6_rcv_core` takes the input link from their route).
pub fn ensure_no_redirects(node: &Node) -> Result {
    let ipv4 = ipv4_statistic(node, "Icmp:", "OutRedirects")?;
    let ipv6 = ipv6_statistic(node, "dev_snmp6/cbr0", "Icmp6OutRedirects")?;
    ensure!(
        ipv4 == 0 && ipv6 == 0,
        "{} has sent redirects: {ipv4} in IPv4, {ipv6} in IPv6",
        node.name()
    );
    Ok(())
}

/// The number of packets that the node's IP stack has forwarded.
pub fn routed_packets(node: &Node) -> Result<u64> {
    let ipv4 = ipv4_statistic(node, "Ip:", "ForwDatagrams")?;
    Ok(ipv4 + ipv6_statistic(node, "snmp6", "Ip6OutForwDatagrams")?)
}

/// In `/proc/net/snmp`, each group has a row of names and a row of values.
fn ipv4_statistic(node: &Node, group: &str, name: &str) -> Result<u64> {
    let table = network_statistics(node, "snmp")?;
    let mut rows = table.lines().filter(|line| line.starts_with(group));
    let names = rows.next().context("no names")?.split(' ');
    let values = rows.next().context("no values")?.split(' ');
    let column = names.zip(values).find(|(found, _)| *found == name);
    Ok(column.with_context(|| format!("no {name}"))?.1.parse()?)
}

fn ipv6_statistic(node: &Node, file: &str, name: &str) -> Result<u64> {
    let table = network_statistics(node, file)?;
    let value = table.lines().find_map(|line| line.strip_prefix(name));
    Ok(value
        .with_context(|| format!("no {name}"))?
        .trim()
        .parse()?)
}

/// The content of a file in the node's `/proc/net`.
fn network_statistics(node: &Node, name: &str) -> Result<String> {
    let path = format!("/proc/thread-self/net/{name}");
    node.run(|| std::fs::read_to_string(&path)).context(path)
}

/// Whether the status of a node names an obstacle that contains `text`.
pub fn has_obstacle(status: &Value, text: &str) -> bool {
    let obstacles = status["fast_path"]["obstacles"].as_array();
    let mut sentences = obstacles.into_iter().flatten().filter_map(Value::as_str);
    sentences.any(|sentence| sentence.contains(text))
}

pub fn first_port(node: &Node) -> Result<String> {
    let ports = ip(node.space(), "link show master cbr0")?;
    Ok(ports[0]["ifname"]
        .as_str()
        .context("no port on cbr0")?
        .to_owned())
}
