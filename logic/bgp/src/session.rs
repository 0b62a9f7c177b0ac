//! The session with one peer (RFC 4271, section 8).
//!
//! ```text
//!            ┌──────┐◀───────── any error, or the connection is lost ──────────────────────────┐
//!            │ IDLE │                                                                           │
//!            └─┬──┬─┘                                                                           │
//!  retry timer │  │ retry timer                                                                 │
//!              │  │ if passive   ┌────────┐ the peer connects                                   │
//!              │  └─────────────▶│ ACTIVE ├──────────────────┐                                  │
//!              ▼                 └────────┘                  ▼                                  │
//!         ┌─────────┐ connected: send OPEN             ┌──────────┐                             │
//!         │ CONNECT ├─────────────────────────────────▶│ OPENSENT ├─────────────────────────────┤
//!         └─────────┘                                  └────┬─────┘                             │
//!                                    OPEN: send KEEPALIVE   ▼                                   │
//!                                                    ┌─────────────┐                            │
//!                                                    │ OPENCONFIRM ├────────────────────────────┤
//!                                                    └──────┬──────┘                            │
//!                      KEEPALIVE: send routes, End-of-RIB   ▼                                   │
//!                                                    ┌─────────────┐                            │
//!                                                    │ ESTABLISHED ├────────────────────────────┘
//!                                                    └─────────────┘
//! ```
//!
//! Unlike in the RFC, there is only ever one connection at a time, so connections can't collide: a
//! speaker either connects or waits for the peer to connect. A new connection from the peer
//! replaces the current one, since it means that the peer restarted (RFC 4724, section 5).
//!
//! While the peer is keeping the routes from a lost connection, even a passive speaker connects,
//! because FRR doesn't connect during that time.
//!
//! The `put_…` methods only append messages to `Session::output`, which the driver sends.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{Backoff, IpFamily};
pub use feature_types::bgp::SessionState;
use ipnetwork::IpNetwork;

use crate::Community;
use crate::message::{self, Kind};
use crate::notification::Notification;
use crate::open::{OwnOpen, PeerOpen};
use crate::update::{self, Attributes};

/// How long the peer may take to send its OPEN message (RFC 4271, section 8.2.2: "a large value").
const OPEN_TIMEOUT: Duration = Duration::from_secs(240);
const RETRY_DELAY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// Delay before sending the first routes. FRR 8.4 ends the session if they arrive before it has
/// processed the KEEPALIVE that establishes the session.
const FIRST_ROUTES_DELAY: Duration = Duration::from_millis(500);
/// The time that the peer gets to process the first routes. FRR discards unprocessed messages when
/// the connection ends.
const SETTLING_TIME: Duration = Duration::from_millis(500);

/// Routes to announce, with their next hops.
pub type Routes = BTreeMap<IpNetwork, IpAddr>;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The AS number of this speaker.
    pub asn: u32,
    /// The AS number of the peer. If it is the same, the session is internal (iBGP).
    pub peer_asn: u32,
    /// The identifier of this speaker, unique in its AS.
    pub router_id: Ipv4Addr,
    /// Seconds without a message before the connection is considered lost. Must be 0 or at least 3.
    /// The lower of the two speakers' values applies.
    pub hold_time: u16,
    /// How long the peer keeps the routes after the connection is lost, in seconds (at most 4095).
    pub restart_time: u16,
    /// Whether the peer opens the connection.
    pub is_passive: bool,
    /// Whether to offer IPv6 next hops for IPv4 routes (RFC 8950).
    pub has_extended_next_hop: bool,
    /// Whether the first OPEN message uses the extended format (RFC 9072). Later ones mirror the
    /// peer's format, because FRR 8.4 accepts only the extended format when configured to use it.
    pub has_extended_parameters: bool,
    /// LOCAL_PREF of routes to a peer in the same AS.
    pub local_preference: u32,
    /// MULTI_EXIT_DISC of all routes.
    pub med: Option<u32>,
    /// The communities of all routes, at most [`update::MAX_COMMUNITIES`].
    pub communities: Vec<Community>,
}

impl Settings {
    fn restart_period(&self) -> Duration {
        Duration::from_secs(self.restart_time.into())
    }
}

/// Why a session ended, or why it could not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot connect: {0}")]
    NotConnected(Arc<io::Error>),
    #[error("connection lost: {0}")]
    Lost(Arc<io::Error>),
    /// The peer has closed the connection without a reason.
    #[error("the peer closed the connection")]
    Closed,
    #[error("this node no longer has the address {0}")]
    AddressRemoved(IpAddr),
    #[error("the peer ended the session: {0}")]
    Received(Notification),
    #[error("session ended: {0}")]
    Sent(Notification),
}

/// The session with one peer, across all its connections.
#[derive(Debug)]
pub struct Session {
    settings: Settings,
    state: SessionState,
    connection: Connection,
    routes: Routes,
    /// Whether this speaker has restarted and the peer does not know it yet.
    has_restarted: bool,
    /// Until when the peer may be keeping the routes from a lost connection.
    stale_until: Option<Instant>,
    retry_at: Option<Instant>,
    retry_delay: Backoff,
    failure: Option<Failure>,
}

/// The state that is discarded when the connection ends.
#[derive(Debug, Default)]
struct Connection {
    /// The received bytes of an incomplete message.
    input: Vec<u8>,
    output: Vec<u8>,
    /// The peer's OPEN message.
    peer: Option<PeerOpen>,
    /// When the hold timer expires, unless another message arrives.
    hold_until: Option<Instant>,
    /// The negotiated hold time; zero if there is no limit.
    hold_time: Duration,
    keepalive_at: Option<Instant>,
    /// When the first routes are sent.
    routes_at: Option<Instant>,
    /// When the peer will have had time to process the first routes.
    settles_at: Option<Instant>,
    /// The routes that the peer has.
    announced: Routes,
    /// The number of routes that the peer has announced.
    received: u64,
}

impl Session {
    /// Creates a session that can start immediately. `has_restarted` means that an earlier process
    /// had a session with this peer.
    pub fn new(settings: Settings, has_restarted: bool, now: Instant) -> Self {
        Self {
            stale_until: has_restarted.then(|| now + settings.restart_period()),
            settings,
            state: SessionState::Idle,
            connection: Connection::default(),
            routes: Routes::new(),
            has_restarted,
            retry_at: Some(now),
            retry_delay: RETRY_DELAY,
            failure: None,
        }
    }

    pub fn state(&self) -> SessionState {
        self.state
    }

    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    pub fn announced(&self) -> &Routes {
        &self.connection.announced
    }

    /// Whether the session is established and has sent its first routes.
    pub fn has_announced(&self) -> bool {
        self.state == SessionState::Established && self.connection.routes_at.is_none()
    }

    /// Whether closing the connection now would make the peer drop the routes that it kept from the
    /// previous connection. A peer only keeps stale routes once, unless they are announced again
    /// (RFC 4724, section 4.2).
    pub fn is_settling(&self) -> bool {
        self.state.is_connected() && (!self.has_announced() || self.connection.settles_at.is_some())
    }

    /// The identifier in the peer's OPEN message.
    pub fn peer_router_id(&self) -> Option<Ipv4Addr> {
        self.connection.peer.as_ref().map(|peer| peer.router_id)
    }

    /// Whether both speakers have offered IPv6 next hops for IPv4 routes.
    pub fn has_extended_next_hop(&self) -> bool {
        let peer = self.connection.peer.as_ref();
        self.settings.has_extended_next_hop && peer.is_some_and(|peer| peer.has_extended_next_hop)
    }

    /// Whether the next OPEN message has the extended format.
    pub fn has_extended_parameters(&self) -> bool {
        self.settings.has_extended_parameters
    }

    /// The address families whose routes the peer accepts.
    pub fn families(&self) -> Vec<IpFamily> {
        let peer = self.connection.peer.as_ref();
        let accepts = |family: &IpFamily| peer.is_some_and(|peer| peer.families.contains(family));
        IpFamily::ALL.into_iter().filter(accepts).collect()
    }

    /// The number of routes that the peer has announced since the session was established.
    pub fn received(&self) -> u64 {
        self.connection.received
    }

    /// The bytes to send. After a failure, the driver sends them before it closes the connection.
    pub fn output(&self) -> &[u8] {
        &self.connection.output
    }

    /// Removes the first `count` bytes of [`Self::output`], which the driver has sent.
    pub fn record_sent(&mut self, count: usize) {
        self.connection.output.drain(..count);
    }

    /// When [`Self::advance`] is due.
    pub fn next_timer(&self) -> Option<Instant> {
        let connection = &self.connection;
        let timers = [
            self.retry_at,
            connection.hold_until,
            connection.keepalive_at,
            connection.routes_at,
            connection.settles_at,
        ];
        timers.into_iter().flatten().min()
    }

    /// Processes the timers that have expired.
    pub fn advance(&mut self, now: Instant) {
        let is_due = |timer: Option<Instant>| timer.is_some_and(|timer| timer <= now);
        if is_due(self.retry_at) {
            self.retry_at = None;
            // A peer that is keeping stale routes might not connect to us, so even a passive
            // speaker connects.
            let peer_keeps_routes = self.stale_until.is_some_and(|end| now < end);
            self.state = if self.settings.is_passive && !peer_keeps_routes {
                SessionState::Active
            } else {
                SessionState::Connect
            };
        }
        if is_due(self.connection.hold_until) {
            self.end(Notification::HOLD_TIMER_EXPIRED, now);
        }
        if is_due(self.connection.keepalive_at) {
            self.put_keepalive(now);
        }
        if is_due(self.connection.settles_at) {
            self.connection.settles_at = None;
        }
        if is_due(self.connection.routes_at) {
            // The timer is cleared first, because `put_routes` does nothing while it is set.
            self.connection.routes_at = None;
            self.connection.settles_at = Some(now + SETTLING_TIME);
            self.put_routes();
            for family in self.families() {
                update::put_end_of_rib(&mut self.connection.output, family);
            }
        }
    }

    /// Starts over with a new connection, which replaces the current one, and queues the OPEN
    /// message.
    pub fn record_connection(&mut self, now: Instant) {
        self.connection = Connection {
            hold_until: Some(now + OPEN_TIMEOUT),
            ..Connection::default()
        };
        self.retry_at = None;
        let open = OwnOpen {
            asn: self.settings.asn,
            hold_time: self.settings.hold_time,
            router_id: self.settings.router_id,
            restart_time: self.settings.restart_time,
            has_restarted: self.has_restarted,
            has_extended_parameters: self.settings.has_extended_parameters,
            has_extended_next_hop: self.settings.has_extended_next_hop,
        };
        message::put(&mut self.connection.output, Kind::Open, &open.content());
        self.state = SessionState::OpenSent;
    }

    /// Records that the connection couldn't be opened or was lost, and schedules the next attempt.
    pub fn record_disconnection(&mut self, failure: Failure, now: Instant) {
        self.connection = Connection::default();
        self.fail(failure, now);
    }

    /// Ends the session with a NOTIFICATION, which makes the peer remove the routes.
    pub fn end(&mut self, notification: Notification, now: Instant) {
        let mut output = std::mem::take(&mut self.connection.output);
        message::put_notification(&mut output, &notification);
        self.connection = Connection {
            output,
            ..Connection::default()
        };
        self.fail(Failure::Sent(notification), now);
    }

    /// Ends the session because this host no longer has the connection's local address.
    pub fn lose_address(&mut self, address: IpAddr, now: Instant) {
        self.end(Notification::CONFIGURATION_CHANGED, now);
        // Show the operator the real cause rather than the notification that `end` recorded.
        self.failure = Some(Failure::AddressRemoved(address));
    }

    /// Processes bytes that the peer has sent.
    pub fn receive(&mut self, bytes: &[u8], now: Instant) {
        if !self.state.is_connected() {
            return;
        }
        let mut input = std::mem::take(&mut self.connection.input);
        input.extend(bytes);
        let mut rest = &input[..];
        while self.state.is_connected() {
            match message::first(rest) {
                Ok(Some(message)) => {
                    let result = self.handle(message.kind, message.content, now);
                    if let Err(notification) = result {
                        self.end(notification, now);
                    }
                    rest = &rest[message.length..];
                }
                Ok(None) => {
                    self.connection.input = rest.to_vec();
                    return;
                }
                Err(notification) => self.end(notification, now),
            }
        }
    }

    /// Replaces the routes. If the session is established, this queues the difference; otherwise
    /// the routes are sent once it is.
    pub fn set_routes(&mut self, routes: Routes) {
        self.routes = routes;
        if self.state == SessionState::Established {
            self.put_routes();
        }
    }

    /// Processes one message. On error, the session must end with the returned notification.
    fn handle(&mut self, kind: Kind, content: &[u8], now: Instant) -> Result<(), Notification> {
        match (self.state, kind) {
            (_, Kind::Notification) => {
                self.handle_notification(message::parse_notification(content), now);
                return Ok(());
            }
            (SessionState::OpenSent, Kind::Open) => {
                let open = PeerOpen::parse(content)?;
                self.accept(open)?;
                self.put_keepalive(now);
                self.state = SessionState::OpenConfirm;
            }
            (SessionState::OpenConfirm, Kind::Keepalive) => {
                self.state = SessionState::Established;
                self.retry_delay.reset();
                self.has_restarted = false;
                self.connection.routes_at = Some(now + FIRST_ROUTES_DELAY);
            }
            (SessionState::Established, Kind::Keepalive) => {}
            (SessionState::Established, Kind::Update) => {
                self.connection.received += update::count_routes(content)?;
                // The peer has evidently established the session, so the first routes need not
                // wait.
                if self.connection.routes_at.is_some() {
                    self.connection.routes_at = Some(now);
                }
            }
            (SessionState::Established, Kind::RouteRefresh) => {
                if let Some(requested) = message::parse_route_refresh(content) {
                    // Forget that these routes were announced, so that they are sent again.
                    let announced = &mut self.connection.announced;
                    announced.retain(|prefix, _| IpFamily::of(prefix.ip()) != requested);
                    self.put_routes();
                }
            }
            (state, kind) => {
                // The subcode names the state (RFC 6608, section 3).
                let subcode = match state {
                    SessionState::OpenSent => 1,
                    SessionState::OpenConfirm => 2,
                    _ => 3,
                };
                return Err(Notification::unexpected_message(subcode, kind as u8));
            }
        }
        self.restart_hold_timer(now);
        Ok(())
    }

    /// Ends the session for the reason that the peer has sent.
    fn handle_notification(&mut self, notification: Notification, now: Instant) {
        // The peer rejected our OPEN message's format without revealing its own, so try the other
        // format next time.
        let format_errors = [
            Notification::MALFORMED_OPEN,
            Notification::UNSUPPORTED_PARAMETER,
        ];
        if self.state == SessionState::OpenSent && format_errors.contains(&notification) {
            self.settings.has_extended_parameters = !self.settings.has_extended_parameters;
        }
        self.record_disconnection(Failure::Received(notification), now);
    }

    /// Sets the deadline for the peer's next message. A hold time of zero means no deadline, but
    /// only once the session is established.
    fn restart_hold_timer(&mut self, now: Instant) {
        let hold_time = self.connection.hold_time;
        self.connection.hold_until = if !hold_time.is_zero() {
            Some(now + hold_time)
        } else if self.state == SessionState::Established {
            None
        } else {
            Some(now + OPEN_TIMEOUT)
        };
    }

    /// Checks the peer's OPEN message against the settings (RFC 4271, section 6.2), and adopts the
    /// shorter hold time and the peer's format.
    fn accept(&mut self, peer: PeerOpen) -> Result<(), Notification> {
        let settings = &self.settings;
        if peer.asn != settings.peer_asn {
            return Err(Notification::BAD_PEER_AS);
        }
        let is_own_id = peer.asn == settings.asn && peer.router_id == settings.router_id;
        if peer.router_id.is_unspecified() || is_own_id {
            return Err(Notification::BAD_IDENTIFIER);
        }
        // A hold time is zero, or at least three seconds.
        if matches!(peer.hold_time, 1 | 2) {
            return Err(Notification::UNACCEPTABLE_HOLD_TIME);
        }
        let hold_time = peer.hold_time.min(settings.hold_time);
        self.connection.hold_time = Duration::from_secs(hold_time.into());
        self.settings.has_extended_parameters = peer.has_extended_parameters;
        self.connection.peer = Some(peer);
        Ok(())
    }

    /// Queues a KEEPALIVE message, and schedules the next one after a third of the hold time.
    fn put_keepalive(&mut self, now: Instant) {
        message::put(&mut self.connection.output, Kind::Keepalive, &[]);
        let hold_time = self.connection.hold_time;
        self.connection.keepalive_at = (!hold_time.is_zero()).then(|| now + hold_time / 3);
    }

    /// Announces and withdraws routes so that the peer ends up with all the routes that it can
    /// accept. Does nothing until the first routes are due.
    fn put_routes(&mut self) {
        if self.connection.routes_at.is_some() {
            return;
        }
        let routes = self.routes_for_peer();
        self.put_withdrawals(&routes);
        self.put_announcements(&routes);
        self.connection.announced = routes;
    }

    /// The routes whose family and next hop the peer accepts.
    fn routes_for_peer(&self) -> Routes {
        let families = self.families();
        let accepted = self.routes.iter().filter(|(prefix, next_hop)| {
            let has_same_family = prefix.is_ipv4() == next_hop.is_ipv4();
            let may_have_ipv6_next_hop = prefix.is_ipv4() && self.has_extended_next_hop();
            families.contains(&IpFamily::of(prefix.ip()))
                && (has_same_family || may_have_ipv6_next_hop)
        });
        accepted
            .map(|(prefix, next_hop)| (*prefix, *next_hop))
            .collect()
    }

    /// Withdraws the announced routes that are not among the `wanted` ones.
    fn put_withdrawals(&mut self, wanted: &Routes) {
        for family in self.families() {
            let announced = self.connection.announced.keys().copied();
            let withdrawn: Vec<IpNetwork> = announced
                .filter(|prefix| {
                    IpFamily::of(prefix.ip()) == family && !wanted.contains_key(prefix)
                })
                .collect();
            update::put_withdrawals(&mut self.connection.output, family, &withdrawn);
        }
    }

    /// Announces the `wanted` routes that the peer doesn't have, or has with a different next hop.
    fn put_announcements(&mut self, wanted: &Routes) {
        let connection = &mut self.connection;
        // The routes in one message have the same family and next hop.
        let mut groups = BTreeMap::<(IpFamily, IpAddr), Vec<IpNetwork>>::new();
        for (prefix, next_hop) in wanted {
            if connection.announced.get(prefix) != Some(next_hop) {
                let family = IpFamily::of(prefix.ip());
                groups.entry((family, *next_hop)).or_default().push(*prefix);
            }
        }
        let settings = &self.settings;
        let peer = connection.peer.as_ref();
        let attributes = Attributes {
            external_asn: (settings.asn != settings.peer_asn).then_some(settings.asn),
            has_four_octet_asn: peer.is_some_and(|peer| peer.has_four_octet_asn),
            local_preference: settings.local_preference,
            med: settings.med,
            communities: &settings.communities,
        };
        for ((family, next_hop), prefixes) in groups {
            update::put_announcements(
                &mut connection.output,
                family,
                &prefixes,
                next_hop,
                attributes,
            );
        }
    }

    /// Enters `Idle` and schedules the next attempt, with backoff.
    fn fail(&mut self, failure: Failure, now: Instant) {
        if self.state == SessionState::Established {
            // The peer keeps the routes only if the connection has ended without a NOTIFICATION
            // message (RFC 4724).
            let is_graceful = matches!(failure, Failure::Lost(_) | Failure::Closed);
            self.stale_until = is_graceful.then(|| now + self.settings.restart_period());
        }
        self.state = SessionState::Idle;
        self.failure = Some(failure);
        self.retry_at = Some(now + self.retry_delay.advance());
    }
}

#[cfg(test)]
mod tests;
