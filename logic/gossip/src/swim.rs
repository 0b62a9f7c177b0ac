//! Failure detection: the SWIM protocol as implemented by the crate `foca`, with its timers and a cache of its results.

mod codec;

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, HashMap};
use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use foca::{
    AccumulatingRuntime, Config, Foca, NoCustomBroadcast, OwnedNotification, PeriodicParams,
};
use foca::{State, Timer};
use rand::rngs::StdRng;

use self::codec::Codec;
use crate::interface::Time;
use crate::limits::MAX_PAYLOAD;
use crate::node::Liveness;
use crate::record::Identity;

impl foca::Identity for Identity {
    type Addr = u64;

    /// [`Swim::rejoin`] renews the identity.
    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> u64 {
        self.id
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self >= adversary
    }
}

/// The minimum time between two attempts to rejoin with a generation that others may reject.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a member has to answer [`Swim::probe`]: the second half of foca's period.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// A timer of foca with its due time. Timers that are due at the same time keep foca's order.
type DueTimer = Reverse<(Duration, Timer<Identity>)>;

/// State of the SWIM protocol.
pub struct Swim {
    foca: Foca<Identity, Codec, StdRng, NoCustomBroadcast>,
    codec: Codec,
    has_left: bool,
    last_rejoin: Option<Duration>,
    next_rejoin: Option<Duration>,
    runtime: AccumulatingRuntime<Identity>,
    timers: BinaryHeap<DueTimer>,
    /// The timers that repeat for ever. None of them expires before `rest_end`.
    routine: BinaryHeap<DueTimer>,
    rest_end: Duration,
    /// Whether other members were asked to probe one, since the last refresh.
    has_missed_reply: bool,
    /// Cluster size for which foca is configured.
    configured_size: u32,
    /// Whether foca's membership may differ from `states`.
    stale: bool,
    /// State of each node by [`Identity::id`], with its start.
    states: HashMap<u64, (Identity, Liveness, Duration)>,
    active: Vec<SocketAddr>,
    suspects: Vec<(Identity, u16)>,
}

impl std::fmt::Debug for Swim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Swim")
            .field("identity", self.foca.identity())
            .finish_non_exhaustive()
    }
}

/// Destinations and bodies of [`crate::wire::Message::Swim`] messages.
pub type SwimMessages = Vec<(SocketAddr, Vec<u8>)>;

fn config(members: u32) -> Config {
    Config {
        max_packet_size: NonZeroUsize::new(MAX_PAYLOAD - 8).unwrap_or(NonZeroUsize::MIN),
        periodic_announce: None,
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: Duration::from_secs(5),
            num_members: NonZeroUsize::MIN,
        }),
        ..Config::new_lan(NonZeroU32::new(members).unwrap_or(NonZeroU32::MIN))
    }
}

impl Swim {
    /// Starts without any members.
    pub fn new(identity: Identity, rng: StdRng) -> Self {
        let codec = Codec::new(identity.id);
        Self {
            foca: Foca::new(identity, config(1), rng, codec.clone()),
            codec,
            has_left: false,
            last_rejoin: None,
            next_rejoin: None,
            runtime: AccumulatingRuntime::new(),
            timers: BinaryHeap::new(),
            routine: BinaryHeap::new(),
            rest_end: Duration::ZERO,
            has_missed_reply: false,
            configured_size: 1,
            stale: false,
            states: HashMap::new(),
            active: Vec::new(),
            suspects: Vec::new(),
        }
    }

    /// Identity of this process.
    pub fn identity(&self) -> Identity {
        *self.foca.identity()
    }

    /// When the next timer is due.
    pub fn next_tick(&self) -> Option<Duration> {
        let due = |timers: &BinaryHeap<DueTimer>| timers.peek().map(|Reverse((due, _))| *due);
        let routine = due(&self.routine).map(|due| due.max(self.rest_end));
        [due(&self.timers), routine, self.next_rejoin]
            .into_iter()
            .flatten()
            .min()
    }

    /// Postpones the probes and the other periodic work until this time.
    pub fn rest_until(&mut self, end: Duration) {
        self.rest_end = end;
    }

    /// Whether a probe is failing, or a change of a member has yet to be spread or read.
    pub fn is_busy(&self) -> bool {
        let has_news = self.stale || self.foca.updates_backlog() > 0;
        self.has_missed_reply || has_news && !self.active.is_empty()
    }

    /// Probes a member that has just missed another kind of probe, directly and through others at once. For the end of a rest only: foca
    /// is run until it chooses this member, which would use up the transmissions of pending updates.
    pub fn probe(&mut self, id: u64, now: Duration) -> SwimMessages {
        let is_probe = |timer: &Timer<Identity>| matches!(timer, Timer::ProbeRandomMember(_));
        let mut routine = self.routine.iter().map(|Reverse((_, timer))| timer);
        let Some(next_probe) = routine.find(|timer| is_probe(timer)).cloned() else {
            return Vec::new();
        };
        // Foca probes each member once, and then shuffles them.
        for _ in 0..2 * self.active.len() {
            // The error means that the previous probe is abandoned.
            let _ = self
                .foca
                .handle_timer(next_probe.clone(), &mut self.runtime);
            let mut is_chosen = false;
            while let Some((after, timer)) = self.runtime.to_schedule() {
                match &timer {
                    Timer::SendIndirectProbe { probed_id, .. } if probed_id.id == id => {
                        is_chosen = true;
                        self.schedule(now, timer);
                    }
                    Timer::SendIndirectProbe { .. } | Timer::ProbeRandomMember(_) => {}
                    _ => self.schedule(now + after, timer),
                }
            }
            if is_chosen {
                self.routine.retain(|Reverse((_, timer))| !is_probe(timer));
                self.schedule(now + PROBE_TIMEOUT, next_probe);
                break;
            }
            while self.runtime.to_send().is_some() {}
        }
        self.drain(now)
    }

    fn schedule(&mut self, due: Duration, timer: Timer<Identity>) {
        let timers = match timer {
            Timer::ProbeRandomMember(_)
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => &mut self.routine,
            _ => &mut self.timers,
        };
        timers.push(Reverse((due, timer)));
    }

    fn take_due_timer(&mut self, now: Duration) -> Option<Timer<Identity>> {
        // An earlier timer is greater.
        let timers = if self.rest_end <= now && self.routine.peek() > self.timers.peek() {
            &mut self.routine
        } else {
            &mut self.timers
        };
        let next = timers.peek_mut().filter(|next| next.0.0 <= now)?;
        let Reverse((_, timer)) = PeekMut::pop(next);
        Some(timer)
    }

    /// Processes the timers that are due.
    pub fn tick(&mut self, now: Duration) -> SwimMessages {
        let mut sends = Vec::new();
        if self.next_rejoin.is_some_and(|due| due <= now) {
            self.rejoin(now);
            sends.extend(self.drain(now));
        }
        while let Some(timer) = self.take_due_timer(now) {
            let is_deadline = matches!(timer, Timer::SendIndirectProbe { .. });
            // Errors mean that a timer is late or out of order, which happens after a suspend.
            let _ = self.foca.handle_timer(timer, &mut self.runtime);
            let messages = self.drain(now);
            self.has_missed_reply |= is_deadline && !messages.is_empty();
            sends.extend(messages);
        }
        sends
    }

    /// Processes a message; `None` if it is malformed.
    pub fn receive(&mut self, body: &[u8], now: Time) -> Option<SwimMessages> {
        use foca::Error;
        self.codec.set_time(now.wall);
        let result = self.foca.handle_data(body, &mut self.runtime);
        let sends = self.drain(now.monotonic);
        match result {
            Err(Error::Decode(_) | Error::MalformedPacket | Error::DataTooBig) => None,
            _ => Some(sends),
        }
    }

    /// Adds a process that was learned from a record, if SWIM does not know it or only an older one of the same node.
    pub fn add(&mut self, identity: Identity, down: bool, now: Duration) -> SwimMessages {
        let known = self.states.get(&identity.id);
        if identity.id == self.identity().id || known.is_some_and(|(known, ..)| *known >= identity)
        {
            return Vec::new();
        }
        let member = foca::Member::new(identity, 0, if down { State::Down } else { State::Alive });
        let _ = self
            .foca
            .apply_many(std::iter::once(member), false, &mut self.runtime);
        let state = if down {
            Liveness::Down
        } else {
            Liveness::Alive
        };
        self.states.insert(identity.id, (identity, state, now));
        self.stale = true;
        self.drain(now)
    }

    /// Contacts a node that is considered down, so that it can rejoin.
    pub fn announce(&mut self, id: u64, now: Duration) -> SwimMessages {
        if let Some((identity, Liveness::Down, _)) = self.states.get(&id) {
            let _ = self.foca.announce(*identity, &mut self.runtime);
        }
        self.drain(now)
    }

    /// Replaces the identity of this process.
    pub fn change_identity(&mut self, identity: Identity, now: Duration) -> SwimMessages {
        self.assume(identity);
        self.stale = true;
        self.drain(now)
    }

    /// Refutes a suspicion against this process.
    pub fn refute(&mut self, identity: Identity, incarnation: u16, now: Duration) -> SwimMessages {
        if identity == self.identity() {
            let member = foca::Member::new(identity, incarnation, State::Suspect);
            let _ = self
                .foca
                .apply_many(std::iter::once(member), true, &mut self.runtime);
        }
        self.drain(now)
    }

    /// Suspected processes with their incarnation, as of the last refresh.
    pub fn suspects(&self) -> &[(Identity, u16)] {
        &self.suspects
    }

    /// Notifies some members that this process exits.
    pub fn leave(&mut self, now: Duration) -> SwimMessages {
        self.has_left = true;
        let _ = self.foca.leave_cluster(&mut self.runtime);
        self.drain(now)
    }

    /// Reads the state of all members from foca and returns the ids of those that changed. Costs O(members), so the caller
    /// limits it to once a second, except for the first member.
    pub fn refresh(&mut self, now: Duration) -> Vec<u64> {
        self.has_missed_reply = false;
        if !self.stale && self.foca.updates_backlog() == 0 {
            return Vec::new();
        }
        self.stale = self.foca.updates_backlog() > 0;
        self.active.clear();
        self.suspects.clear();
        let mut changed = Vec::new();
        for member in self.foca.iter_membership_state() {
            let state = match member.state() {
                State::Alive => Liveness::Alive,
                State::Suspect => {
                    self.suspects.push((*member.id(), member.incarnation()));
                    Liveness::Suspect
                }
                State::Down => Liveness::Down,
            };
            if state != Liveness::Down {
                self.active.push(member.id().addr);
            }
            let known = self.states.get(&member.id().id);
            if known.is_some_and(|(id, was, _)| id == member.id() && *was == state) {
                continue;
            }
            let since = known
                .filter(|(_, was, _)| *was == state)
                .map(|(.., since)| *since);
            if since.is_none() {
                changed.push(member.id().id);
            }
            self.states
                .insert(member.id().id, (*member.id(), state, since.unwrap_or(now)));
        }
        // Foca informs a suspect only while the suspicion is being disseminated; keep refreshing until it is resolved.
        self.stale |= !self.suspects.is_empty();
        let members = u32::try_from(self.active.len() + 1)
            .unwrap_or(u32::MAX)
            .next_power_of_two();
        if members != self.configured_size && self.foca.set_config(config(members)).is_ok() {
            self.configured_size = members;
        }
        changed
    }

    /// State of a node and its start, as of the last refresh.
    pub fn state(&self, id: u64) -> Option<(Liveness, Duration)> {
        self.states
            .get(&id)
            .map(|(_, state, since)| (*state, *since))
    }

    /// Gossip addresses of the members that are not down, as of the last refresh.
    pub fn active(&self) -> &[SocketAddr] {
        &self.active
    }

    /// Returns with a newer identity after others have declared this process down.
    ///
    /// If a member has reported a generation that is far newer, others continue to reject this process until it knows that number, which
    /// is in their next probes. Until then, it tries again once in [`REJOIN_INTERVAL`] instead of replying to each rejection.
    fn rejoin(&mut self, now: Duration) {
        let (identity, reported) = (self.identity(), self.codec.reported_generation());
        let due = self.last_rejoin.map(|last| last + REJOIN_INTERVAL);
        if let Some(due) = due.filter(|due| *due > now && reported <= identity.generation) {
            self.next_rejoin = Some(due);
            return;
        }
        (self.last_rejoin, self.next_rejoin) = (Some(now), None);
        let newer = Identity {
            generation: reported.max(identity.generation).saturating_add(1),
            ..identity
        };
        self.assume(newer);
    }

    /// With a new identity, foca stops its probes until the next update, which never comes if all members have failed.
    fn assume(&mut self, identity: Identity) {
        let _ = self.foca.change_identity(identity, &mut self.runtime);
        let _ = self
            .foca
            .apply_many(std::iter::empty(), false, &mut self.runtime);
    }

    /// Takes timers, notifications and messages from foca.
    fn drain(&mut self, now: Duration) -> SwimMessages {
        while let Some(note) = self.runtime.to_notify() {
            self.stale |= !matches!(note, OwnedNotification::Active);
            if matches!(note, OwnedNotification::Defunct) && !self.has_left {
                self.rejoin(now);
            }
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.schedule(now + after, timer);
        }
        let mut sends = Vec::new();
        while let Some((to, body)) = self.runtime.to_send() {
            sends.push((to.addr, body.to_vec()));
        }
        sends
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn silent_member_is_missed_after_a_new_identity() {
        let identity = |id, generation| Identity {
            generation,
            id,
            addr: ([192, 0, 2, 1], 7946).into(),
        };
        let mut swim = Swim::new(identity(1, 1), StdRng::seed_from_u64(1));
        swim.add(identity(2, 1), false, Duration::ZERO);
        swim.change_identity(identity(1, 2), Duration::ZERO);
        for now in (0..300).map(|step| Duration::from_millis(100 * step)) {
            swim.tick(now);
            swim.refresh(now);
        }
        assert!(matches!(swim.state(2), Some((Liveness::Down, _))));
    }
}
