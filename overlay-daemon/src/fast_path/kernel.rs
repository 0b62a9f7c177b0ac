//! Connects the loop in `connections` to the real kernel: the programs' maps, conntrack, the rules
//! and the clock.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use aya::maps::{MapData, MapError, RingBuf};
use netlink::conntrack::{self, BE_LIBERAL, Connection, TcpChange, Tracked, Tuple};
use netlink::sysctl::Tree;
use node_api::config::Config;
use tracing::debug;

use super::connections::ConnectionKernel;
use super::correction::Conntrack;
use super::lease::LeaseInputs;
use super::maps::{Ends, Flow, Mode, Observation, ProgramReport};
use super::obstacle::Obstacle;
use super::obstacles::{ObstacleFinder, OffloadVerdict};
use super::shared::SharedFlowTable;
use super::shortcut_maps::{ShortcutConfig, ShortcutMap};
use crate::system::poll::wait_readable;

pub struct FastPathKernel {
    reports: RingBuf<MapData>,
    shortcut: ShortcutMap,
    lease: LeaseInputs,
    flow_table: SharedFlowTable,
    conntrack: conntrack::Handle,
    obstacles: ObstacleFinder,
    sysctls: Tree<PathBuf>,
}

impl FastPathKernel {
    pub fn new(
        config: &Config,
        obstacles: ObstacleFinder,
        reports: RingBuf<MapData>,
        shortcut: ShortcutMap,
        lease: LeaseInputs,
        flow_table: SharedFlowTable,
    ) -> netlink::Result<Self> {
        Ok(Self {
            reports,
            shortcut,
            lease,
            flow_table,
            conntrack: conntrack::Handle::new()?,
            obstacles,
            sysctls: Tree::new(config.sysctl_dir.clone()),
        })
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
        let report = ProgramReport::parse(&bytes);
        if matches!(report, ProgramReport::NodeIsBusy) {
            self.lease.note_busy_node();
        }
        Some(report)
    }

    fn liberal_entries(&mut self) -> netlink::Result<Vec<Tracked>> {
        self.conntrack.tracked_with(BE_LIBERAL)
    }

    fn add_flows(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        self.flow_table.with(|table| table.add(flows))
    }

    fn observations(&self, flows: &[Flow; 2]) -> Result<[Observation; 2], MapError> {
        self.flow_table.with(|table| table.observations(flows))
    }

    fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError> {
        self.flow_table.with(|table| table.set_mode(flows, mode))
    }

    fn remove_flows(&mut self, flows: &[Flow; 2]) {
        // This fails only if the programs are not loaded, and then there is nothing to remove.
        let _ = self.flow_table.with(|table| {
            table.remove(flows);
            Ok(())
        });
    }

    fn refresh_rules(&mut self) -> bool {
        self.obstacles.refresh()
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

    fn examine_shortcut(&mut self) -> Option<Result<ShortcutConfig, Obstacle>> {
        self.obstacles.examine_shortcut()
    }

    fn configure_shortcut(&mut self, config: &ShortcutConfig) -> Result<(), MapError> {
        self.shortcut.write(config)
    }
}
