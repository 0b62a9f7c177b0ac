//! Keeps a node busy with an admitted connection if `HEDDLE_BUSY` is set, as each node with real
//! workloads has one.
//!
//! A case must not notice the connection. Its two ends are therefore no pods that the plugins know:
//! they are namespaces on ports of the bridge, with addresses outside of the cluster CIDRs. They
//! take no lease, belong to no network, and no policy selects them. The node routes their packets
//! from the bridge back to the bridge, so the connection depends neither on br_netfilter nor on a
//! peer. Only the counts in the status of the fast path and the counters of the bridge include it.
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::Context;
use netlink::{Handle, Mac};

use crate::inspect::sh;
use crate::network::get;
use crate::{Node, Result, Space};

const VARIABLE: &str = "HEDDLE_BUSY";
const BRIDGE: &str = "cbr0";
/// These addresses are reserved for benchmarks (RFC 2544). The gateway's is on no link: the ends
/// have a permanent neighbour entry for it.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 2);
const SERVER: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 3);
const PORT: u16 = 7;
/// At this rate, the connection is admitted after a third of a second.
const INTERVAL: Duration = Duration::from_millis(20);
const DATAGRAMS_PER_INTERVAL: usize = 8;

/// The connection of one node. It starts when the node has its bridge, and ends when this is
/// dropped.
#[derive(Debug)]
pub(crate) struct BusyConnection {
    _running: Sender<()>,
    is_confirmed: AtomicBool,
}

impl BusyConnection {
    /// `None` without [`VARIABLE`], or if the node's configuration has no fast path.
    pub(crate) fn start_if_requested(node: &Node) -> Result<Option<Self>> {
        let is_requested = env::var_os(VARIABLE).is_some_and(|value| value == "1");
        if !is_requested || !has_fast_path(node) {
            return Ok(None);
        }
        let netlink = node.space().netlink()?;
        let space = node.space().clone();
        let (running, ended) = channel();
        thread::spawn(move || {
            if let Err(error) = keep_busy(&space, netlink, &ended) {
                println!(
                    "{VARIABLE}: the connection on {} has ended: {error:#}",
                    space.name()
                );
            }
        });
        Ok(Some(Self {
            _running: running,
            is_confirmed: AtomicBool::new(false),
        }))
    }

    /// Returns true at the first call only. That caller waits for the admission.
    pub(crate) fn take_confirmation(&self) -> bool {
        !self.is_confirmed.swap(true, Ordering::Relaxed)
    }
}

/// False also if the configuration is missing or invalid, as some cases want it.
fn has_fast_path(node: &Node) -> bool {
    let Ok(text) = node.run(|| fs::read_to_string("/etc/heddle/heddle.toml")) else {
        return false;
    };
    let Ok(config) = text.parse::<toml::Table>() else {
        return false;
    };
    let fast_path = config.get("fast_path").and_then(toml::Value::as_bool);
    fast_path != Some(false)
}

/// Sends datagrams until the sender of `ended` is dropped. Follows the bridge if a case deletes or
/// changes it.
fn keep_busy(node: &Space, mut netlink: Handle, ended: &Receiver<()>) -> Result {
    let mut known_bridge = None;
    let mut ends = Vec::new();
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let Some(bridge) = PodBridge::find(&mut netlink)? else {
            continue;
        };
        if ends.is_empty() {
            ends.push(BusyEnd::new(node, "busy0", CLIENT, SERVER)?);
            ends.push(BusyEnd::new(node, "busy1", SERVER, CLIENT)?);
        }
        if known_bridge != Some(bridge) {
            for end in &ends {
                end.join(node, bridge)?;
            }
            known_bridge = Some(bridge);
        }
        for _ in 0..DATAGRAMS_PER_INTERVAL {
            for end in &ends {
                // A case may interrupt the forwarding. The sockets are never read: a full one
                // discards what arrives.
                drop(end.socket.send_to(b"busy", end.peer));
            }
        }
    }
    Ok(())
}

/// The properties of the bridge on which the ends depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PodBridge {
    index: u32,
    mac: Mac,
    mtu: u32,
}

impl PodBridge {
    /// `None` until a port of the bridge has a carrier. By then, the plugin has configured the
    /// bridge.
    fn find(netlink: &mut Handle) -> Result<Option<Self>> {
        let Some(link) = netlink.link(BRIDGE)? else {
            return Ok(None);
        };
        if !link.carrier {
            return Ok(None);
        }
        Ok(Some(Self {
            index: link.index,
            mac: link.mac.context("the bridge has no MAC")?,
            mtu: link.mtu,
        }))
    }
}

struct BusyEnd {
    space: Space,
    /// The name of the host end of its link.
    port: &'static str,
    address: Ipv4Addr,
    socket: UdpSocket,
    peer: SocketAddr,
}

impl BusyEnd {
    fn new(node: &Space, port: &'static str, address: Ipv4Addr, peer: Ipv4Addr) -> Result<Self> {
        let space = Space::bare(port)?;
        node.connect(port, None, &space, "eth0")?;
        // The plugin adds this queueing discipline for the programs.
        sh(node, &format!("tc qdisc add dev {port} clsact"))?;
        let script = format!(
            "ip link set eth0 addrgenmode none up
            ip address add {address} dev eth0
            ip route add default via {GATEWAY} dev eth0 onlink"
        );
        sh(&space, &script)?;
        Ok(Self {
            socket: space.run(|| UdpSocket::bind((address, PORT)))?,
            space,
            port,
            address,
            peer: (peer, PORT).into(),
        })
    }

    /// Makes the link a port of the bridge. Permanent neighbour entries keep ARP away from the pods
    /// of the case.
    fn join(&self, node: &Space, bridge: PodBridge) -> Result {
        let Self { port, address, .. } = self;
        let own_link = get(&mut self.space.netlink()?, "eth0")?;
        let own_mac = own_link.mac.context("the link has no MAC")?;
        let script = format!(
            "ip link set {port} mtu {} master {BRIDGE}
            ip route replace {address} dev {BRIDGE}
            ip neighbour replace {address} lladdr {own_mac} dev {BRIDGE}",
            bridge.mtu
        );
        sh(node, &script)?;
        let script = format!(
            "ip neighbour replace {GATEWAY} lladdr {} dev eth0",
            bridge.mac
        );
        sh(&self.space, &script).map(drop)
    }
}
