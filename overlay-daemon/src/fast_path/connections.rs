//! Offloads busy connections to the fast path, and tracks them until they end.
//!
//! ```text
//!        busy, no obstacle        idle, obstacle, FIN         the next check
//! (none) ─────────────────▶ Fast ────────────────────▶ Slow ─────────────────▶ Dormant
//!                            ▲ ◀─────────────────────────┴────────────────────────┘
//!                                               busy, no obstacle
//! ```
//!
//! The thread works in rounds: it reads the eBPF programs' reports, offloads busy connections,
//! runs the checks that are due, and publishes the counters. All access to the kernel and the clock
//! goes through [`ConnectionKernel`].
//!
//! A fast connection is checked every second. A TCP connection stays in the flow table until its
//! conntrack entry is closed. That is because an entry that has missed packets needs a correction
//! whenever the connection is reset or the peer goes silent. The programs report both events.
//!
//! UDP connections and *untracked* connections stay in the flow table only while they are fast. A
//! connection is untracked if it is bridged on a host without br_netfilter, and therefore has no
//! conntrack entry.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use aya::maps::MapError;
use ipnetwork::IpNetwork;
use netlink::conntrack::{BE_LIBERAL, Connection, TcpChange, TcpState, Tracked};
use tracing::debug;

use super::Publisher;
use super::activity::{Activity, Packets};
use super::correction::{Conntrack, TcpCondition, correct};
use super::maps::{Ends, Flow, MAX_CONNECTIONS, Mode, Observation, ProgramReport, Sample};
use super::obstacle::Obstacle;
use super::obstacles::OffloadVerdict;
use super::shortcut_maps::ShortcutConfig;

/// The delay between an offload or a report and the next check.
const FIRST_CHECK: Duration = Duration::from_millis(50);
/// The time between two checks of a fast connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks of a dormant connection, whose conntrack entry may have expired or
/// been deleted.
const DORMANT_INTERVAL: Duration = Duration::from_secs(120);
/// The pause between two rounds, which lets work accumulate.
const ROUND_PAUSE: Duration = Duration::from_millis(2);
/// The most reports read per round. The programs may write them as fast as we read them.
const MAX_REPORTS: usize = MAX_CONNECTIONS;
/// The most busy flows examined per [`CHECK_INTERVAL`]. The rest are reported again after a second.
const MAX_CANDIDATES: usize = 2000;
/// How long the status shows an obstacle after it has kept a connection on the slow path.
const OBSTACLE_LIFETIME: Duration = Duration::from_secs(60);
/// The maximum number of obstacles shown in the status.
const MAX_OBSTACLES: usize = 8;

/// What the loop needs from the kernel, besides individual conntrack entries. In the flow table
/// methods, `flows` holds a connection's two directions, as returned by [`Flow::of`].
pub trait ConnectionKernel: Conntrack {
    fn now(&self) -> Instant;

    /// Blocks until the programs have written a report, or until the deadline.
    fn wait_for_report(&mut self, deadline: Option<Instant>);

    fn sleep(&mut self, duration: Duration);

    /// Takes the programs' oldest report, without blocking.
    fn take_report(&mut self) -> Option<ProgramReport>;

    /// The conntrack entries with the flag [`BE_LIBERAL`].
    fn liberal_entries(&mut self) -> netlink::Result<Vec<Tracked>>;

    /// Adds a connection to the flow table in [`Mode::Slow`].
    fn add_flows(&mut self, flows: &[Flow; 2]) -> Result<(), MapError>;

    /// What the programs have seen in each direction.
    fn observations(&self, flows: &[Flow; 2]) -> Result<[Observation; 2], MapError>;

    /// Sets the mode, expires the cached paths, and clears [`Observation::has_stray_reset`].
    fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError>;

    fn remove_flows(&mut self, flows: &[Flow; 2]);

    /// Rereads the host's rules and links. Returns false if our copy of the rules is outdated and
    /// cannot be refreshed yet.
    fn refresh_rules(&mut self) -> bool;

    /// Whether this connection's packets bypass conntrack when they are bridged.
    fn is_untracked(&self, connection: &Connection) -> bool;

    /// Looks for a rule or setting that must see each packet of a connection. `entry` is `None` if
    /// the connection is untracked. If the `earlier` verdict is still valid, most of the work is
    /// skipped.
    fn examine_connection(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: [Ends; 2],
        earlier: Option<OffloadVerdict>,
    ) -> Result<OffloadVerdict, Obstacle>;

    /// Looks for something that rules out the shortcut. Returns `None` if it is too early to look
    /// again.
    fn examine_shortcut(&mut self) -> Option<Result<ShortcutConfig, Obstacle>>;

    fn configure_shortcut(&mut self, config: &ShortcutConfig) -> Result<(), MapError>;
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Netlink(#[from] netlink::Error),
    #[error(transparent)]
    Map(#[from] MapError),
}

pub struct Connections<K> {
    kernel: K,
    cluster_cidrs: Vec<IpNetwork>,
    /// The connections in the flow table, keyed by their original direction's flow.
    followed: HashMap<Flow, Followed>,
    /// Maps each reply flow to its key in `followed`.
    originals: HashMap<Flow, Flow>,
    /// When each followed connection is next checked, along with its key.
    checks: BTreeSet<(Instant, Flow)>,
    /// The obstacles shown in the status, latest first.
    recent_obstacles: Vec<RecentObstacle>,
    budget: Budget,
    /// The number of followed connections in [`Mode::Fast`].
    fast_connections: usize,
    /// The number of packets that the programs have forwarded, as of the latest checks.
    fast_packets: u64,
    publisher: Publisher,
}

/// A connection in the flow table.
struct Followed {
    connection: Connection,
    is_untracked: bool,
    mode: Mode,
    /// The result of the last examination. It is used only while the connection is fast.
    verdict: Option<OffloadVerdict>,
    next_check: Instant,
    activity: Activity,
}

struct RecentObstacle {
    obstacle: Obstacle,
    shown_until: Instant,
}

/// What is left of [`MAX_CANDIDATES`] in the current interval.
struct Budget {
    interval_end: Instant,
    candidates: usize,
}

/// The work that one round's reports call for.
#[derive(Default)]
struct Demands {
    /// One sample packet for each flow that was reported as busy.
    candidates: Vec<Sample>,
    is_node_busy: bool,
}

impl<K: ConnectionKernel> Connections<K> {
    pub fn new(kernel: K, cluster_cidrs: Vec<IpNetwork>, publisher: Publisher) -> Self {
        let budget = Budget {
            interval_end: kernel.now(),
            candidates: 0,
        };
        Self {
            kernel,
            cluster_cidrs,
            followed: HashMap::new(),
            originals: HashMap::new(),
            checks: BTreeSet::new(),
            recent_obstacles: Vec::new(),
            budget,
            fast_connections: 0,
            fast_packets: 0,
            publisher,
        }
    }

    /// The body of the thread. It never returns.
    pub fn run(mut self) {
        if let Err(error) = self.adopt() {
            debug!(%error, "cannot find the connections that used the fast path before the start");
        }
        loop {
            self.run_round();
        }
    }

    /// Takes over the pod connections that the previous daemon offloaded. They are recognised by
    /// the flag that [`Self::offload`] leaves in their conntrack entries.
    fn adopt(&mut self) -> Result<(), Error> {
        for entry in self.kernel.liberal_entries()? {
            let connection = entry.connection;
            let is_pod = |address| self.cluster_cidrs.iter().any(|cidr| cidr.contains(address));
            if is_pod(connection.original.source) || is_pod(connection.reply.source) {
                self.follow(&connection)?;
            }
        }
        Ok(())
    }

    fn run_round(&mut self) {
        let deadline = self.next_deadline();
        self.kernel.wait_for_report(deadline);
        let demands = self.read_reports();
        let has_current_rules = self.kernel.refresh_rules();
        // Don't offload or enable the shortcut based on outdated rules. The programs repeat their
        // reports after a second.
        if has_current_rules {
            // The shortcut expires by itself, so an idle node needs no examination.
            if demands.is_node_busy || self.fast_connections > 0 {
                self.renew_shortcut();
            }
            for sample in &demands.candidates {
                if let Err(error) = self.offload(sample) {
                    debug!(%error, packets = ?sample.flow.packets(), "cannot admit a connection to the fast path");
                }
            }
        }
        let now = self.kernel.now();
        self.run_due_checks(now);
        self.recent_obstacles
            .retain(|recent| now < recent.shown_until);
        self.publish();
        self.kernel.sleep(ROUND_PAUSE);
    }

    /// When the next round is due: the earliest time at which a connection needs a check, or an
    /// obstacle must be removed from the status.
    fn next_deadline(&self) -> Option<Instant> {
        let next_check = self.checks.first().map(|(time, _)| *time);
        let expiries = self
            .recent_obstacles
            .iter()
            .map(|recent| recent.shown_until);
        expiries.chain(next_check).min()
    }

    /// Reads the programs' reports. Schedules an early check for each changed connection, and
    /// returns the remaining work.
    fn read_reports(&mut self) -> Demands {
        let now = self.kernel.now();
        if self.budget.interval_end <= now {
            self.budget = Budget {
                interval_end: now + CHECK_INTERVAL,
                candidates: MAX_CANDIDATES,
            };
        }
        let mut demands = Demands::default();
        for _ in 0..MAX_REPORTS {
            let Some(report) = self.kernel.take_report() else {
                break;
            };
            match report {
                ProgramReport::Busy(_) if self.budget.candidates == 0 => {}
                ProgramReport::Busy(sample) => {
                    self.budget.candidates -= 1;
                    demands.candidates.push(sample);
                }
                ProgramReport::NodeIsBusy => demands.is_node_busy = true,
                ProgramReport::Changed(flow) => self.check_soon(&self.key_of(&flow)),
            }
        }
        demands
    }

    /// The key in `followed` for a flow in either direction. An unknown flow is returned unchanged.
    fn key_of(&self, flow: &Flow) -> Flow {
        *self.originals.get(flow).unwrap_or(flow)
    }

    /// Enables or disables the shortcut past the VXLAN devices, and publishes its obstacle.
    fn renew_shortcut(&mut self) {
        let Some(outcome) = self.kernel.examine_shortcut() else {
            return;
        };
        let (config, obstacle) = match outcome {
            Ok(config) => (config, None),
            // The default configuration disables the shortcut.
            Err(obstacle) => (ShortcutConfig::default(), Some(obstacle.to_string())),
        };
        if let Err(error) = self.kernel.configure_shortcut(&config) {
            debug!(%error, "cannot permit the shortcut of the fast path");
        }
        self.publisher
            .update(|state| state.shortcut_obstacle = obstacle);
    }

    /// Finds the connection to which a packet belongs, along with its conntrack entry. The entry is
    /// `None` for an untracked connection.
    fn identify(
        &mut self,
        sample: &Sample,
    ) -> Result<Option<(Connection, Option<Tracked>)>, Error> {
        let protocol = sample.flow.protocol();
        let original = sample.flow.packets();
        if let Some(entry) = self.kernel.entry(protocol, &original)? {
            return Ok(Some((entry.connection, Some(entry))));
        }
        let connection = Connection {
            protocol,
            original,
            reply: original.reversed(),
        };
        // Skip multicast: a path is only cached for a flow that has replies.
        let is_bridged = sample.is_bridged && !original.destination.is_multicast();
        let is_untracked = is_bridged && self.kernel.is_untracked(&connection);
        Ok(is_untracked.then_some((connection, None)))
    }

    /// Moves a busy flow's connection to the fast path, if it is established and has no obstacle.
    /// The sample may come from either direction of the connection.
    fn offload(&mut self, sample: &Sample) -> Result<(), Error> {
        let Sample { flow, ends, .. } = *sample;
        let known = self.followed.get(&self.key_of(&flow));
        if known.is_some_and(|followed| followed.mode.is_fast()) {
            return Ok(());
        }
        let Some((connection, entry)) = self.identify(sample)? else {
            return Ok(());
        };
        if !entry.as_ref().is_none_or(is_established) {
            return Ok(());
        }
        let key = Flow::new(flow.protocol(), &connection.original);
        // The examination expects the original direction's links first.
        let both_ends = if key == flow {
            [ends, ends.reversed()]
        } else {
            [ends.reversed(), ends]
        };
        let Some(verdict) = self.examine(&connection, entry.as_ref(), both_ends, None) else {
            return Ok(());
        };
        if entry
            .as_ref()
            .is_some_and(|entry| entry.tcp_state.is_some())
        {
            // Without this flag, conntrack would treat the first packet it sees after a gap as
            // invalid.
            let change = TcpChange {
                set_flags: BE_LIBERAL,
                ..TcpChange::default()
            };
            self.kernel.change_tcp(&flow.packets(), &change)?;
        }
        self.follow(&connection)?;
        let Some(followed) = self.followed.get_mut(&key) else {
            // The map is full.
            return Ok(());
        };
        followed.is_untracked = entry.is_none();
        followed.verdict = Some(verdict);
        followed.activity.start_window(self.kernel.now());
        self.set_mode(&key, Mode::Fast(verdict.forwarding))?;
        self.check_soon(&key);
        Ok(())
    }

    /// Returns the verdict for a connection. If there is an obstacle, records it for the status and
    /// returns `None`.
    fn examine(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: [Ends; 2],
        earlier: Option<OffloadVerdict>,
    ) -> Option<OffloadVerdict> {
        let outcome = self
            .kernel
            .examine_connection(connection, entry, ends, earlier);
        outcome
            .map_err(|obstacle| self.note_obstacle(obstacle))
            .ok()
    }

    /// Moves an obstacle to the top of the status list.
    fn note_obstacle(&mut self, obstacle: Obstacle) {
        self.recent_obstacles
            .retain(|recent| recent.obstacle != obstacle);
        let latest = RecentObstacle {
            obstacle,
            shown_until: self.kernel.now() + OBSTACLE_LIFETIME,
        };
        self.recent_obstacles.insert(0, latest);
        self.recent_obstacles.truncate(MAX_OBSTACLES);
    }

    /// Adds a connection in `Slow` mode, unless it is already known or there is no room.
    fn follow(&mut self, connection: &Connection) -> Result<(), Error> {
        let flows = Flow::of(connection);
        let [key, replies] = flows;
        let known = self.followed.get(&key);
        if known.is_some_and(|followed| followed.connection == *connection) {
            return Ok(());
        }
        // An earlier connection may have used one of these flows, in the other direction or with a
        // different translation.
        for flow in &flows {
            self.forget(&self.key_of(flow));
        }
        if self.is_full() {
            self.forget_one_dormant();
        }
        if self.is_full() {
            return Ok(());
        }
        let now = self.kernel.now();
        let next_check = now + FIRST_CHECK;
        let followed = Followed {
            connection: *connection,
            is_untracked: false,
            mode: Mode::Slow,
            verdict: None,
            next_check,
            activity: Activity::new(now),
        };
        self.followed.insert(key, followed);
        self.originals.insert(replies, key);
        self.checks.insert((next_check, key));
        self.kernel.add_flows(&flows)?;
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.followed.len() >= MAX_CONNECTIONS
    }

    /// Forgets the connection whose check is furthest away, if it is dormant. Only dormant
    /// connections wait longer than [`CHECK_INTERVAL`].
    fn forget_one_dormant(&mut self) {
        let Some(&(time, key)) = self.checks.last() else {
            return;
        };
        if time > self.kernel.now() + CHECK_INTERVAL {
            self.forget(&key);
        }
    }

    /// Checks the connections that are due. Each check schedules the next one, or forgets its
    /// connection.
    fn run_due_checks(&mut self, now: Instant) {
        while let Some(&(time, key)) = self.checks.first() {
            if time > now {
                break;
            }
            if let Err(error) = self.check(&key) {
                debug!(%error, packets = ?key.packets(), "cannot check a connection of the fast path");
                self.forget(&key);
            }
        }
    }

    /// Counts a connection's packets, corrects its conntrack entry, and chooses its mode.
    fn check(&mut self, key: &Flow) -> Result<(), Error> {
        let Some(followed) = self.followed.get_mut(key) else {
            return Ok(());
        };
        let connection = followed.connection;
        let observations = self.kernel.observations(&Flow::of(&connection))?;
        let packets = Packets::of(&observations);
        let previous = followed.activity.replace_packets(packets);
        self.fast_packets += packets.fast.saturating_sub(previous.fast);
        let condition = match TcpCondition::of(&observations) {
            // The previous check already set the short timeout for a stalled connection. Let it run
            // out.
            TcpCondition::Stalled if packets == previous => TcpCondition::Open,
            condition => condition,
        };
        if followed.mode.is_fast() {
            self.check_fast(key, &observations, condition)
        } else {
            self.check_slow(key, &connection, condition)
        }
    }

    /// Keeps a connection on the fast path as long as it is busy, established and has no obstacle.
    fn check_fast(
        &mut self,
        key: &Flow,
        observations: &[Observation; 2],
        condition: TcpCondition,
    ) -> Result<(), Error> {
        let Some(followed) = self.followed.get_mut(key) else {
            return Ok(());
        };
        let connection = followed.connection;
        let mode = followed.mode;
        let earlier = followed.verdict;
        let is_busy = followed.activity.evaluate_window(self.kernel.now());
        let is_untracked = followed.is_untracked;
        let entry = if is_untracked {
            None
        } else {
            correct(&mut self.kernel, &connection, condition)?
        };
        let is_open = match &entry {
            Some(entry) => is_established(entry),
            None => {
                let has_ended = matches!(condition, TcpCondition::Closing | TcpCondition::Reset);
                is_untracked && !has_ended && self.kernel.is_untracked(&connection)
            }
        };
        let verdict = match earlier {
            Some(earlier) if is_busy && is_open => {
                // A direction without a cached path yet keeps its links from the previous
                // examination.
                let ends = [
                    observations[0].ends.unwrap_or(earlier.ends[0]),
                    observations[1].ends.unwrap_or(earlier.ends[1]),
                ];
                self.examine(&connection, entry.as_ref(), ends, Some(earlier))
            }
            _ => None,
        };
        let is_finished = verdict.is_none() && !entry.as_ref().is_some_and(needs_corrections);
        // `Replaced` means that a SYN has passed, so the addresses and ports belong to a new
        // connection.
        if condition == TcpCondition::Replaced || is_finished {
            self.forget(key);
            return Ok(());
        }
        let new_mode = match verdict {
            Some(verdict) => Mode::Fast(verdict.forwarding),
            None => Mode::Slow,
        };
        // Setting the mode also clears the stray reset flag.
        if new_mode != mode || condition == TcpCondition::StrayReset {
            self.set_mode(key, new_mode)?;
        }
        if let Some(followed) = self.followed.get_mut(key) {
            followed.verdict = verdict;
        }
        self.schedule_check(key, self.kernel.now() + CHECK_INTERVAL);
        Ok(())
    }

    /// Makes a slow or dormant connection dormant, or forgets it if it has ended.
    fn check_slow(
        &mut self,
        key: &Flow,
        connection: &Connection,
        condition: TcpCondition,
    ) -> Result<(), Error> {
        // Set the mode before correcting, so that any later reset or retransmission is reported and
        // corrected too.
        self.set_mode(key, Mode::Dormant)?;
        let entry = correct(&mut self.kernel, connection, condition)?;
        if condition != TcpCondition::Replaced && entry.as_ref().is_some_and(needs_corrections) {
            self.schedule_check(key, self.kernel.now() + DORMANT_INTERVAL);
        } else {
            self.forget(key);
        }
        Ok(())
    }

    /// Sets a followed connection's mode, both here and in the kernel.
    fn set_mode(&mut self, key: &Flow, mode: Mode) -> Result<(), Error> {
        let Some(followed) = self.followed.get_mut(key) else {
            return Ok(());
        };
        self.kernel
            .set_mode(&Flow::of(&followed.connection), mode)?;
        if followed.mode.is_fast() {
            self.fast_connections -= 1;
        }
        if mode.is_fast() {
            self.fast_connections += 1;
        }
        followed.mode = mode;
        Ok(())
    }

    /// Schedules a check within [`FIRST_CHECK`], unless one is already due sooner.
    fn check_soon(&mut self, key: &Flow) {
        if let Some(followed) = self.followed.get(key) {
            let soon = self.kernel.now() + FIRST_CHECK;
            let time = followed.next_check.min(soon);
            self.schedule_check(key, time);
        }
    }

    fn schedule_check(&mut self, key: &Flow, time: Instant) {
        if let Some(followed) = self.followed.get_mut(key) {
            self.checks.remove(&(followed.next_check, *key));
            followed.next_check = time;
            self.checks.insert((time, *key));
        }
    }

    /// Stops following a connection, and removes it from the flow table. An unknown key is ignored.
    fn forget(&mut self, key: &Flow) {
        let Some(followed) = self.followed.remove(key) else {
            return;
        };
        self.checks.remove(&(followed.next_check, *key));
        if followed.mode.is_fast() {
            self.fast_connections -= 1;
        }
        let flows = Flow::of(&followed.connection);
        let [_, replies] = flows;
        self.originals.remove(&replies);
        self.kernel.remove_flows(&flows);
    }

    fn publish(&self) {
        self.publisher.update(|state| {
            state.connections = self.fast_connections;
            state.packets = self.fast_packets;
            state.obstacles = self
                .recent_obstacles
                .iter()
                .map(|recent| recent.obstacle.to_string())
                .collect();
        });
    }
}

/// Whether a connection's state allows its packets to bypass conntrack.
fn is_established(entry: &Tracked) -> bool {
    entry.has_reply
        && !entry.is_renumbered
        && matches!(entry.tcp_state, None | Some(TcpState::Established))
}

/// Whether an entry may need a correction later, because it belongs to a TCP connection that is
/// open or still closing.
fn needs_corrections(entry: &Tracked) -> bool {
    !matches!(
        entry.tcp_state,
        None | Some(TcpState::Opening | TcpState::TimeWait | TcpState::Close)
    )
}

#[cfg(test)]
mod tests;
