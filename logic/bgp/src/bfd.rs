//! Bidirectional forwarding detection (RFC 5880): both speakers send packets in short intervals, so that each detects a lost path long before
//! the hold time of BGP has passed. Asynchronous mode, without echo packets and authentication.
//!
//! ```text
//!                        ┌──────┐
//!                 DOWN   │      │   INIT
//!           ┌────────────┤ DOWN ├────────────┐
//!           │            │      │            │
//!           │   ┌───────▶└──────┘◀───────┐   │
//!           │   │ ADMIN DOWN, ADMIN DOWN,│   │
//!           ▼   │ TIMER       DOWN, TIMER│   ▼
//!          ┌────┴─┐                     ┌┴─────┐
//!     DOWN │      │     INIT, UP        │      │ INIT, UP
//!       ┌──┤ INIT ├────────────────────▶│  UP  ├──┐
//!       └─▶│      │                     │      │◀─┘
//!          └──────┘                     └──────┘
//! ```
//!
//! The names at the arrows are the states in received packets. TIMER means that the detection time has passed without a packet.
//!
//! A session outlives a restart of the process, because a peer does not distinguish a session that ends from a lost path: BIRD 2.0 and FRR 8.4
//! then remove the routes that they keep for a graceful restart. [`BfdSession::suspend`] announces a long interval, and the next process
//! continues the session with the discriminator in the peer's packets, also after a reboot. For the same reason, a session that is no longer
//! wanted is [retained](BfdSession::retained) until the peer ends it.

mod packet;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

pub use feature_types::bgp::BfdState;

use self::packet::Packet;

pub use self::packet::LENGTH;

/// After this number of lost packets the path is lost.
pub const MULTIPLIER: u8 = 3;
/// How much longer than its interval a new process waits for packets of a peer that still has the session of the previous one.
const RESUME_DELAY: Duration = Duration::from_secs(5);
/// The detection time of a retained session, in both directions: the largest multiplier at the idle interval.
const RETAINED_DETECTION_TIME: Duration = Duration::from_secs(u8::MAX as u64);
/// The minimum interval between packets until the session is up (section 6.8.3).
const MIN_IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Reasons for the state `Down` (section 4.1).
const DETECTION_TIME_EXPIRED: u8 = 1;
const PEER_SIGNALED_DOWN: u8 = 3;
const ADMINISTRATIVELY_DOWN: u8 = 7;

/// A session with one peer.
#[derive(Debug)]
pub struct BfdSession {
    /// The interval in which packets are sent and expected when the session is up.
    interval: Duration,
    discriminator: NonZeroU32,
    state: BfdState,
    diagnostic: u8,
    /// The last packet of the peer, until the detection time has passed.
    peer: Option<Packet>,
    /// Whether no packet has arrived yet, so that the peer can have the session of a previous process.
    is_new: bool,
    /// See [`Self::retained`].
    is_retained: bool,
    /// Whether the peer has to confirm a changed interval.
    is_polling: bool,
    send_at: Option<Instant>,
    lost_at: Option<Instant>,
    /// The state of the random number generator for the intervals.
    random: u32,
}

impl BfdSession {
    /// `discriminator` identifies the session unless the peer knows another one. Other hosts must not be able to guess it.
    pub fn new(interval: Duration, discriminator: NonZeroU32, now: Instant) -> Self {
        Self {
            interval,
            discriminator,
            state: BfdState::Down,
            diagnostic: 0,
            peer: None,
            is_new: true,
            is_retained: false,
            is_polling: false,
            send_at: Some(now + interval + RESUME_DELAY),
            lost_at: None,
            random: discriminator.get(),
        }
    }

    /// A session that only continues the one of a previous process, and detects nothing that BGP would not.
    pub fn retained(discriminator: NonZeroU32, now: Instant) -> Self {
        Self {
            is_retained: true,
            send_at: None,
            lost_at: Some(now + RETAINED_DETECTION_TIME),
            ..Self::new(MIN_IDLE_INTERVAL, discriminator, now)
        }
    }

    /// Whether this is a retained session that the peer no longer has.
    pub fn has_ended(&self) -> bool {
        self.is_retained && self.state != BfdState::Up && !(self.is_new && self.lost_at.is_some())
    }

    /// The state, with `AdminDown` if the peer has ended the session.
    pub fn state(&self) -> BfdState {
        match &self.peer {
            Some(peer) if peer.state == BfdState::AdminDown => BfdState::AdminDown,
            _ => self.state,
        }
    }

    /// When [`Self::advance`] is due.
    pub fn next_timer(&self) -> Option<Instant> {
        [self.send_at, self.lost_at].into_iter().flatten().min()
    }

    /// Processes the timers that have expired. Returns a packet to send.
    pub fn advance(&mut self, now: Instant) -> Option<[u8; LENGTH]> {
        let is_due = |timer: Option<Instant>| timer.is_some_and(|timer| timer <= now);
        if is_due(self.lost_at) {
            (self.lost_at, self.peer) = (None, None);
            if self.state > BfdState::Down {
                self.change(BfdState::Down, DETECTION_TIME_EXPIRED, now);
            }
        }
        if !is_due(self.send_at) {
            return None;
        }
        let interval = self.send_interval();
        self.send_at = interval.map(|interval| now + interval.mul_f32(self.next_jitter()));
        Some(self.packet(false).encode())
    }

    /// Processes a packet of the peer (section 6.8.6). Returns the reply that it requests.
    pub fn receive(&mut self, bytes: &[u8], now: Instant) -> Option<[u8; LENGTH]> {
        let packet = Packet::parse(bytes)?;
        let is_new = std::mem::take(&mut self.is_new);
        match NonZeroU32::new(packet.peer_discriminator) {
            Some(known) if is_new && known != self.first_discriminator() => {
                self.discriminator = known;
            }
            Some(known) if !is_new && known != self.discriminator => return None,
            _ => {}
        }
        let previous = self.send_interval();
        self.is_polling &= !packet.is_final;
        self.peer = Some(packet);
        use BfdState::{AdminDown, Down, Init, Up};
        match (self.state, packet.state) {
            (Down, Down) => self.change(Init, 0, now),
            (Down, Init) | (Init, Init | Up) => self.change(Up, 0, now),
            (Down, Up) if is_new => {
                self.change(Up, 0, now);
                // The peer has the intervals of the previous process.
                self.is_polling = true;
            }
            (Init | Up, AdminDown) | (Up, Down) => self.change(Down, PEER_SIGNALED_DOWN, now),
            _ => {}
        }
        let mut detection_time =
            self.interval.max(packet.min_send_interval) * packet.multiplier.into();
        if self.is_retained {
            detection_time = detection_time.max(RETAINED_DETECTION_TIME);
        }
        self.lost_at = Some(now + detection_time);
        let interval = self.send_interval();
        // A changed state is sent at once, whatever the interval.
        let is_due = self.send_at.is_some_and(|planned| planned <= now);
        if interval != previous && !is_due {
            let next = interval.map(|interval| now + interval);
            self.send_at = next.map(|next| self.send_at.map_or(next, |planned| planned.min(next)));
        }
        packet.is_poll.then(|| self.packet(true).encode())
    }

    /// The process ends. The returned packet lets the peer keep the session for this time, and until the next process has received one of
    /// its packets. `None` if the peer cannot consider the session up.
    pub fn suspend(&self, period: Duration) -> Option<[u8; LENGTH]> {
        let packet = Packet {
            is_poll: true,
            multiplier: MULTIPLIER,
            min_send_interval: self.interval + period / MULTIPLIER.into(),
            min_receive_interval: self.interval.min(MIN_IDLE_INTERVAL),
            ..self.packet(false)
        };
        (self.state >= BfdState::Init).then(|| packet.encode())
    }

    /// The host is shutting down. The returned packet ends the session (section 6.8.16).
    pub fn shut_down(&self) -> [u8; LENGTH] {
        let packet = Packet {
            diagnostic: ADMINISTRATIVELY_DOWN,
            state: BfdState::AdminDown,
            ..self.packet(false)
        };
        packet.encode()
    }

    /// The discriminator until the peer has been heard. BIRD ignores a packet with an unknown one instead of ending the session that it has.
    fn first_discriminator(&self) -> NonZeroU32 {
        NonZeroU32::new(!self.discriminator.get()).unwrap_or(NonZeroU32::MIN)
    }

    fn change(&mut self, state: BfdState, diagnostic: u8, now: Instant) {
        let previous = self.min_send_interval();
        (self.state, self.diagnostic) = (state, diagnostic);
        self.is_polling |= self.min_send_interval() != previous;
        self.send_at = Some(now);
    }

    fn min_send_interval(&self) -> Duration {
        match self.state {
            BfdState::Up => self.interval,
            _ => self.interval.max(MIN_IDLE_INTERVAL),
        }
    }

    /// The time until the next periodic packet (section 6.8.7); `None` if the peer does not want any.
    fn send_interval(&self) -> Option<Duration> {
        let Some(peer) = &self.peer else {
            return Some(self.min_send_interval());
        };
        let is_up = self.state == BfdState::Up && peer.state == BfdState::Up;
        if peer.min_receive_interval.is_zero() || (peer.has_demand_mode && is_up) {
            return None;
        }
        Some(self.min_send_interval().max(peer.min_receive_interval))
    }

    /// A factor from 0.75 to 1, so that the sessions of a network do not send at the same time.
    fn next_jitter(&mut self) -> f32 {
        // Xorshift (Marsaglia, 2003).
        self.random ^= self.random << 13;
        self.random ^= self.random >> 17;
        self.random ^= self.random << 5;
        0.75 + (self.random >> 8) as f32 / (1 << 26) as f32
    }

    fn packet(&self, is_final: bool) -> Packet {
        Packet {
            diagnostic: self.diagnostic,
            state: self.state,
            is_poll: self.is_polling && !is_final,
            is_final,
            has_demand_mode: false,
            multiplier: if self.is_retained {
                u8::MAX
            } else {
                MULTIPLIER
            },
            own_discriminator: if self.is_new {
                self.first_discriminator().get()
            } else {
                self.discriminator.get()
            },
            peer_discriminator: self.peer.map_or(0, |peer| peer.own_discriminator),
            min_send_interval: self.min_send_interval(),
            min_receive_interval: self.interval,
        }
    }
}

#[cfg(test)]
mod tests;
