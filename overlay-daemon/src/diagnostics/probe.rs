//! Probes: UDP datagrams to the VXLAN device of each peer, which its daemon returns.
//!
//! They use the path and the source addresses that packets of pods would use, and have the largest size that this path should carry.
//! The number of probes per second does not depend on the number of peers. [One-way probes](one_way) accompany them.

mod direct_paths;
mod endpoints;
mod one_way;
mod send;
mod table;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

pub use self::table::{LossRatios, PeerProbe, ProbeTable, RoundTripTimes};
use crate::config::Config;
use crate::core::State;
use crate::core::ports::{Alternatives, Port};
use crate::diagnostics::path_query::QUERY_MAGIC;
use crate::diagnostics::path_query::server::PathQueryServer;
use crate::diagnostics::summary::{self, SummaryQuery};
use crate::model::names::DIRECT_TEST_MAGIC;
use crate::overlay::Report;
use crate::overlay::plan::Peers;
use crate::system::port_holder::Protocol;
use crate::system::{sockets, ticks};

const MAX_PROBES_PER_SECOND: u32 = 20;
/// All probes of a second are sent together, because a wake-up of the CPU costs more than a probe.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Length of the IP and UDP headers in bytes.
const HEADERS_V4: u32 = 20 + 8;
const HEADERS_V6: u32 = 40 + 8;
/// The first bytes of a request. An id (8 bytes), [a byte that announces a change](endpoints::announces_change) and zeros follow.
pub const REQUEST_MAGIC: &[u8; 4] = b"hdl?";
/// The first bytes of a reply. The rest is that of the request.
pub const REPLY_MAGIC: &[u8; 4] = b"hdl!";
/// The byte after the id of a reply to the test of [a direct path](direct_paths). The rest is that of the request.
const TEST_REPLY: u8 = 1;
/// The first bytes of a notification about new pods, which [`crate::policy`] processes.
pub const NOTIFICATION_MAGIC: &[u8; 4] = b"hdl+";
/// The first bytes of a datagram with the groups of a peer, which [`crate::multicast`] processes.
pub const GROUPS_MAGIC: &[u8; 4] = b"hdl*";
/// The maximum length of both in bytes. It fits into the minimum MTU of IPv6.
pub const MAX_MESSAGE: usize = 1280 - HEADERS_V6 as usize;
/// Length of the magic number and the id in bytes.
const HEADER_LENGTH: usize = 12;
const MAX_QUEUED_OUTGOING: usize = 64;
/// Payload of a small probe in bytes.
const SMALL_PAYLOAD: u32 = 64;

/// A received datagram that begins with [`NOTIFICATION_MAGIC`].
#[derive(Debug)]
pub struct NotificationDatagram(pub Vec<u8>);

/// A received datagram that begins with [`GROUPS_MAGIC`].
#[derive(Debug)]
pub struct GroupsDatagram {
    /// The source address.
    pub from: IpAddr,
    /// The payload.
    pub bytes: Vec<u8>,
}

/// A received datagram that begins with [`names::MAGIC`], and its source address.
#[derive(Debug)]
pub struct NamesDatagram(pub IpAddr, pub Vec<u8>);

/// A datagram of another feature for the probe port of a peer. It is sent like a probe.
#[derive(Debug)]
pub struct OutgoingDatagram(pub IpAddr, pub Vec<u8>);

/// The id of a datagram with this number. It ends with random bits, so that only a host that receives the datagram can reply to it.
fn random_id(number: u64) -> u64 {
    let random = SysRng.try_next_u32().unwrap_or_default() >> 8;
    (number << 24) | u64::from(random)
}

/// The payload of a packet of `size` bytes to `address`: the magic number, the id, and zeros.
pub fn payload(magic: &[u8; 4], id: u64, address: IpAddr, size: u32) -> Vec<u8> {
    let length = size.saturating_sub(headers(address)) as usize;
    let mut bytes = vec![0; length.max(HEADER_LENGTH)];
    bytes[..4].copy_from_slice(magic);
    bytes[4..HEADER_LENGTH].copy_from_slice(&id.to_be_bytes());
    bytes
}

/// The id of a datagram, which has at least [`HEADER_LENGTH`] bytes.
fn id_of(bytes: &[u8]) -> u64 {
    let id = bytes[4..HEADER_LENGTH].try_into();
    id.map(u64::from_be_bytes).unwrap_or_default()
}

fn headers(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(_) => HEADERS_V4,
        IpAddr::V6(_) => HEADERS_V6,
    }
}

/// Probes all peers, replies to their probes and path queries, and publishes the results. Passes on their notifications, groups and
/// queries for summaries.
pub(super) async fn run(config: Config, state: State) -> Infallible {
    let mut report = state.watch::<Report>();
    let port = config.probe_port;
    let probe_port = Port {
        key: "probe_port",
        protocol: Protocol::Udp,
        number: port,
        effect: "peers are not probed, and report this node as unreachable",
        alternatives: Alternatives::SameOnAllNodes,
    };
    let v4 = state
        .ports()
        .bind(probe_port, || {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
        })
        .await;
    let v6 = sockets::bind_udp_v6(port).ok();
    let ports = (config.vxlan_port, config.wireguard_port);
    let mut prober = Prober {
        cluster_cidrs: config.cluster_cidrs.clone(),
        sources: Vec::new(),
        peers: Arc::default(),
        port,
        v4: Arc::new(v4),
        v6: v6.map(Arc::new),
        path_queries: PathQueryServer::new(config, report.clone()),
        budget: MAX_PROBES_PER_SECOND,
        table: state.output(),
        notifications: state.queue(),
        groups: state.queue(),
        names: state.queue(),
        summary_queries: state.queue(),
    };
    let mut outgoing = state.open_queue(MAX_QUEUED_OUTGOING);
    prober.update(|table| (table.vxlan_port, table.wireguard_port) = ports);
    let (mut buffer_v4, mut buffer_v6) = (vec![0; 65_536], vec![0; 65_536]);
    let mut interval = ticks::every(SEND_INTERVAL);
    loop {
        tokio::select! {
            Ok((length, from)) = prober.v4.recv_from(&mut buffer_v4) => {
                prober.handle(&buffer_v4[..length], from).await;
            }
            Ok((length, from)) = receive(prober.v6.as_deref(), &mut buffer_v6) => {
                prober.handle(&buffer_v6[..length], from).await;
            }
            Some(OutgoingDatagram(to, bytes)) = outgoing.recv() => {
                prober.send(SocketAddr::new(to, port), &bytes).await;
            }
            Ok(()) = report.changed() => {
                prober.set_peers(&report.borrow_and_update());
                prober.send_probes().await;
            }
            _ = interval.tick() => {
                prober.budget = MAX_PROBES_PER_SECOND;
                prober.send_probes().await;
            }
            () = ticks::until(prober.next_test().map(Into::into)) => {}
        }
        prober.send_tests().await;
    }
}

async fn receive(
    socket: Option<&UdpSocket>,
    buffer: &mut [u8],
) -> std::io::Result<(usize, SocketAddr)> {
    match socket {
        Some(socket) => socket.recv_from(buffer).await,
        None => std::future::pending().await,
    }
}

struct Prober {
    cluster_cidrs: Vec<IpNetwork>,
    /// The addresses of this node's VXLAN device.
    sources: Vec<IpAddr>,
    peers: Arc<Peers>,
    port: u16,
    v4: Arc<UdpSocket>,
    /// `None` if the kernel has no IPv6.
    v6: Option<Arc<UdpSocket>>,
    path_queries: PathQueryServer,
    /// The number of probes that may be sent in this interval.
    budget: u32,
    /// The table is updated within the channel, to save the memory of a copy.
    table: watch::Sender<ProbeTable>,
    notifications: mpsc::Sender<NotificationDatagram>,
    groups: mpsc::Sender<GroupsDatagram>,
    names: mpsc::Sender<NamesDatagram>,
    summary_queries: mpsc::Sender<SummaryQuery>,
}

impl Prober {
    /// Updates the table. Receivers are notified only if the state of a peer changes, not of each probe.
    fn update<T>(&self, update: impl FnOnce(&mut ProbeTable) -> T) -> Option<T> {
        let mut result = None;
        self.table.send_if_modified(|table| {
            let before = table.state_changes;
            result = Some(update(table));
            table.state_changes != before
        });
        result
    }

    fn set_peers(&mut self, report: &Report) {
        let now = Instant::now();
        let own_cidrs = report.programmed_cidrs.iter().flatten();
        let mut sources: Vec<IpAddr> = own_cidrs.map(IpNetwork::network).collect();
        // Peers expect the first address of each family.
        sources.sort_unstable();
        let is_same = sources == self.sources && Arc::ptr_eq(&self.peers, &report.peers);
        if is_same {
            return;
        }
        (self.sources, self.peers) = (sources, Arc::clone(&report.peers));
        self.update(|table| {
            table.set_peers(&self.peers, now);
            table.one_way.set_peers(&self.peers, &self.sources, now);
        });
    }

    async fn handle(&mut self, bytes: &[u8], from: SocketAddr) {
        if bytes.len() < HEADER_LENGTH {
            return;
        }
        if bytes.starts_with(REQUEST_MAGIC) {
            let announces_change = endpoints::announces_change(bytes);
            self.update(|table| {
                table.record_request(from.ip(), announces_change, Instant::now());
            });
            let reply = [REPLY_MAGIC, &bytes[4..]].concat();
            self.send(from, &reply).await;
        } else if bytes.starts_with(one_way::MAGIC) {
            let (from, length) = (from.ip(), bytes.len());
            self.update(|table| table.one_way.record(from, length, Instant::now()));
        } else if bytes.starts_with(DIRECT_TEST_MAGIC) {
            self.handle_direct_test(bytes, from.ip()).await;
        } else if bytes.starts_with(QUERY_MAGIC) {
            if let Some(socket) = self.socket(from).cloned() {
                self.path_queries.handle(bytes, from, socket);
            }
        } else if bytes.starts_with(summary::QUERY_MAGIC) {
            let socket = self.socket(from).cloned();
            if let Some(query) = socket.and_then(|socket| SummaryQuery::new(bytes, from, socket)) {
                // The client repeats a query that was dropped because of others.
                let _ = self.summary_queries.try_send(query);
            }
        } else if bytes.starts_with(NOTIFICATION_MAGIC) {
            if bytes.len() <= MAX_MESSAGE {
                // If the queue is full, the API server reports the pods.
                let _ = self
                    .notifications
                    .try_send(NotificationDatagram(bytes.to_vec()));
            }
        } else if bytes.starts_with(GROUPS_MAGIC) {
            if bytes.len() <= MAX_MESSAGE {
                let (from, bytes) = (from.ip(), bytes.to_vec());
                // The queue is closed without multicast. If it is full, the peer repeats the datagram.
                let _ = self.groups.try_send(GroupsDatagram { from, bytes });
            }
        } else if bytes.starts_with(names::MAGIC) {
            if bytes.len() <= names::MAX_DATAGRAM {
                // The queue is closed without names. If it is full, the request is repeated.
                let _ = self
                    .names
                    .try_send(NamesDatagram(from.ip(), bytes.to_vec()));
            }
        } else if bytes.starts_with(REPLY_MAGIC) {
            // The id identifies the peer, not the address: on a direct path, the reply has its underlay address.
            self.update(|table| table.record_reply(id_of(bytes), Instant::now()));
        }
    }

    /// The reply to a request is sent to the underlay address of the peer, so that it uses the direct path too.
    async fn handle_direct_test(&self, bytes: &[u8], from: IpAddr) {
        let now = Instant::now();
        if bytes.get(HEADER_LENGTH) == Some(&TEST_REPLY) {
            self.update(|table| table.record_direct_reply(id_of(bytes), now));
        } else if bytes.len() > HEADER_LENGTH
            && let Some(peer) = self.update(|table| table.record_direct_test(from, now))
            && let Some(address) = peer
        {
            let mut reply = bytes.to_vec();
            reply[HEADER_LENGTH] = TEST_REPLY;
            self.send_as_pod(address, &reply).await;
        }
    }

    /// Sends the probes that are due, within the budget.
    async fn send_probes(&mut self) {
        while self.budget > 0 {
            let probe = self.update(|table| table.next_probe(Instant::now()));
            let Some((address, bytes)) = probe.flatten() else {
                break;
            };
            self.budget -= 1;
            self.send(SocketAddr::new(address, self.port), &bytes).await;
            for (address, bytes) in self.one_way_probes() {
                self.send(SocketAddr::new(address, self.port), &bytes).await;
            }
        }
    }

    /// The one-way probes of the peer that was probed last.
    fn one_way_probes(&self) -> Vec<(IpAddr, Vec<u8>)> {
        let table = self.table.borrow();
        let Some((name, is_small)) = table.last_probed() else {
            return Vec::new();
        };
        let paths = self.peers.get(name.as_str());
        paths.map_or_else(Vec::new, |paths| {
            one_way::datagrams(paths, &self.sources, is_small)
        })
    }

    fn next_test(&self) -> Option<Instant> {
        self.table.borrow().next_test()
    }

    /// Sends the datagrams of the tests of underlay addresses and direct paths.
    async fn send_tests(&self) {
        let now = Instant::now();
        if self.next_test().is_none_or(|next| next > now) {
            return;
        }
        let datagrams = self.update(|table| table.advance_tests(now));
        for (address, bytes) in datagrams.into_iter().flatten() {
            self.send(SocketAddr::new(address, self.port), &bytes).await;
        }
        let datagrams = self.update(|table| table.direct_paths.advance(now));
        for (address, bytes) in datagrams.into_iter().flatten() {
            self.send_as_pod(address, &bytes).await;
        }
    }

    /// Sends to an underlay address from the VXLAN device. Without a source of the same family, nothing is sent.
    async fn send_as_pod(&self, to: IpAddr, bytes: &[u8]) {
        let mut sources = self.sources.iter();
        let source = sources.find(|source| source.is_ipv4() == to.is_ipv4());
        let to = SocketAddr::new(to, self.port);
        if let (Some(source), Some(socket)) = (source, self.socket(to)) {
            // An error has the same result as a lost packet.
            let _ = send::send_from(socket, Some(*source), to, bytes).await;
        }
    }

    fn socket(&self, to: SocketAddr) -> Option<&Arc<UdpSocket>> {
        match to {
            SocketAddr::V4(_) => Some(&self.v4),
            SocketAddr::V6(_) => self.v6.as_ref(),
        }
    }

    /// Sends from an address that packets of pods could have, if that is the case for the destination.
    async fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let is_in_cluster = self.cluster_cidrs.iter().any(|cidr| cidr.contains(to.ip()));
        let mut sources = self.sources.iter().copied();
        let source = sources.find(|source| is_in_cluster && source.is_ipv4() == to.is_ipv4());
        if let Some(socket) = self.socket(to) {
            // An error has the same result as a lost packet.
            let _ = send::send_from(socket, source, to, bytes).await;
        }
    }
}
