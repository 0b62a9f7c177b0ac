//! The thread that reads the nflog group and maintains the table for allowed connections. With
//! `flow_history` off, it sleeps until packets arrive.

use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use netlink::features;
use netlink::nflog::Listener;
use netlink::nft::{Handle, Table, Transaction};
use nix::errno::Errno;
use node_api::config::Config;
use node_host::tables::{NETWORKS_TABLE, POLICY_TABLE, TABLE};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::FLOWS_TABLE;
use super::collector::Collector;
use super::{Batch, LogHealth, table};
use crate::core::{State, publish};
use crate::nft::{KernelTable, ManagedTable, Monitor, destinations, log_limit};
use crate::system::poll::wait_readable;

/// The pause after a read. The kernel sends each full page at once, which would wake the thread for
/// every twentieth packet.
const PAUSE: Duration = Duration::from_millis(10);
/// How often to check for suppressed packets and drift, while either is possible.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before retrying a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The tables with a [`log_limit`].
const LIMITED: [Table; 3] = [TABLE, POLICY_TABLE, NETWORKS_TABLE];

pub(super) struct LogReader {
    group: u16,
    bridge: String,
    has_history: bool,
    listener: Option<Listener>,
    table: KernelTable,
    nft: Handle,
    /// The last counter values read from the [`LIMITED`] tables.
    suppressed: [u64; LIMITED.len()],
    /// Whether the kernel has the expressions that the rules need; `None` until the first check.
    can_log: Option<bool>,
    health: watch::Sender<LogHealth>,
}

impl LogReader {
    /// Binds the group and writes the table, so reporting begins before this returns.
    pub fn new(config: &Config, state: &State) -> netlink::Result<Self> {
        let mut reader = Self {
            group: config.flow_log_group,
            bridge: config.bridge.clone(),
            has_history: config.flow_history,
            listener: None,
            // Drift needs no callback, because `run` checks the table periodically.
            table: state.shared::<Monitor>().manage(FLOWS_TABLE, || {})?,
            nft: Handle::new()?,
            suppressed: [0; LIMITED.len()],
            can_log: None,
            health: state.output(),
        };
        if !reader.has_history {
            reader.table.delete()?;
        }
        // Discard the counts left by a previous daemon.
        reader.take_suppressed();
        reader.repair();
        Ok(reader)
    }

    /// Passes what the kernel logs to `sink`. As long as packets arrive or the table is needed, it
    /// also checks for suppressed packets and repairs the table between reads.
    pub fn run(mut self, mut sink: impl FnMut(Batch)) -> ! {
        let mut next_check = Some(Instant::now() + RETRY_DELAY);
        // Whether packets were logged or suppressed since the last check.
        let mut is_active = false;
        loop {
            match &self.listener {
                Some(listener) => wait_readable([listener.as_fd()], next_check),
                None => wait_readable([], next_check),
            }
            let mut batch = self.read();
            let now = Instant::now();
            if !batch.sightings.is_empty() {
                is_active = true;
                next_check.get_or_insert(now + CHECK_INTERVAL);
            }
            if next_check.is_some_and(|time| time <= now) {
                // Packets are suppressed only after others were logged.
                if is_active {
                    batch.suppressed = self.take_suppressed();
                }
                is_active = batch.suppressed > 0;
                self.probe_kernel_once();
                let is_repaired = self.repair();
                next_check = if !is_repaired {
                    Some(now + RETRY_DELAY)
                } else if is_active || self.has_history {
                    Some(now + CHECK_INTERVAL)
                } else {
                    None
                };
            }
            if !batch.sightings.is_empty() || batch.suppressed + batch.lost > 0 {
                sink(batch);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Reads the queued packets. A failed read counts as one lost packet, so that the history shows
    /// an omission.
    fn read(&mut self) -> Batch {
        let Some(listener) = &mut self.listener else {
            return Batch::default();
        };
        let mut collector = Collector::new(Timestamp::now());
        let lost = listener
            .drain(|packet| collector.add(&packet))
            .unwrap_or_else(|error| {
                warn!(%error, "cannot read logged packets");
                thread::sleep(RETRY_DELAY);
                1
            });
        Batch {
            sightings: collector
                .finish(|table, packet| destinations::original(&mut self.nft, table, packet)),
            suppressed: 0,
            lost,
        }
    }

    /// The number of packets that the rate limits have suppressed since the previous call.
    fn take_suppressed(&mut self) -> u64 {
        let mut sum = 0;
        for (table, previous) in LIMITED.into_iter().zip(&mut self.suppressed) {
            // A counter that cannot be read keeps its value, and a later reading catches up.
            let count = log_limit::suppressed(&mut self.nft, table).unwrap_or(*previous);
            // The counters of a replaced table start at zero.
            sum += count.checked_sub(*previous).unwrap_or(count);
            *previous = count;
        }
        sum
    }

    /// Sets `can_log` on the first call. The other tables omit rules that the kernel rejects.
    /// Probing delays their transactions, so we only probe if their log rules are missing.
    fn probe_kernel_once(&mut self) {
        // If the chain cannot be read, probe. If that fails too, there is no evidence of a missing
        // module.
        self.can_log.get_or_insert_with(|| {
            let has_rules = self
                .nft
                .chain(TABLE, log_limit::CHAIN)
                .is_ok_and(|chain| chain.is_some());
            has_rules || features::has_limited_log().unwrap_or(true)
        });
    }

    /// Binds the group and writes the table if necessary, and publishes the result. Returns whether
    /// both succeeded.
    fn repair(&mut self) -> bool {
        let result = self.bind().and_then(|()| self.write_table());
        let is_done = result.is_ok();
        let health = match result {
            Err(health) => health,
            Ok(()) if self.can_log == Some(false) => missing_modules(),
            Ok(()) => LogHealth::default(),
        };
        let is_news = *self.health.borrow() != health;
        if is_news && let Some(problem) = &health.problem {
            warn!("{problem}: {}", health.remedy);
        }
        publish(&self.health, health);
        is_done
    }

    fn bind(&mut self) -> Result<(), LogHealth> {
        if self.listener.is_some() {
            return Ok(());
        }
        let group = self.group;
        let listener = Listener::bind(group).map_err(|error| match error.errno() {
            Some(Errno::EINVAL) => missing_modules(),
            Some(Errno::EPERM | Errno::EBUSY) => LogHealth {
                problem: Some(format!("no flows are recorded, because another program listens to the nflog group {group}")),
                remedy: "set \"flow_log_group\" to a number that /proc/net/netfilter/nfnetlink_log does not list".into(),
            },
            _ => failure("no flows are recorded", &error),
        })?;
        self.listener = Some(listener);
        Ok(())
    }

    /// With `flow_history`, writes the table unless the kernel's copy is already correct.
    fn write_table(&mut self) -> Result<(), LogHealth> {
        if !self.has_history || self.table.is_intact() {
            return Ok(());
        }
        let fill =
            |transaction: &mut Transaction| table::fill(transaction, &self.bridge, self.group);
        // Unlike `verify_or_replace`, this also replaces a table that cannot be read, and reports
        // the error of that write.
        match self.table.verify(fill) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => debug!(%error, "cannot read the table for flows"),
        }
        let written = self.table.replace(fill);
        written.map_err(|error| failure("allowed connections are not recorded", &error))
    }
}

fn missing_modules() -> LogHealth {
    let feature = features::LIMITED_LOG;
    LogHealth {
        problem: Some(format!(
            "refused packets are not recorded, because the kernel lacks {}",
            feature.name
        )),
        remedy: format!("{}, and restart the daemon", feature.remedy()),
    }
}

fn failure(effect: &str, error: &netlink::Error) -> LogHealth {
    LogHealth {
        problem: Some(format!("{effect}: {error}")),
        remedy: "heddle doctor names the features that the kernel lacks".into(),
    }
}
