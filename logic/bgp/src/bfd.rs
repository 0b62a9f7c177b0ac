//! Bidirectional Forwarding Detection (RFC 5880). Both speakers send packets at short intervals, so
//! that each detects a path failure long before the BGP hold time expires. Implements asynchronous
//! mode, without echo packets or authentication.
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
//! The arrows are labeled with the state in the received packet. TIMER means that the detection
//! time passed without a packet.
//!
//! A session survives a process restart, because peers don't distinguish a session that ends from a
//! path failure: in both cases, BIRD 2.0 and FRR 8.4 remove the routes that they were keeping for a
//! graceful restart. [`BfdSession::suspend`] advertises a long interval to the peer, and the next
//! process resumes the session using the discriminator in the peer's packets, even after a reboot.
//! For the same reason, a session that is no longer wanted is [retained](BfdSession::retained)
//! until the peer ends it.

mod packet;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

pub use feature_types::bgp::BfdState;

use self::packet::Packet;

pub use self::packet::LENGTH;

/// The path is considered down after this many lost packets.
pub const MULTIPLIER: u8 = 3;
/// How long a new process waits, on top of its interval, for packets from a peer that still has a
/// session with the previous process.
const RESUME_DELAY: Duration = Duration::from_secs(5);
/// The detection time of a retained session, in both directions: the largest multiplier at the idle
/// interval.
const RETAINED_DETECTION_TIME: Duration = Duration::from_secs(u8::MAX as u64);
/// The minimum interval between packets until the session is up (section 6.8.3).
const MIN_IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Diagnostic codes: the reasons for the state `Down` (section 4.1).
const NO_DIAGNOSTIC: u8 = 0;
const DETECTION_TIME_EXPIRED: u8 = 1;
const PEER_SIGNALED_DOWN: u8 = 3;
const ADMINISTRATIVELY_DOWN: u8 = 7;

/// A session with one peer.
#[derive(Debug)]
pub struct BfdSession {
    /// The interval at which packets are sent and expected while the session is up.
    interval: Duration,
    discriminator: NonZeroU32,
    state: BfdState,
    diagnostic: u8,
    /// The peer's last packet. Cleared when the detection time expires.
    peer: Option<Packet>,
    /// True until the first packet arrives. Until then, the peer may still have a session with a
    /// previous process.
    is_new: bool,
    /// See [`Self::retained`].
    is_retained: bool,
    /// Whether the peer has to confirm a changed interval.
    is_polling: bool,
    /// When the next periodic packet is due.
    send_at: Option<Instant>,
    /// When the detection time ends, unless a packet arrives.
    lost_at: Option<Instant>,
    /// PRNG state for jittering the intervals.
    random: u32,
}

impl BfdSession {
    /// `discriminator` identifies the session, unless the peer already knows it by another value.
    /// Other hosts must not be able to guess it.
    pub fn new(interval: Duration, discriminator: NonZeroU32, now: Instant) -> Self {
        Self {
            interval,
            discriminator,
            state: BfdState::Down,
            diagnostic: NO_DIAGNOSTIC,
            peer: None,
            is_new: true,
            is_retained: false,
            is_polling: false,
            send_at: Some(now + interval + RESUME_DELAY),
            lost_at: None,
            random: discriminator.get(),
        }
    }

    /// Creates a session that merely keeps a previous process's session alive. It detects nothing
    /// that BGP wouldn't detect by itself.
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
        let awaits_first_packet = self.is_new && self.lost_at.is_some();
        self.is_retained && self.state != BfdState::Up && !awaits_first_packet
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
            self.lost_at = None;
            self.peer = None;
            // The order of the states is `AdminDown`, `Down`, `Init`, `Up`.
            if self.state > BfdState::Down {
                self.change_state(BfdState::Down, DETECTION_TIME_EXPIRED, now);
            }
        }
        if !is_due(self.send_at) {
            return None;
        }
        self.send_at = None;
        if let Some(interval) = self.send_interval() {
            let jitter = self.draw_jitter();
            self.send_at = Some(now + interval.mul_f32(jitter));
        }
        Some(self.packet().encode())
    }

    /// Processes a packet from the peer (section 6.8.6), and returns the reply if it asks for one.
    /// Invalid packets and packets for other sessions are discarded.
    pub fn receive(&mut self, bytes: &[u8], now: Instant) -> Option<[u8; LENGTH]> {
        let packet = Packet::parse(bytes)?;
        let is_first = self.is_new;
        self.is_new = false;
        match NonZeroU32::new(packet.peer_discriminator) {
            // The peer still has a session with a previous process. Resume it.
            Some(known) if is_first && known != self.first_discriminator() => {
                self.discriminator = known;
            }
            Some(known) if !is_first && known != self.discriminator => return None,
            _ => {}
        }
        let previous_interval = self.send_interval();
        if packet.is_final {
            self.is_polling = false;
        }
        self.peer = Some(packet);
        use BfdState::{AdminDown, Down, Init, Up};
        match (self.state, packet.state) {
            (Down, Down) => self.change_state(Init, NO_DIAGNOSTIC, now),
            (Down, Init) | (Init, Init | Up) => self.change_state(Up, NO_DIAGNOSTIC, now),
            // The peer is still up from the previous process, so skip the handshake.
            (Down, Up) if is_first => {
                self.change_state(Up, NO_DIAGNOSTIC, now);
                // The peer is still using the previous process's intervals.
                self.is_polling = true;
            }
            (Init | Up, AdminDown) | (Up, Down) => self.change_state(Down, PEER_SIGNALED_DOWN, now),
            _ => {}
        }
        self.lost_at = Some(now + self.detection_time(&packet));
        if self.send_interval() != previous_interval {
            self.apply_send_interval(now);
        }
        packet.is_poll.then(|| self.reply_to_poll().encode())
    }

    /// How long after this packet the path is considered down if nothing else arrives (section
    /// 6.8.4).
    fn detection_time(&self, packet: &Packet) -> Duration {
        let agreed_interval = self.interval.max(packet.min_send_interval);
        let time = agreed_interval * u32::from(packet.multiplier);
        if self.is_retained {
            time.max(RETAINED_DETECTION_TIME)
        } else {
            time
        }
    }

    /// Reschedules the next periodic packet after an interval change. A packet that is already
    /// scheduled is never postponed.
    fn apply_send_interval(&mut self, now: Instant) {
        // A changed state is sent at once, whatever the interval.
        if self.send_at.is_some_and(|planned| planned <= now) {
            return;
        }
        self.send_at = match (self.send_interval(), self.send_at) {
            (None, _) => None,
            (Some(interval), None) => Some(now + interval),
            (Some(interval), Some(planned)) => Some(planned.min(now + interval)),
        };
    }

    /// Builds the last packet of an exiting process. It makes the peer keep the session for
    /// `period`, plus the time that the next process needs to receive one of the peer's packets.
    /// Returns `None` unless the state is `Init` or `Up`, since the peer can't consider the session
    /// up otherwise.
    pub fn suspend(&self, period: Duration) -> Option<[u8; LENGTH]> {
        let packet = Packet {
            is_poll: true,
            multiplier: MULTIPLIER,
            // The peer's detection time is this interval times the multiplier.
            min_send_interval: self.interval + period / MULTIPLIER.into(),
            min_receive_interval: self.interval.min(MIN_IDLE_INTERVAL),
            ..self.packet()
        };
        (self.state >= BfdState::Init).then(|| packet.encode())
    }

    /// The packet that ends the session when the host is shutting down (section 6.8.16).
    pub fn shut_down(&self) -> [u8; LENGTH] {
        let packet = Packet {
            diagnostic: ADMINISTRATIVELY_DOWN,
            state: BfdState::AdminDown,
            ..self.packet()
        };
        packet.encode()
    }

    /// The discriminator to send until we hear from the peer: the real one with its bits inverted.
    /// BIRD ignores a packet with an unknown discriminator rather than ending its existing session.
    fn first_discriminator(&self) -> NonZeroU32 {
        NonZeroU32::new(!self.discriminator.get()).unwrap_or(NonZeroU32::MIN)
    }

    /// Enters a state and schedules a packet immediately. If the new state uses a different
    /// interval, polls the peer to confirm it.
    fn change_state(&mut self, state: BfdState, diagnostic: u8, now: Instant) {
        let previous_interval = self.min_send_interval();
        self.state = state;
        self.diagnostic = diagnostic;
        self.is_polling |= self.min_send_interval() != previous_interval;
        self.send_at = Some(now);
    }

    /// The shortest interval at which this speaker wants to send in the current state.
    fn min_send_interval(&self) -> Duration {
        match self.state {
            BfdState::Up => self.interval,
            _ => self.interval.max(MIN_IDLE_INTERVAL),
        }
    }

    /// The time until the next periodic packet (section 6.8.7); `None` if the peer does not want
    /// any.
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

    /// Draws a factor between 0.75 and 1, so that the sessions on a network don't synchronize.
    fn draw_jitter(&mut self) -> f32 {
        // Xorshift (Marsaglia, 2003).
        self.random ^= self.random << 13;
        self.random ^= self.random >> 17;
        self.random ^= self.random << 5;
        // An `f32` holds the upper 24 bits exactly.
        let fraction = (self.random >> 8) as f32 / (1 << 24) as f32;
        0.75 + fraction / 4.0
    }

    /// The reply to the peer's poll. A reply is never a poll itself (section 6.5).
    fn reply_to_poll(&self) -> Packet {
        Packet {
            is_poll: false,
            is_final: true,
            ..self.packet()
        }
    }

    /// The periodic packet for the current state.
    fn packet(&self) -> Packet {
        Packet {
            diagnostic: self.diagnostic,
            state: self.state,
            is_poll: self.is_polling,
            is_final: false,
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
