//! Probes: UDP datagrams to the VXLAN device of each peer, which its daemon returns.
//!
//! Probes use the path and the source addresses that packets of pods would use. They are as small
//! as possible, and their [pace](pace) is limited for any number of peers. [One-way
//! probes](one_way) accompany them. Large ones only [measure the MTU](path_mtu).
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
/// All probes of a second are sent together, because a wake-up of the CPU costs more than a probe.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// The byte after the id of a reply to the test of [a direct path](direct_paths). The rest is that
/// of the request.
const TEST_REPLY: u8 = 1;
const KINDS: [Kind; 4] = [
    Kind::ProbeRequest,
    Kind::ProbeReply,
    Kind::OneWayProbe,
    Kind::DirectTest,
];
/// The task takes a datagram without delay, and a probe can have 64 KiB.
const MAX_QUEUED_DATAGRAMS: usize = 32;
/// Payload in bytes of the test of a direct path, and of a small probe before 0.3.0.
const SMALL_PAYLOAD: u32 = 64;
const MAX_QUEUED_REQUESTS: usize = 8;

/// A request to measure the MTUs of the paths now, with the channel for its end.
#[derive(Debug)]
pub struct MeasureMtus(pub(super) oneshot::Sender<()>);

/// The id of a datagram with this number. The id ends with random bits, so that only a host that
/// receives the datagram can reply to it.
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
                prober.note_traffic();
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
    /// The table is updated within the channel, to save the memory of a copy.
    table: watch::Sender<ProbeTable>,
    bridge: Bridge,
    /// The requests that wait for the end of the running MTU tests.
    waiting: Vec<MeasureMtus>,
}

impl Prober {
    /// Updates the table, and returns the result of `update`. Receivers are notified only if the
    /// state of a peer changes, not of each probe.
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
                    // Commands and older daemons expect their whole request in the reply.
                    Opinion::Missing => probe::reply(&bytes),
                    // A test that is too large for this node's pods gets no reply, so that the
                    // sender lowers its MTU. ICMP does not suffice: br_netfilter joins the
                    // fragments of the sender's pods.
                    Opinion::Test if !self.bridge.carries(size) => return,
                    _ => Kind::ProbeReply.header(id),
                };
                self.send(from, &reply).await;
            }
            Kind::ProbeReply => {
                // The id identifies the peer, not the address: on a direct path, the reply has its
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

    /// Records a datagram of the test of a direct path, and replies if it is a request. The reply
    /// is sent to the underlay address of the peer, so that it uses the direct path too.
    async fn handle_direct_test(&self, id: u64, bytes: &[u8], from: IpAddr) {
        let now = Instant::now();
        if bytes.get(HEADER_LENGTH) == Some(&TEST_REPLY) {
            self.update(|table| table.record_direct_reply(id, now));
            return;
        }
        // Such a request has no byte in which the reply could be marked.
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

    /// Probes soon the peers that another node has missed. Such a peer stays up as long as it
    /// counts as reachable.
    fn hurry_suspects(&self, membership: &Membership) {
        let states = membership.states.iter();
        for (name, _) in states.filter(|(_, state)| **state != PeerLiveness::Up) {
            self.update(|table| table.hurry(name));
        }
    }

    /// Records the time if the pods have sent packets, which makes the MTU tests more frequent.
    fn note_traffic(&mut self) {
        let has_sent = self.bridge.poll_traffic();
        if has_sent {
            self.update(|table| table.last_traffic = Some(Instant::now()));
        }
    }

    /// Ends all waiting requests when no MTU test runs, and forgets those whose client has gone.
    fn finish_requests(&mut self) {
        let is_measuring = self.table.borrow().is_measuring_mtus();
        // A dropped channel ends the wait of its request.
        self.waiting
            .retain(|MeasureMtus(end)| is_measuring && !end.is_closed());
    }

    fn next_test(&self) -> Option<Instant> {
        self.table.borrow().next_test()
    }

    /// Marks the probes whose reply is overdue, and sends the due datagrams of the tests of path
    /// MTUs, underlay addresses and direct paths.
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

    /// Sends to an underlay address from the VXLAN device. Without a source of the same family,
    /// nothing is sent.
    async fn send_as_pod(&self, to: IpAddr, bytes: &[u8]) {
        if let Some(source) = self.channel.overlay_address(to) {
            self.channel
                .send(Some(source), SocketAddr::new(to, self.port), bytes)
                .await;
        }
    }

    /// Sends from the VXLAN device if the destination is in the overlay, as packets of pods would.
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
