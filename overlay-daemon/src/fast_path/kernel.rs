//! Connects the loop in `connections` to the real kernel: the programs' maps, conntrack, the rules
//! and the clock.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{mem, thread};

use aya::maps::{MapData, MapError, RingBuf};
use netlink::conntrack::{self, BE_LIBERAL, Connection, TcpChange, Tracked, Tuple};
use netlink::sysctl::Tree;
use node_api::config::Config;
use tracing::debug;

use super::connections::ConnectionKernel;
use super::correction::Conntrack;
use super::maps::{Ends, Flow, Mode, Observation, ProgramReport};
use super::obstacles::{Obstacle, ObstacleFinder, OffloadVerdict};
use super::shared::SharedFlowTable;
use super::shortcut::ShortcutObstacle;
use super::shortcut_maps::{ShortcutConfig, ShortcutMap};
use super::young::{Heartbeats, Pair, Slots, Templates, complete_entries};
use crate::system::poll::wait_readable;

pub struct FastPathKernel {
    reports: RingBuf<MapData>,
    shortcut: ShortcutMap,
    flow_table: SharedFlowTable,
    conntrack: conntrack::Handle,
    heartbeats: Heartbeats,
    obstacles: ObstacleFinder,
    sysctls: Tree<PathBuf>,
    /// The revision of the host's rules against which the pairs were examined.
    revision: u64,
    slots: Slots,
    /// Whether any pair with conntrack entries has been permitted since the templates were last
    /// withdrawn.
    has_tracked_pairs: bool,
    rescued: Vec<Connection>,
}

impl FastPathKernel {
    pub fn new(
        config: &Config,
        obstacles: ObstacleFinder,
        reports: RingBuf<MapData>,
        shortcut: ShortcutMap,
        slots: Slots,
        flow_table: SharedFlowTable,
    ) -> netlink::Result<Self> {
        Ok(Self {
            reports,
            shortcut,
            flow_table,
            conntrack: conntrack::Handle::new()?,
            obstacles,
            sysctls: Tree::new(config.sysctl_dir.clone()),
            heartbeats: Heartbeats::new()?,
            revision: 0,
            slots,
            has_tracked_pairs: false,
            rescued: Vec::new(),
        })
    }

    fn pairs(&self) -> Vec<Pair> {
        let pairs = self
            .flow_table
            .with(|tables| Ok(tables.templates.examined.pairs().copied().collect()));
        pairs.unwrap_or_default()
    }

    /// Withdraws the templates and hands all young connections over to conntrack, because the
    /// host's rules have changed. `has_current_rules` is false if we have not read the new rules
    /// yet.
    fn withdraw_pairs(&mut self, has_current_rules: bool) {
        let needs_rescue = mem::take(&mut self.has_tracked_pairs) && {
            let connections: Vec<_> = self.pairs().iter().map(|pair| pair.connection).collect();
            !(has_current_rules && self.obstacles.notices_pass(&connections))
        };
        self.flow_table.change_templates(Templates::withdraw);
        if !needs_rescue {
            return;
        }
        match self.slots.endangered_flows() {
            Ok(flows) => {
                let connections = complete_entries(self, &flows);
                self.rescued.extend(connections);
            }
            Err(error) => debug!(%error, "cannot read the young connections"),
        }
    }
}

impl Conntrack for FastPathKernel {
    fn entry(&mut self, protocol: u8, packets: &Tuple) -> netlink::Result<Option<Tracked>> {
        self.conntrack.tracked(protocol, packets)
    }

    fn change_tcp(&mut self, packets: &Tuple, change: &TcpChange) -> netlink::Result<()> {
        self.conntrack.change_tcp(packets, change)
    }

    fn tcp_timeout(&self, name: &str) -> Option<u32> {
        let key = format!("net/netfilter/nf_conntrack_tcp_timeout_{name}");
        match self.sysctls.get(&key) {
            // The kernel also accepts a negative timeout, which we leave alone.
            Ok(text) => text.parse().ok(),
            Err(error) => {
                debug!(%error, "cannot correct the timeout of a conntrack entry");
                None
            }
        }
    }
}

impl ConnectionKernel for FastPathKernel {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wait_for_report(&mut self, deadline: Option<Instant>) {
        wait_readable([self.reports.as_fd()], deadline);
    }

    fn sleep(&mut self, duration: Duration) {
        thread::sleep(duration);
    }

    fn take_report(&mut self) -> Option<ProgramReport> {
        let bytes = self.reports.next()?;
        Some(ProgramReport::parse(&bytes))
    }

    fn liberal_entries(&mut self) -> netlink::Result<Vec<Tracked>> {
        self.conntrack.tracked_with(BE_LIBERAL)
    }

    fn add_flows(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        self.flow_table.with(|tables| tables.flows.add(flows))
    }

    fn observations(&self, flows: &[Flow; 2]) -> Result<[Observation; 2], MapError> {
        self.flow_table
            .with(|tables| tables.flows.observations(flows))
    }

    fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError> {
        self.flow_table
            .with(|tables| tables.flows.set_mode(flows, mode))
    }

    fn remove_flows(&mut self, flows: &[Flow; 2]) {
        // This fails only if the programs are not loaded, and then there is nothing to remove.
        let _ = self.flow_table.with(|tables| {
            tables.flows.remove(flows);
            Ok(())
        });
    }

    fn refresh_rules(&mut self) -> bool {
        let is_current = self.obstacles.refresh();
        if self.has_tracked_pairs {
            self.obstacles.refresh_raw_tables();
        }
        if !is_current || self.obstacles.revision() != self.revision {
            self.revision = self.obstacles.revision();
            self.withdraw_pairs(is_current);
        }
        is_current
    }

    fn take_rescued(&mut self) -> Vec<Connection> {
        mem::take(&mut self.rescued)
    }

    fn is_untracked(&self, connection: &Connection) -> bool {
        self.obstacles
            .is_bridge_untracked(connection.original.source)
    }

    fn examine_connection(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: [Ends; 2],
        earlier: Option<OffloadVerdict>,
    ) -> Result<OffloadVerdict, Obstacle> {
        self.obstacles
            .examine_connection(connection, entry, ends, earlier)
    }

    fn examine_pair(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: Ends,
    ) -> Result<Option<Obstacle>, MapError> {
        let pair = Pair::new(*connection, ends);
        let (has_room, earlier) = self.flow_table.with(|tables| {
            let examined = &tables.templates.examined;
            Ok((examined.has_room_for(&pair), examined.verdict(&pair)))
        })?;
        if !has_room {
            return Ok(None);
        }
        let mut outcome = self
            .obstacles
            .examine_pair(connection, entry, ends, earlier);
        if let Ok(verdict) = outcome
            && !verdict.is_untracked
        {
            let timeout = self.tcp_timeout("syn_sent");
            let bridge = self.obstacles.bridge();
            let heartbeat = self.heartbeats.start(bridge, &pair, timeout);
            outcome = heartbeat.map(|()| verdict);
            self.has_tracked_pairs = true;
        }
        let verdict = outcome.as_ref().ok().copied();
        self.flow_table
            .with(|tables| tables.templates.write(pair, verdict))?;
        Ok(outcome.err())
    }

    fn remove_expired_pairs(&mut self) -> Option<Instant> {
        let removal = self.flow_table.with(|tables| {
            let has_removed = tables.templates.remove_expired(Instant::now());
            Ok((has_removed, tables.templates.examined.next_removal()))
        });
        let (has_removed, next_removal) = removal.ok()?;
        if has_removed {
            let bridge = self.obstacles.bridge().index;
            if let Err(error) = self.heartbeats.retain(bridge, &self.pairs()) {
                debug!(%error, "cannot release the managed neighbour entries of pods");
            }
        }
        next_removal
    }

    fn examine_shortcut(&mut self) -> Option<Result<ShortcutConfig, ShortcutObstacle>> {
        self.obstacles.examine_shortcut()
    }

    fn configure_shortcut(&mut self, config: &ShortcutConfig) -> Result<(), MapError> {
        self.shortcut.write(config)
    }
}
