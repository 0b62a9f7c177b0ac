//! Failure detection: the SWIM protocol as implemented by the crate `foca`, with its timers and a cache of its results.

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
        let timer = self.timers.peek().map(|Reverse((due, _))| *due);
        timer.into_iter().chain(self.next_rejoin).min()
    }

    fn is_timer_due(&self, now: Duration) -> bool {
        let next = self.timers.peek();
        next.is_some_and(|Reverse((due, _))| *due <= now)
    }

    /// Processes the timers that are due.
    pub fn tick(&mut self, now: Duration) -> SwimMessages {
        let mut sends = Vec::new();
        if self.next_rejoin.is_some_and(|due| due <= now) {
            self.rejoin(now);
            sends.extend(self.drain(now));
        }
        while self.is_timer_due(now)
            && let Some(Reverse((_, timer))) = self.timers.pop()
        {
            // Errors mean that a timer is late or out of order, which happens after a suspend.
            let _ = self.foca.handle_timer(timer, &mut self.runtime);
            sends.extend(self.drain(now));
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
            self.timers.push(Reverse((now + after, timer)));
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
