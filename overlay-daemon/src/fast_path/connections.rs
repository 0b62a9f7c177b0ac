//! Admits busy connections to the fast path, and follows them until they end.
//!
//! ```text
//!        busy, no obstacle        calm, obstacle, FIN         the next check
//! (none) ─────────────────▶ Fast ────────────────────▶ Slow ─────────────────▶ Dormant
//!                            ▲ ◀─────────────────────────┴────────────────────────┘
//!                                               busy, no obstacle
//! ```
//!
//! A connection is checked each second while it is fast. One of TCP is followed until its conntrack entry is closed, because a reset or a
//! silent peer needs a correction for good; the programs report these. One of UDP is followed only while it is fast.

use std::collections::{BTreeSet, HashMap};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use aya::maps::{MapData, RingBuf};
use ipnetwork::IpNetwork;
use netlink::conntrack::{self, BE_LIBERAL, Connection, TcpChange, TcpState, Tracked};
use netlink::sysctl::Tree;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::config::Config;
use tracing::debug;

use super::Publisher;
use super::activity::{Activity, Packets};
use super::correction::{Course, correct};
use super::maps::{Ends, Flow, MAX_CONNECTIONS, Mode, RecordedPaths, Report};
use super::obstacles::{Clearance, Obstacle, Obstacles};
use super::permit::PermitMap;

/// The time until the check that follows an admission or a report.
const FIRST_CHECK: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// For dormant connections, whose entries may have expired or been deleted.
const DORMANT_INTERVAL: Duration = Duration::from_secs(120);
/// Reports and checks are handled in rounds. The pause between them lets work accumulate.
const ROUND_PAUSE: Duration = Duration::from_millis(2);
/// The number of busy flows that are examined in each [`CHECK_INTERVAL`]. The others are reported again after a second.
const MAX_CANDIDATES: usize = 2000;
/// How long the status shows an obstacle after it has kept a connection on the slow path, and how many.
const OBSTACLE_LIFETIME: Duration = Duration::from_secs(60);
const MAX_OBSTACLES: usize = 8;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Netlink(#[from] netlink::Error),
    #[error(transparent)]
    Map(#[from] aya::maps::MapError),
}

/// A connection in the map `ways`.
struct Followed {
    connection: Connection,
    mode: Mode,
    clearance: Option<Clearance>,
    next_check: Instant,
    activity: Activity,
}

pub struct Connections {
    reports: RingBuf<MapData>,
    permit: PermitMap,
    paths: RecordedPaths,
    conntrack: conntrack::Handle,
    obstacles: Obstacles,
    sysctls: Tree<PathBuf>,
    cluster_cidrs: Vec<IpNetwork>,
    /// By the flow of the original direction.
    followed: HashMap<Flow, Followed>,
    /// Those flows, by the flow of the replies.
    originals: HashMap<Flow, Flow>,
    checks: BTreeSet<(Instant, Flow)>,
    /// With the time when they were last met, the latest one first.
    recent_obstacles: Vec<(Obstacle, Instant)>,
    /// The end of the current interval, and how many more busy flows may be examined in it.
    allowance: (Instant, usize),
    fast_connections: usize,
    fast_packets: u64,
    state: Publisher,
}

impl Connections {
    pub fn new(
        config: &Config,
        obstacles: Obstacles,
        reports: RingBuf<MapData>,
        permit: PermitMap,
        paths: RecordedPaths,
        state: Publisher,
    ) -> netlink::Result<Self> {
        Ok(Self {
            reports,
            permit,
            paths,
            conntrack: conntrack::Handle::new()?,
            obstacles,
            sysctls: Tree::new(config.sysctl_dir.clone()),
            cluster_cidrs: config.cluster_cidrs.clone(),
            followed: HashMap::new(),
            originals: HashMap::new(),
            checks: BTreeSet::new(),
            recent_obstacles: Vec::new(),
            allowance: (Instant::now(), 0),
            fast_connections: 0,
            fast_packets: 0,
            state,
        })
    }

    pub fn run(mut self) {
        if let Err(error) = self.adopt() {
            debug!(%error, "cannot find the connections that used the fast path before the start");
        }
        loop {
            self.wait();
            let (candidates, is_node_busy) = self.read_reports();
            let has_current_rules = self.obstacles.refresh();
            if (is_node_busy || self.fast_connections > 0) && has_current_rules {
                self.renew_permit();
            }
            for (flow, ends) in candidates.into_iter().filter(|_| has_current_rules) {
                if let Err(error) = self.admit(&flow, ends) {
                    debug!(%error, packets = ?flow.packets(), "cannot admit a connection to the fast path");
                }
            }
            let now = Instant::now();
            while let Some((_, flow)) = self
                .checks
                .first()
                .copied()
                .filter(|(time, _)| *time <= now)
            {
                if let Err(error) = self.check(&flow) {
                    debug!(%error, packets = ?flow.packets(), "cannot check a connection of the fast path");
                    self.forget(&flow);
                }
            }
            self.publish(now);
            thread::sleep(ROUND_PAUSE);
        }
    }

    /// Permits or forbids the shortcut past the VXLAN devices, and publishes what is in its way.
    fn renew_permit(&mut self) {
        let Some(outcome) = self.obstacles.examine_shortcut() else {
            return;
        };
        let obstacle = outcome.as_ref().err().map(ToString::to_string);
        // With an obstacle, the default withdraws the last permit.
        if let Err(error) = self.permit.write(&outcome.unwrap_or_default()) {
            debug!(%error, "cannot permit the shortcut of the fast path");
        }
        self.state
            .update(|state| state.shortcut_obstacle = obstacle);
    }

    /// Follows the connections of the previous daemon, which have the flag that [`Self::admit`] sets.
    fn adopt(&mut self) -> Result<(), Error> {
        for entry in self.conntrack.tracked_with(BE_LIBERAL)? {
            let Connection {
                original, reply, ..
            } = entry.connection;
            let is_in_cluster =
                |address| self.cluster_cidrs.iter().any(|cidr| cidr.contains(address));
            if is_in_cluster(original.source) || is_in_cluster(reply.source) {
                self.follow(&entry.connection)?;
            }
        }
        Ok(())
    }

    /// Waits for a report, the next check, or the end of an obstacle.
    fn wait(&self) {
        let check = self.checks.first().map(|(time, _)| *time);
        let ends = self
            .recent_obstacles
            .iter()
            .map(|(_, time)| *time + OBSTACLE_LIFETIME);
        let timeout = ends.chain(check).min().map_or(PollTimeout::NONE, |time| {
            PollTimeout::try_from(time.saturating_duration_since(Instant::now()))
                .unwrap_or(PollTimeout::MAX)
        });
        // The only expected error is EINTR.
        let _ = poll(
            &mut [PollFd::new(self.reports.as_fd(), PollFlags::POLLIN)],
            timeout,
        );
    }

    /// Schedules checks for the connections that have changed, and returns the busy flows, and whether the node is busy.
    fn read_reports(&mut self) -> (Vec<(Flow, Ends)>, bool) {
        let (mut candidates, mut is_node_busy) = (Vec::new(), false);
        if self.allowance.0 <= Instant::now() {
            self.allowance = (Instant::now() + CHECK_INTERVAL, MAX_CANDIDATES);
        }
        // The programs may write reports as fast as they are read.
        for _ in 0..MAX_CONNECTIONS {
            let Some(report) = self.reports.next().map(|bytes| Report::parse(&bytes)) else {
                break;
            };
            match report {
                Report::Busy(flow, ends) if candidates.len() < self.allowance.1 => {
                    candidates.push((flow, ends))
                }
                Report::Busy(..) => {}
                Report::NodeIsBusy => is_node_busy = true,
                Report::Changed(flow) => self.check_soon(&self.original(&flow)),
            }
        }
        self.allowance.1 -= candidates.len();
        (candidates, is_node_busy)
    }

    /// The flow of the original direction, if `flow` is that of the replies of a followed connection.
    fn original(&self, flow: &Flow) -> Flow {
        *self.originals.get(flow).unwrap_or(flow)
    }

    fn admit(&mut self, flow: &Flow, ends: Ends) -> Result<(), Error> {
        let followed = self.followed.get(&self.original(flow));
        if followed.is_some_and(|followed| followed.mode.is_fast()) {
            return Ok(());
        }
        let entry = self.conntrack.tracked(flow.protocol(), &flow.packets())?;
        let Some(entry) = entry.filter(is_established) else {
            return Ok(());
        };
        let original = Flow::new(flow.protocol(), &entry.connection.original);
        let ends = if original == *flow {
            ends
        } else {
            ends.reversed()
        };
        let Some(clearance) = self.clear(&entry.connection, &entry, [ends, ends.reversed()], None)
        else {
            return Ok(());
        };
        if entry.tcp_state.is_some() {
            // Otherwise the next packet that connection tracking sees is invalid.
            let change = TcpChange {
                set_flags: BE_LIBERAL,
                ..TcpChange::default()
            };
            self.conntrack.change_tcp(&flow.packets(), &change)?;
        }
        self.follow(&entry.connection)?;
        if let Some(followed) = self.followed.get_mut(&original) {
            followed.clearance = Some(clearance);
            followed.activity.admit(Instant::now());
        }
        self.set_mode(&original, Mode::Fast(clearance.transmissions))?;
        self.check_soon(&original);
        Ok(())
    }

    /// Adds a connection in the mode `Slow`, unless it is known or there is no room.
    fn follow(&mut self, connection: &Connection) -> Result<(), Error> {
        let flows = Flow::of(connection);
        let [flow, replies] = &flows;
        if self
            .followed
            .get(flow)
            .is_some_and(|followed| followed.connection == *connection)
        {
            return Ok(());
        }
        // An earlier entry can have had one of the flows: in the other direction, or with another translation.
        for flow in &flows {
            self.forget(&self.original(flow));
        }
        if self.followed.len() >= MAX_CONNECTIONS {
            match self.checks.last().copied() {
                Some((time, dormant)) if time > Instant::now() + CHECK_INTERVAL => {
                    self.forget(&dormant)
                }
                _ => return Ok(()),
            }
        }
        let next_check = Instant::now() + FIRST_CHECK;
        let followed = Followed {
            connection: *connection,
            mode: Mode::Slow,
            clearance: None,
            next_check,
            activity: Activity::new(Instant::now()),
        };
        self.followed.insert(*flow, followed);
        self.originals.insert(*replies, *flow);
        self.checks.insert((next_check, *flow));
        if let Some(ways) = self.paths.lock().as_mut() {
            ways.add(&flows)?;
        }
        Ok(())
    }

    /// Corrects the conntrack entry, chooses the mode, and schedules the next check.
    fn check(&mut self, flow: &Flow) -> Result<(), Error> {
        let flows = self
            .followed
            .get(flow)
            .map(|followed| Flow::of(&followed.connection));
        let ways = self
            .paths
            .lock()
            .as_ref()
            .zip(flows)
            .map(|(ways, flows)| ways.get(&flows))
            .transpose()?;
        let (Some(ways), Some(followed)) = (ways, self.followed.get_mut(flow)) else {
            self.forget(flow);
            return Ok(());
        };
        let packets = Packets {
            fast: ways[0].fast_packets() + ways[1].fast_packets(),
            slow: ways[0].slow_packets().wrapping_add(ways[1].slow_packets()),
        };
        let before = std::mem::replace(&mut followed.activity.packets, packets);
        self.fast_packets += packets.fast.saturating_sub(before.fast);
        let is_busy = followed.mode.is_fast() && followed.activity.stays_busy(Instant::now());
        let (connection, mode, earlier) = (followed.connection, followed.mode, followed.clearance);
        let course = match Course::of(&ways) {
            // Its timeout has been set, and runs.
            Course::Stalled if packets == before => Course::Open,
            course => course,
        };
        if !mode.is_fast() {
            // Before the correction, so that a later reset or repetition causes another one.
            self.set_mode(flow, Mode::Dormant)?;
        }
        let Some(entry) = correct(&mut self.conntrack, &self.sysctls, &connection, course)? else {
            self.forget(flow);
            return Ok(());
        };
        let mut clearance = None;
        if let Some(earlier) = earlier.filter(|_| is_busy && is_established(&entry)) {
            let ends =
                [0, 1].map(|direction| ways[direction].ends().unwrap_or(earlier.ends[direction]));
            clearance = self.clear(&connection, &entry, ends, Some(earlier));
        }
        let is_closed = matches!(
            entry.tcp_state,
            None | Some(TcpState::Opening | TcpState::TimeWait | TcpState::Close)
        );
        if course == Course::Replaced || (clearance.is_none() && is_closed) {
            self.forget(flow);
            return Ok(());
        }
        let new_mode =
            clearance.map_or(Mode::Slow, |clearance| Mode::Fast(clearance.transmissions));
        if mode.is_fast() && (new_mode != mode || course == Course::StrayReset) {
            self.set_mode(flow, new_mode)?;
        }
        if let Some(followed) = self.followed.get_mut(flow) {
            followed.clearance = clearance;
        }
        self.schedule(
            flow,
            if mode.is_fast() {
                CHECK_INTERVAL
            } else {
                DORMANT_INTERVAL
            },
        );
        Ok(())
    }

    fn clear(
        &mut self,
        connection: &Connection,
        entry: &Tracked,
        ends: [Ends; 2],
        earlier: Option<Clearance>,
    ) -> Option<Clearance> {
        let obstacle = match self.obstacles.clear(connection, entry, ends, earlier) {
            Ok(clearance) => return Some(clearance),
            Err(obstacle) => obstacle,
        };
        self.recent_obstacles
            .retain(|(known, _)| *known != obstacle);
        self.recent_obstacles.insert(0, (obstacle, Instant::now()));
        self.recent_obstacles.truncate(MAX_OBSTACLES);
        None
    }

    fn set_mode(&mut self, flow: &Flow, mode: Mode) -> Result<(), Error> {
        let Some(followed) = self.followed.get_mut(flow) else {
            return Ok(());
        };
        if let Some(ways) = self.paths.lock().as_mut() {
            ways.set_mode(&Flow::of(&followed.connection), mode)?;
        }
        self.fast_connections += usize::from(mode.is_fast());
        self.fast_connections -= usize::from(followed.mode.is_fast());
        followed.mode = mode;
        Ok(())
    }

    fn check_soon(&mut self, flow: &Flow) {
        let soon = Instant::now() + FIRST_CHECK;
        if self
            .followed
            .get(flow)
            .is_some_and(|followed| followed.next_check > soon)
        {
            self.schedule(flow, FIRST_CHECK);
        }
    }

    fn schedule(&mut self, flow: &Flow, delay: Duration) {
        if let Some(followed) = self.followed.get_mut(flow) {
            self.checks.remove(&(followed.next_check, *flow));
            followed.next_check = Instant::now() + delay;
            self.checks.insert((followed.next_check, *flow));
        }
    }

    fn forget(&mut self, flow: &Flow) {
        let Some(followed) = self.followed.remove(flow) else {
            return;
        };
        self.checks.remove(&(followed.next_check, *flow));
        self.fast_connections -= usize::from(followed.mode.is_fast());
        let flows = Flow::of(&followed.connection);
        self.originals.remove(&flows[1]);
        if let Some(ways) = self.paths.lock().as_mut() {
            ways.remove(&flows);
        }
    }

    fn publish(&mut self, now: Instant) {
        self.recent_obstacles
            .retain(|(_, time)| now < *time + OBSTACLE_LIFETIME);
        self.state.update(|state| {
            state.connections = self.fast_connections;
            state.packets = self.fast_packets;
            state.obstacles = self
                .recent_obstacles
                .iter()
                .map(|(obstacle, _)| obstacle.to_string())
                .collect();
        });
    }
}

fn is_established(entry: &Tracked) -> bool {
    entry.has_reply
        && !entry.is_renumbered
        && matches!(entry.tcp_state, None | Some(TcpState::Established))
}
