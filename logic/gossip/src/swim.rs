//! Failure detection: wraps the `foca` crate's SWIM implementation, manages its timers and caches
//! its results.
//!
//! Each method passes an event to foca, which queues its timers, notifications and messages in
//! `runtime`. `drain` then schedules the timers and returns the messages to the caller. The state
//! of the members is copied from foca only by [`Swim::refresh`]. A process is known by an
//! [`Identity`], whose *generation* orders the identities of one node.
//!
//! The `id` of a member is the hash of its name. Within a generation, a process raises its
//! *incarnation* to refute a suspicion. A *rest* is a pause in the periodic work of an idle node.

mod codec;

use std::cmp::Reverse;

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

    /// Foca must not renew the identity itself. `Swim::rejoin` does that, using the generation that
    /// others have reported.
    fn renew(&self) -> Option<Self> {
        None
    }

    /// Foca keeps one identity per value returned here. We use the ID rather than the socket
    /// address, so that a node remains the same member when it moves.
    fn addr(&self) -> u64 {
        self.id
    }

    /// Of two identities of one node, the one with the higher generation wins.
    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self >= adversary
    }
}

/// The minimum time between two attempts to rejoin with a generation that others may reject.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a member has to answer [`Swim::probe`]: the second half of foca's period.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The largest SWIM message. The rest of the payload is reserved for the enclosing message.
const MAX_MESSAGE_BYTES: usize = MAX_PAYLOAD - 8;

#[derive(Clone, Copy)]
struct MemberState {
    identity: Identity,
    liveness: Liveness,
    /// When the member entered that state.
    since: Duration,
}

/// A foca timer and its due time. Timers due at the same time keep foca's order.
type DueTimer = Reverse<(Duration, Timer<Identity>)>;

pub struct Swim {
    foca: Foca<Identity, Codec, StdRng, NoCustomBroadcast>,
    codec: Codec,
    has_left: bool,
    last_rejoin: Option<Duration>,
    next_rejoin: Option<Duration>,
    runtime: AccumulatingRuntime<Identity>,
    timers: BinaryHeap<DueTimer>,
    /// The periodic timers. None of them fires before `rest_end`.
    routine: BinaryHeap<DueTimer>,
    rest_end: Duration,
    /// Whether an indirect probe was requested since the last refresh.
    has_missed_reply: bool,
    /// Cluster size for which foca is configured.
    configured_size: u32,
    /// Whether foca's membership may differ from `states`.
    stale: bool,
    /// Keyed by [`Identity::id`].
    states: HashMap<u64, MemberState>,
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

/// Logs a foca error. SWIM tolerates these just as it tolerates lost datagrams: its periodic probes
/// repair the state.
fn log_failure(operation: &str, result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(operation, %error, "an operation of failure detection has failed");
    }
}

/// Foca's settings for a LAN with this many members. New members are discovered through records, so
/// foca only announces itself to members that are down.
fn config(members: u32) -> Config {
    Config {
        max_packet_size: NonZeroUsize::new(MAX_MESSAGE_BYTES).unwrap_or(NonZeroUsize::MIN),
        periodic_announce: None,
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: Duration::from_secs(5),
            num_members: NonZeroUsize::MIN,
        }),
        ..Config::new_lan(NonZeroU32::new(members).unwrap_or(NonZeroU32::MIN))
    }
}

impl Swim {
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

    /// Whether a probe is failing, or a membership change has yet to be spread or read.
    pub fn is_busy(&self) -> bool {
        let has_news = self.stale || self.foca.updates_backlog() > 0;
        // With no running member to tell, the news can't be spread, and must not keep us from
        // resting forever.
        self.has_missed_reply || (has_news && !self.active.is_empty())
    }

    /// Probes a member that just missed one of the overlay's probes, both directly and indirectly
    /// at the same time. Only call this at the end of a rest: it runs foca until foca picks this
    /// member, which would use up the transmissions of any pending updates.
    pub fn probe(&mut self, id: u64, now: Duration) -> SwimMessages {
        let is_probe = |timer: &Timer<Identity>| matches!(timer, Timer::ProbeRandomMember(_));
        let mut routine = self.routine.iter().map(|Reverse((_, timer))| timer);
        let Some(next_probe) = routine.find(|timer| is_probe(timer)).cloned() else {
            return Vec::new();
        };
        // Foca probes each member once and then shuffles them, so two passes reach any member.
        for _ in 0..2 * self.active.len() {
            // Foca complains that the previous probe is incomplete. That's expected, since we
            // abandon the probes of other members.
            let _ = self
                .foca
                .handle_timer(next_probe.clone(), &mut self.runtime);
            let is_chosen = self.schedule_timers_of_probe(id, now);
            if is_chosen {
                self.routine.retain(|Reverse((_, timer))| !is_probe(timer));
                self.schedule(now + PROBE_TIMEOUT, next_probe);
                break;
            }
            // Discards the probe of the other member.
            while self.runtime.to_send().is_some() {}
        }
        self.drain(now)
    }

    /// Collects the timers for the probe that foca just started, and returns whether it targets the
    /// member `id`. If so, the indirect probe is scheduled immediately. Timers for probes of other
    /// members are dropped.
    fn schedule_timers_of_probe(&mut self, id: u64, now: Duration) -> bool {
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
        is_chosen
    }

    /// Queues a timer. Periodic timers go into `routine`, where a rest postpones them; all others
    /// go into `timers`.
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

    /// Takes the earliest timer if it is due. During a rest, the periodic ones are not considered.
    fn take_due_timer(&mut self, now: Duration) -> Option<Timer<Identity>> {
        // Because of `Reverse`, an earlier timer is greater; any timer is greater than `None`.
        let is_routine_first = self.routine.peek() > self.timers.peek();
        let timers = if self.rest_end <= now && is_routine_first {
            &mut self.routine
        } else {
            &mut self.timers
        };
        let Reverse((due, _)) = timers.peek()?;
        if *due > now {
            return None;
        }
        let Reverse((_, timer)) = timers.pop()?;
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
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            log_failure("timer", result);
            let messages = self.drain(now);
            // At the deadline of a direct probe, foca sends messages only if the reply is missing.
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
        let is_malformed = matches!(
            result,
            Err(Error::Decode(_) | Error::MalformedPacket | Error::DataTooBig)
        );
        log_failure("receive", result);
        if is_malformed { None } else { Some(sends) }
    }

    /// Adds a process learned from a record, unless SWIM already knows this identity or a newer one
    /// for the same node.
    pub fn add(&mut self, identity: Identity, liveness: Liveness, now: Duration) -> SwimMessages {
        let known = self.states.get(&identity.id);
        if identity.id == self.identity().id
            || known.is_some_and(|known| known.identity >= identity)
        {
            return Vec::new();
        }
        let state = match liveness {
            Liveness::Alive => State::Alive,
            Liveness::Suspect => State::Suspect,
            Liveness::Down => State::Down,
        };
        let first_incarnation = 0;
        let member = foca::Member::new(identity, first_incarnation, state);
        // The other members learn of the process from its record too.
        let do_broadcast = false;
        let result = self
            .foca
            .apply_many(std::iter::once(member), do_broadcast, &mut self.runtime);
        log_failure("add", result);
        self.states.insert(
            identity.id,
            MemberState {
                identity,
                liveness,
                since: now,
            },
        );
        self.stale = true;
        self.drain(now)
    }

    /// Contacts a node if it is considered down, so that it can rejoin.
    pub fn contact_if_down(&mut self, id: u64, now: Duration) -> SwimMessages {
        if let Some(member) = self.states.get(&id)
            && member.liveness == Liveness::Down
        {
            let result = self.foca.announce(member.identity, &mut self.runtime);
            log_failure("contact", result);
        }
        self.drain(now)
    }

    pub fn change_identity(&mut self, identity: Identity, now: Duration) -> SwimMessages {
        self.assume(identity);
        self.stale = true;
        self.drain(now)
    }

    /// Refutes a suspicion against this process.
    pub fn refute(&mut self, identity: Identity, incarnation: u16, now: Duration) -> SwimMessages {
        if identity == self.identity() {
            // Foca answers a suspicion against itself by spreading a higher incarnation.
            let member = foca::Member::new(identity, incarnation, State::Suspect);
            let do_broadcast = true;
            let result =
                self.foca
                    .apply_many(std::iter::once(member), do_broadcast, &mut self.runtime);
            log_failure("refute", result);
        }
        self.drain(now)
    }

    /// Suspected processes with their incarnation, as of the last refresh.
    pub fn suspects(&self) -> &[(Identity, u16)] {
        &self.suspects
    }

    /// Notifies a few members that this process is exiting.
    pub fn leave(&mut self, now: Duration) -> SwimMessages {
        // When we leave, foca reports that we were declared down. The flag stops `drain` from
        // rejoining in response.
        self.has_left = true;
        let result = self.foca.leave_cluster(&mut self.runtime);
        log_failure("leave", result);
        self.drain(now)
    }

    /// Reads the state of all members from foca and returns the ids of those that changed. Costs
    /// O(members), so the caller limits it to once a second, except for the first member.
    pub fn refresh(&mut self, now: Duration) -> Vec<u64> {
        self.has_missed_reply = false;
        let has_backlog = self.foca.updates_backlog() > 0;
        if !self.stale && !has_backlog {
            return Vec::new();
        }
        let changed = self.copy_members(now);
        // Foca informs a suspect only while the suspicion is being disseminated; keep refreshing
        // until it is resolved.
        self.stale = has_backlog || !self.suspects.is_empty();
        self.adapt_to_cluster_size();
        changed
    }

    /// Rebuilds `states`, `active` and `suspects` from foca's members. Returns the IDs of the
    /// members whose liveness changed.
    fn copy_members(&mut self, now: Duration) -> Vec<u64> {
        self.active.clear();
        self.suspects.clear();
        let mut changed = Vec::new();
        for member in self.foca.iter_membership_state() {
            let identity = *member.id();
            let liveness = match member.state() {
                State::Alive => Liveness::Alive,
                State::Suspect => Liveness::Suspect,
                State::Down => Liveness::Down,
            };
            if liveness == Liveness::Suspect {
                self.suspects.push((identity, member.incarnation()));
            }
            if liveness != Liveness::Down {
                self.active.push(identity.addr);
            }
            match self.states.get_mut(&identity.id) {
                Some(known) if known.liveness == liveness => known.identity = identity,
                _ => {
                    changed.push(identity.id);
                    self.states.insert(
                        identity.id,
                        MemberState {
                            identity,
                            liveness,
                            since: now,
                        },
                    );
                }
            }
        }
        changed
    }

    /// Configures foca for the number of running members, rounded up to a power of two so that the
    /// configuration rarely changes.
    fn adapt_to_cluster_size(&mut self) {
        // No cluster has so many members that the conversion fails.
        let members = u32::try_from(self.active.len() + 1).unwrap_or(u32::MAX);
        let size = members.next_power_of_two();
        if size == self.configured_size {
            return;
        }
        let result = self.foca.set_config(config(size));
        if result.is_ok() {
            self.configured_size = size;
        }
        log_failure("configure", result);
    }

    /// A node's liveness and when it entered that state, as of the last refresh.
    pub fn state(&self, id: u64) -> Option<(Liveness, Duration)> {
        let member = self.states.get(&id)?;
        Some((member.liveness, member.since))
    }

    /// Whether a node is known to be down, as of the last refresh.
    pub fn is_down(&self, id: u64) -> bool {
        matches!(self.state(id), Some((Liveness::Down, _)))
    }

    /// Gossip addresses of the members that are not down, as of the last refresh.
    pub fn active(&self) -> &[SocketAddr] {
        &self.active
    }

    /// Whether no running peer is known, as of the last refresh.
    pub(crate) fn is_alone(&self) -> bool {
        self.active.is_empty()
    }

    /// Rejoins with a newer identity after others have declared this process down.
    ///
    /// If a member has reported a much newer generation, the others keep rejecting this process
    /// until it learns that number from their next probes. Until then, it retries once per
    /// [`REJOIN_INTERVAL`] rather than reacting to every rejection.
    fn rejoin(&mut self, now: Duration) {
        let identity = self.identity();
        let reported = self.codec.reported_generation();
        let knows_newer_generation = reported > identity.generation;
        if !knows_newer_generation
            && let Some(last) = self.last_rejoin
            && now < last + REJOIN_INTERVAL
        {
            self.next_rejoin = Some(last + REJOIN_INTERVAL);
            return;
        }
        self.last_rejoin = Some(now);
        self.next_rejoin = None;
        let newer = Identity {
            generation: reported.max(identity.generation).saturating_add(1),
            ..identity
        };
        self.assume(newer);
    }

    /// Gives foca a new identity for this process.
    fn assume(&mut self, identity: Identity) {
        let result = self.foca.change_identity(identity, &mut self.runtime);
        log_failure("change identity", result);
        // After an identity change, foca stops probing until the next update, which never comes if
        // all members have failed. An empty update restarts the probes.
        let do_broadcast = false;
        let result = self
            .foca
            .apply_many(std::iter::empty(), do_broadcast, &mut self.runtime);
        log_failure("restart probes", result);
    }

    /// Takes what foca has queued: reacts to its notifications, schedules its timers, and returns
    /// its messages.
    fn drain(&mut self, now: Duration) -> SwimMessages {
        while let Some(note) = self.runtime.to_notify() {
            // `Active` only says that this process has joined. Any other notification may mean that
            // a member changed.
            self.stale |= !matches!(note, OwnedNotification::Active);
            // `Defunct` means that others have declared this process down.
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
    fn silent_member_is_declared_down_after_own_identity_changes() {
        let identity = |id, generation| Identity {
            generation,
            id,
            addr: ([192, 0, 2, 1], 7946).into(),
        };
        let mut swim = Swim::new(identity(1, 1), StdRng::seed_from_u64(1));
        swim.add(identity(2, 1), Liveness::Alive, Duration::ZERO);
        swim.change_identity(identity(1, 2), Duration::ZERO);
        for now in (0..300).map(|step| Duration::from_millis(100 * step)) {
            swim.tick(now);
            swim.refresh(now);
        }
        assert!(matches!(swim.state(2), Some((Liveness::Down, _))));
    }
}
