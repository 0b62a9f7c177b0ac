//! Probes: UDP datagrams sent to each peer's VXLAN device and answered by its daemon.
//!
//! Probes use the same path and source addresses as pod traffic. They are as small as possible, and
//! their [rate](pace) is bounded regardless of the number of peers. [One-way probes](one_way) are
//! sent along with them. Large probes are only used to [measure the MTU](path_mtu).
//!
//! This file has the loop and the socket. The [`ProbeTable`] decides what is sent, and keeps the
//! results.

mod bridge;
mod direct_paths;
mod endpoints;
mod ipv6_report;
mod one_way;
mod opinion;
mod pace;
mod path_mtu;
mod peer;
mod rounds;
mod schedule;
mod table;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_util::ticks;
use ipnetwork::IpNetwork;
use node_api::channel::probe::{self, headers, payload};
use node_api::channel::{HEADER_LENGTH, Kind};
use node_api::config::{Config, MembershipKind};
use node_api::status::FastPathState;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{oneshot, watch};

use self::bridge::Bridge;
pub use self::ipv6_report::Ipv6Loss;
use self::opinion::Opinion;
pub use self::table::ProbeTable;
use crate::core::State;
use crate::membership::{Membership, PeerLiveness};
use crate::overlay::OverlayReport;
use crate::overlay::plan::Peers;
use crate::peers::{Channel, Datagram};

const MAX_PROBES_PER_SECOND: u32 = 20;
/// Each second's probes are sent in one batch, because waking the CPU costs more than a probe.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Marks a reply to a [direct path](direct_paths) test, in the byte after the id. The rest of the
/// reply echoes the request.
const TEST_REPLY: u8 = 1;
const KINDS: [Kind; 4] = [
    Kind::ProbeRequest,
    Kind::ProbeReply,
    Kind::OneWayProbe,
    Kind::DirectTest,
];
/// Kept small because a probe can be 64 KiB. A short queue is enough, since the task reads
/// promptly.
const MAX_QUEUED_DATAGRAMS: usize = 32;
/// Payload size in bytes of a direct path test. A probe from a CLI command counts as large if it
/// exceeds this size.
const SMALL_PAYLOAD: u32 = 64;
const MAX_QUEUED_REQUESTS: usize = 8;

/// A request to measure all path MTUs now. The sender is dropped when the measurement is done.
#[derive(Debug)]
pub struct MeasureMtus(pub(super) oneshot::Sender<()>);

/// Builds a datagram id from `number` and random low bits, so that only a host that received the
/// datagram can reply to it.
fn random_id(number: u64) -> u64 {
    const RANDOM_BITS: u32 = 24;
    // getrandom(2) does not fail on a supported kernel. Without it, the id would still be unique.
    let random = SysRng.try_next_u32().unwrap_or_default() >> (u32::BITS - RANDOM_BITS);
    (number << RANDOM_BITS) | u64::from(random)
}

/// The id of a datagram of any kind.
#[cfg(test)]
fn id_of(datagram: &[u8]) -> u64 {
    let parts = Kind::of(datagram).and_then(|kind| kind.split(datagram));
    parts.expect("a known kind").0
}

/// Probes all peers, replies to their probes, and publishes the results.
pub(super) async fn run(config: Config, state: State) -> Infallible {
    let channel = state.shared::<Channel>();
    let mut report = state.watch::<OverlayReport>();
    let mut datagrams = channel.register(&KINDS, MAX_QUEUED_DATAGRAMS);
    channel.opened().await;
    let mut requests = state.open_queue::<MeasureMtus>(MAX_QUEUED_REQUESTS);
    let mut membership = state.watch::<Membership>();
    let fast_path = state.watch::<Option<FastPathState>>();
    let has_gossip = config.membership == MembershipKind::Gossip;
    let mut prober = Prober {
        bridge: Bridge::new(&config.bridge),
        cluster_cidrs: config.cluster_cidrs,
        sources: Vec::new(),
        peers: Arc::default(),
        port: config.probe_port,
        channel,
        budget: MAX_PROBES_PER_SECOND,
        table: state.output(),
        waiting: Vec::new(),
    };
    prober.update(|table| {
        table.vxlan_port = config.vxlan_port;
        table.wireguard_port = config.wireguard_port;
        table.has_gossip = has_gossip;
    });
    let mut interval = ticks::every(SEND_INTERVAL);
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => prober.handle(datagram).await,
            Ok(()) = report.changed() => {
                prober.set_peers(&report.borrow_and_update());
                prober.send_probes().await;
            }
            Ok(()) = membership.changed(), if has_gossip => {
                prober.hurry_suspects(&membership.borrow_and_update());
            }
            Some(request) = requests.recv() => {
                prober.update(|table| table.measure_mtus(Instant::now()));
                prober.waiting.push(request);
            }
            _ = interval.tick() => {
                prober.budget = MAX_PROBES_PER_SECOND;
                prober.note_traffic(fast_path.borrow().as_ref());
                prober.update(|table| table.test_pathless_peer(Instant::now()));
                prober.send_probes().await;
            }
            () = ticks::until(prober.next_test().map(Into::into)) => {}
        }
        prober.send_tests().await;
        prober.finish_requests();
    }
}

struct Prober {
    cluster_cidrs: Vec<IpNetwork>,
    /// The addresses of this node's VXLAN device.
    sources: Vec<IpAddr>,
    peers: Arc<Peers>,
    port: u16,
    channel: Channel,
    /// The number of probes that may be sent in this interval.
    budget: u32,
    /// The table is updated in place inside the watch channel, to avoid keeping a copy.
    table: watch::Sender<ProbeTable>,
    bridge: Bridge,
    /// Requests waiting for the running MTU tests to finish.
    waiting: Vec<MeasureMtus>,
}

impl Prober {
    /// Runs `update` on the table and returns its result. Receivers are notified only when a peer's
    /// state changes, not on every probe.
    fn update<T: Default>(&self, update: impl FnOnce(&mut ProbeTable) -> T) -> T {
        // The closure below always runs, and replaces this value.
        let mut result = T::default();
        self.table.send_if_modified(|table| {
            let before = table.state_changes;
            result = update(table);
            table.state_changes != before
        });
        result
    }

    /// Takes the peers and this node's addresses from a report of the overlay, if they have
    /// changed.
    fn set_peers(&mut self, report: &OverlayReport) {
        let now = Instant::now();
        let underlay = report.underlay.as_ref();
        let lacks_ipv6 = underlay.is_some_and(|underlay| !underlay.has_ipv6(0));
        self.update(|table| table.lacks_ipv6 = lacks_ipv6);
        let own_cidrs = report.programmed_cidrs.iter().flatten();
        let mut sources: Vec<IpAddr> = own_cidrs.map(IpNetwork::network).collect();
        // Peers expect the first address of each family.
        sources.sort_unstable();
        let is_same = sources == self.sources && Arc::ptr_eq(&self.peers, &report.peers);
        if is_same {
            return;
        }
        self.sources = sources;
        self.peers = Arc::clone(&report.peers);
        self.update(|table| {
            table.set_peers(&self.peers, now);
            table.one_way.set_peers(&self.peers, &self.sources, now);
        });
    }

    /// Records a received datagram in the table, and replies to it if it is a request.
    async fn handle(&self, Datagram { kind, from, bytes }: Datagram) {
        let now = Instant::now();
        let Some((id, _)) = kind.split(&bytes) else {
            return;
        };
        match kind {
            Kind::ProbeRequest => {
                self.update(|table| {
                    table.record_request(from.ip(), &bytes, now);
                    table.one_way.record(from.ip(), &bytes, now);
                });
                let size = u64::from(headers(from.ip())) + bytes.len() as u64;
                let reply = match Opinion::of(&bytes) {
                    // CLI commands expect their whole request echoed in the reply.
                    Opinion::Missing => probe::reply(&bytes),
                    // Don't answer a test that is too large for this node's pods, so that the
                    // sender lowers its MTU. ICMP isn't enough, because br_netfilter reassembles
                    // the fragments from the sender's pods.
                    Opinion::Test if !self.bridge.carries(size) => return,
                    _ => Kind::ProbeReply.header(id),
                };
                self.send(from, &reply).await;
            }
            Kind::ProbeReply => {
                // Match the peer by id, not by address: on a direct path, the reply comes from its
                // underlay address.
                self.update(|table| table.record_reply(id, now));
            }
            Kind::OneWayProbe => {
                self.update(|table| table.one_way.record(from.ip(), &bytes, now));
            }
            Kind::DirectTest => self.handle_direct_test(id, &bytes, from.ip()).await,
            _ => {}
        }
    }

    /// Records a direct path test datagram, and replies if it is a request. The reply goes to the
    /// peer's underlay address, so that it takes the direct path too.
    async fn handle_direct_test(&self, id: u64, bytes: &[u8], from: IpAddr) {
        let now = Instant::now();
        if bytes.get(HEADER_LENGTH) == Some(&TEST_REPLY) {
            self.update(|table| table.record_direct_reply(id, now));
            return;
        }
        // The request is too short to hold the reply marker.
        if bytes.len() <= HEADER_LENGTH {
            return;
        }
        let reply_to = self.update(|table| table.record_direct_test(from, now));
        if let Some(address) = reply_to {
            let mut reply = bytes.to_vec();
            reply[HEADER_LENGTH] = TEST_REPLY;
            self.send_as_pod(address, &reply).await;
        }
    }

    /// Sends the probes that are due, within the budget.
    async fn send_probes(&mut self) {
        while self.budget > 0 {
            let probe = self.update(|table| table.next_probe(Instant::now()));
            let Some(datagrams) = probe else {
                break;
            };
            self.budget -= 1;
            for (address, bytes) in datagrams {
                self.send(SocketAddr::new(address, self.port), &bytes).await;
            }
        }
    }

    /// Probes peers that another node reported as missing as soon as possible. Such a peer stays up
    /// as long as our probes reach it.
    fn hurry_suspects(&self, membership: &Membership) {
        let states = membership.states.iter();
        for (name, _) in states.filter(|(_, state)| **state != PeerLiveness::Up) {
            self.update(|table| table.hurry(name));
        }
    }

    /// Records the time if the pods have sent packets, which makes the MTU tests more frequent.
    fn note_traffic(&mut self, fast_path: Option<&FastPathState>) {
        let has_sent = self.bridge.poll_traffic(fast_path);
        if has_sent {
            self.update(|table| table.last_traffic = Some(Instant::now()));
        }
    }

    /// Completes all waiting requests once no MTU test is running, and drops any whose client has
    /// gone away.
    fn finish_requests(&mut self) {
        let is_measuring = self.table.borrow().is_measuring_mtus();
        // Dropping the sender completes the request.
        self.waiting
            .retain(|MeasureMtus(end)| is_measuring && !end.is_closed());
    }

    fn next_test(&self) -> Option<Instant> {
        self.table.borrow().next_test()
    }

    /// Marks overdue probes, and sends any datagrams that are due for the MTU, underlay address and
    /// direct path tests.
    async fn send_tests(&self) {
        let now = Instant::now();
        if self.next_test().is_none_or(|next| next > now) {
            return;
        }
        self.update(|table| table.mark_overdue(now));
        let datagrams = self.update(|table| table.advance_mtu_tests(now));
        for (address, bytes) in datagrams {
            let source = self.channel.overlay_address(address);
            self.channel
                .send_unfragmented(source, SocketAddr::new(address, self.port), &bytes)
                .await;
        }
        let datagrams = self.update(|table| table.advance_endpoint_tests(now));
        for (address, bytes) in datagrams {
            self.send(SocketAddr::new(address, self.port), &bytes).await;
        }
        let datagrams = self.update(|table| table.direct_paths.advance(now));
        for (address, bytes) in datagrams {
            self.send_as_pod(address, &bytes).await;
        }
    }

    /// Sends to an underlay address, with the VXLAN device's address as the source. Does nothing if
    /// the device has no address in that family.
    async fn send_as_pod(&self, to: IpAddr, bytes: &[u8]) {
        if let Some(source) = self.channel.overlay_address(to) {
            self.channel
                .send(Some(source), SocketAddr::new(to, self.port), bytes)
                .await;
        }
    }

    /// Sends a datagram, using the VXLAN device's address as the source for overlay destinations,
    /// so that it is treated like pod traffic.
    async fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let is_in_cluster = self.cluster_cidrs.iter().any(|cidr| cidr.contains(to.ip()));
        let source = if is_in_cluster {
            self.channel.overlay_address(to.ip())
        } else {
            None
        };
        self.channel.send(source, to, bytes).await;
    }
}
