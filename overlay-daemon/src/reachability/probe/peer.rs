//! Per-peer probe state: what to send next, and what the replies imply.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use node_api::channel::Kind;

use super::endpoints::PeerAddresses;
use super::ipv6_report::Ipv6Report;
use super::one_way::{OneWayRound, SECOND_FAMILY_INTERVAL};
use super::opinion::{Opinion, SMALLEST};
use super::path_mtu::MtuSubject;
use crate::overlay::plan::{Path, PeerPaths};
use crate::overlay::underlay::min_route_mtu;

/// The number of recent probes over which a peer's loss rate is computed.
const LOSS_WINDOW: u32 = 10;
/// A missing reply raises doubts after this time, as in SWIM, unless the path is known to be slow.
const OVERDUE: Duration = Duration::from_millis(500);
/// If this number of probes is lost on a direct path, but probes with underlay addresses arrive in
/// both directions, the underlay drops packets with pod addresses.
const FILTERED_THRESHOLD: u32 = 4;
/// The [`FILTERED_THRESHOLD`] for a path that has never worked.
const NEW_FILTERED_THRESHOLD: u32 = 2;
/// A path is doubtful until this number of probes in a row have had a reply.
const DOUBTFUL_PROBES: u32 = 3;
/// The time between two checks of the path MTU while pods send, or while the path is too small for
/// them.
const MTU_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two checks of the path MTU on an idle node, for the packets of the host itself.
const IDLE_MTU_INTERVAL: Duration = Duration::from_secs(600);

/// Where a peer's probes are sent. Results are only valid for one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProbeTarget {
    /// The address of the peer's VXLAN device, which is the first address of its first pod CIDR.
    pub address: IpAddr,
    /// The peer's underlay address, if the path is direct.
    pub direct: Option<IpAddr>,
    /// The size in bytes of the largest packet that the path should carry.
    pub mtu: u32,
    /// The lowest MTU that a route to the peer can have.
    pub min_mtu: u32,
}

impl ProbeTarget {
    /// The target for a peer; `None` if none of its pod CIDRs is reachable.
    pub(super) fn of(paths: &PeerPaths) -> Option<Self> {
        let ((cidr, path), mtu) = paths.paths.first().zip(paths.mtu)?;
        Some(Self {
            address: cidr.network(),
            direct: paths.endpoint.filter(|_| *path == Path::Direct),
            mtu,
            // IPv6 has a higher minimum than IPv4, and one measurement applies to both families'
            // routes.
            min_mtu: paths.cidrs().map(min_route_mtu).max()?.min(mtu),
        })
    }
}

#[derive(Clone, Debug)]
pub struct PeerProbe {
    pub(super) target: ProbeTarget,
    /// The peer's underlay addresses, if known.
    pub(super) addresses: Option<PeerAddresses>,
    /// When the next probe is due; `None` for the first one.
    pub(super) due: Option<Instant>,
    pub(super) last_sent: Option<Instant>,
    /// Whether the last probe was sent to the underlay address.
    pub(super) is_underlay_probe: bool,
    /// Whether there was a reply to the last probe to the underlay address.
    has_underlay_reply: bool,
    /// Whether the peer has sent a probe from its underlay address, so that it knows this node.
    pub(super) has_underlay_request: bool,
    /// The number of overlay probes lost since `has_underlay_reply` became true.
    pub(super) direct_lost: u32,
    /// The id of the last lost probe on a direct path, whose reply may still arrive.
    pub(super) lost_id: Option<u64>,
    /// The last round trip time.
    pub rtt: Option<Duration>,
    /// One bit for each of the last probes, the newest lowest: whether there was a reply.
    replies: u16,
    /// The number of valid bits in `replies`.
    window: u32,
    /// The number of probes since the last entry in the histogram of loss ratios.
    uncounted: u32,
    /// Whether the pending probe has had no reply within [`OVERDUE`].
    pub(super) is_overdue: bool,
    /// The opinion in the peer's last probe.
    pub(super) opinion: Opinion,
    /// The IPv6 report in the peer's last probe.
    pub(super) peer_ipv6: Ipv6Report,
    /// The IPv6 report in this node's last probe.
    pub(super) own_ipv6: Ipv6Report,
    /// Whether both nodes have ever reported at the same time that IPv6 probes arrive.
    pub has_had_ipv6: bool,
    /// When the peer last sent a probe to this node.
    pub(super) last_request: Option<Instant>,
    /// When the last one-way probes were sent.
    last_one_way: Option<Instant>,
    /// The measured path MTU in bytes, if it is less than the target's.
    pub(super) limit: Option<u32>,
    /// When `limit` was measured; `None` if the path has changed since.
    pub(super) measured: Option<Instant>,
}

impl PeerProbe {
    pub(super) fn new(target: ProbeTarget) -> Self {
        Self {
            target,
            addresses: None,
            due: None,
            last_sent: None,
            is_underlay_probe: false,
            has_underlay_reply: false,
            has_underlay_request: false,
            direct_lost: 0,
            lost_id: None,
            rtt: None,
            replies: 0,
            window: 0,
            uncounted: 0,
            is_overdue: false,
            opinion: Opinion::Works,
            peer_ipv6: Ipv6Report::Absent,
            own_ipv6: Ipv6Report::Absent,
            has_had_ipv6: false,
            last_request: None,
            last_one_way: None,
            limit: None,
            measured: None,
        }
    }

    /// Whether the peer's VXLAN device or its uplink has this address.
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        let is_on_uplink =
            |known: PeerAddresses| known.endpoint == address || known.other == Some(address);
        self.target.address == address || self.addresses.is_some_and(is_on_uplink)
    }

    /// Whether there was a reply to one of the last two probes.
    pub fn is_reachable(&self) -> bool {
        self.replies & 0b11 != 0
    }

    /// Whether the last probe has had a reply in time, and the peer has no doubts either.
    pub(super) fn is_confirmed(&self) -> bool {
        self.has_replies(1) && !self.is_overdue && self.opinion != Opinion::Doubtful
    }

    /// Whether fewer than two probes have been sent, which is not enough for a result.
    pub fn is_new(&self) -> bool {
        self.window < 2
    }

    /// The percentage of lost probes in the window.
    pub fn loss_percent(&self) -> u8 {
        // The quotient is at most 100, so the conversion cannot fail.
        let lost = self.window - self.replies.count_ones();
        u8::try_from(lost * 100 / self.window.max(1)).unwrap_or(100)
    }

    pub fn due_in(&self, now: Instant) -> Duration {
        self.due
            .map_or(Duration::ZERO, |due| due.saturating_duration_since(now))
    }

    /// The path MTU in bytes; `None` before the first reply.
    pub fn mtu(&self) -> Option<u32> {
        self.rtt.map(|_| self.limit.unwrap_or(self.target.mtu))
    }

    /// The minimum route MTU, if the path can't carry even that. Pods still send packets of this
    /// size, and they are lost.
    pub fn lost_size(&self) -> Option<u32> {
        let is_too_small = self.limit.is_some_and(|limit| limit < self.target.min_mtu);
        (is_too_small && self.is_reachable()).then_some(self.target.min_mtu)
    }

    /// Whether the underlay drops packets with pod addresses. Probes between the underlay addresses
    /// must have arrived in both directions. Otherwise the peer may be down, or may not know this
    /// node yet.
    pub(super) fn is_filtered(&self) -> bool {
        let threshold = if self.rtt.is_some() {
            FILTERED_THRESHOLD
        } else {
            NEW_FILTERED_THRESHOLD
        };
        self.has_underlay_reply && self.has_underlay_request && self.direct_lost >= threshold
    }

    /// A snapshot for change detection. It covers everything that other features and the status
    /// must learn about immediately.
    pub(super) fn state(&self) -> impl PartialEq + use<> {
        (
            self.is_new(),
            self.is_reachable(),
            self.is_confirmed(),
            self.is_filtered(),
            [self.own_ipv6, self.peer_ipv6].map(|report| report == Ipv6Report::Loss),
            self.limit,
        )
    }

    /// Whether neither node doubts the path, so that the next probe can wait longer. If our last
    /// probe reported `Doubtful`, this stays false until we have sent another probe that tells the
    /// peer that the path works.
    pub(super) fn is_settled(&self) -> bool {
        self.has_replies(DOUBTFUL_PROBES) && self.opinion != Opinion::Doubtful
    }

    /// When the pending probe raises doubts. `None` if the path is slow, or if there already are
    /// doubts.
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        let is_fast = self.rtt? < OVERDUE / 2;
        (is_fast && self.is_confirmed()).then_some(self.last_sent? + OVERDUE)
    }

    /// Returns the MTU test to run, if one is due. `last_traffic` is when pods last sent traffic.
    pub(super) fn due_mtu_test(
        &self,
        last_traffic: Option<Instant>,
        now: Instant,
    ) -> Option<MtuSubject> {
        // `None` is less than every time.
        let has_new_traffic = last_traffic > self.measured;
        let interval = if has_new_traffic || self.lost_size().is_some() {
            MTU_INTERVAL
        } else {
            IDLE_MTU_INTERVAL
        };
        let is_due = self.measured.is_none_or(|time| time + interval <= now);
        if !is_due || !self.has_replies(1) {
            return None;
        }
        Some(MtuSubject {
            address: self.target.address,
            full: self.target.mtu,
            limit: self.limit,
            rtt: self.rtt?,
        })
    }

    /// Records that a probe is sent now, and returns its destination and its payload. After losses
    /// on a direct path, every second probe is sent to the underlay address, to distinguish
    /// filtered pod addresses from a missing node.
    pub(super) fn begin_probe(&mut self, id: u64, now: Instant) -> (IpAddr, Vec<u8>) {
        let was_lost = self.window > 0 && !self.has_replies(1);
        let underlay = if was_lost && !self.is_underlay_probe {
            self.target.direct
        } else {
            None
        };
        self.is_underlay_probe = underlay.is_some();
        self.last_sent = Some(now);
        let to = underlay.unwrap_or(self.target.address);
        let mut datagram = self
            .own_opinion()
            .datagram(Kind::ProbeRequest, id, to, SMALLEST);
        self.own_ipv6.append_to(&mut datagram);
        (to, datagram)
    }

    /// Chooses and records the one-way probes that accompany the next probe; `None` if none are
    /// due.
    pub(super) fn begin_one_way_round(&mut self, now: Instant) -> Option<OneWayRound> {
        let opinion = self.own_opinion();
        let round = match self.last_one_way {
            _ if !self.is_settled() => OneWayRound::All(opinion),
            Some(time) if now < time + SECOND_FAMILY_INTERVAL => return None,
            _ => OneWayRound::SecondFamily(opinion),
        };
        self.last_one_way = Some(now);
        Some(round)
    }

    /// Records the result of the last probe. Returns the ratio of lost probes when a window is
    /// complete.
    pub(super) fn record(&mut self, has_reply: bool) -> Option<f64> {
        self.is_overdue = false;
        if self.is_underlay_probe {
            // An underlay probe says nothing about the pods' path. No reply means that the node or
            // its daemon is down.
            self.has_underlay_reply = has_reply;
            if !has_reply {
                self.direct_lost = 0;
            }
            return None;
        }
        // `direct_lost` counts only the losses since a reply at the underlay address, and any other
        // reply resets both.
        if has_reply {
            self.has_underlay_reply = false;
        }
        self.direct_lost = if self.has_underlay_reply {
            self.direct_lost + 1
        } else {
            0
        };
        if has_reply && self.replies == 0 {
            // The peer's daemon may have just started, so earlier losses don't count.
            self.window = 0;
        }
        if !self.is_reachable() {
            // The path may come back over different links, so measure its MTU again.
            self.measured = None;
        }
        self.add_to_window(has_reply)
    }

    /// Shifts a result into the window. Returns the ratio of lost probes after each [`LOSS_WINDOW`]
    /// results.
    fn add_to_window(&mut self, has_reply: bool) -> Option<f64> {
        let window_mask = (1 << LOSS_WINDOW) - 1;
        self.replies = ((self.replies << 1) | u16::from(has_reply)) & window_mask;
        self.window = (self.window + 1).min(LOSS_WINDOW);
        self.uncounted = (self.uncounted + 1) % LOSS_WINDOW;
        (self.uncounted == 0).then(|| f64::from(self.loss_percent()) / 100.0)
    }

    /// What this node tells the peer about the path.
    fn own_opinion(&self) -> Opinion {
        if !self.has_replies(DOUBTFUL_PROBES) {
            Opinion::Doubtful
        } else if self.lost_size().is_some() {
            Opinion::LosesLargePackets
        } else {
            Opinion::Works
        }
    }

    /// Whether the last `count` probes were all answered.
    fn has_replies(&self, count: u32) -> bool {
        self.replies.trailing_ones() >= count
    }
}
