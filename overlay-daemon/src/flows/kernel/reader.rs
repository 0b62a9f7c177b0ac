//! The thread that holds the nflog group, and keeps the table for allowed connections. Without packets and `flow_history`, it sleeps.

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
use tracing::warn;

use super::FLOWS_TABLE;
use super::collector::Collector;
use super::{Batch, Health, table};
use crate::core::{State, publish};
use crate::nft::{KernelTable, ManagedTable, Monitor, destinations, log_limit};
use crate::system::poll::wait_readable;

/// The pause after a read. The kernel sends each full page at once, which would wake the thread for every twentieth packet.
const PAUSE: Duration = Duration::from_millis(10);
/// The interval of the checks for suppressed packets and for drift, while either is possible.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time until a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The tables with a [`log_limit`].
const LIMITED: [Table; 3] = [TABLE, POLICY_TABLE, NETWORKS_TABLE];

pub(super) struct Reader {
    group: u16,
    bridge: String,
    has_history: bool,
    listener: Option<Listener>,
    table: KernelTable,
    nft: Handle,
    /// The last readings of the counters of [`LIMITED`].
    suppressed: [u64; LIMITED.len()],
    /// Whether the kernel has the expressions that the rules need; `None` until the first check.
    can_log: Option<bool>,
    health: watch::Sender<Health>,
}

impl Reader {
    /// Reporting begins before this returns.
    pub fn new(config: &Config, state: &State) -> netlink::Result<Self> {
        let mut reader = Self {
            group: config.flow_log_group,
            bridge: config.bridge.clone(),
            has_history: config.flow_history,
            listener: None,
            table: state.shared::<Monitor>().manage(FLOWS_TABLE, || {})?,
            nft: Handle::new()?,
            suppressed: [0; LIMITED.len()],
            can_log: None,
            health: state.output(),
        };
        if !reader.has_history {
            reader.table.delete()?;
        }
        // These are the packets of an earlier daemon.
        reader.newly_suppressed();
        reader.repair();
        Ok(reader)
    }

    pub fn run(mut self, mut sink: impl FnMut(Batch)) -> ! {
        let mut next_check = Some(Instant::now() + RETRY_DELAY);
        let mut has_read = false;
        loop {
            match &self.listener {
                Some(listener) => wait_readable([listener.as_fd()], next_check),
                None => wait_readable([], next_check),
            }
            let mut batch = self.read();
            let now = Instant::now();
            if !batch.sightings.is_empty() {
                has_read = true;
                next_check.get_or_insert(now + CHECK_INTERVAL);
            }
            if next_check.is_some_and(|time| time <= now) {
                // Packets are suppressed only after others were logged.
                let is_active = std::mem::take(&mut has_read);
                if is_active {
                    batch.suppressed = self.newly_suppressed();
                }
                has_read = batch.suppressed > 0;
                self.probe();
                next_check = if self.repair() {
                    (has_read || self.has_history).then(|| now + CHECK_INTERVAL)
                } else {
                    Some(now + RETRY_DELAY)
                };
            }
            if !batch.sightings.is_empty() || batch.suppressed + batch.lost > 0 {
                sink(batch);
            }
            thread::sleep(PAUSE);
        }
    }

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

    fn newly_suppressed(&mut self) -> u64 {
        let mut sum = 0;
        for (table, previous) in LIMITED.into_iter().zip(&mut self.suppressed) {
            let count = log_limit::suppressed(&mut self.nft, table).unwrap_or(*previous);
            // The counters of a replaced table start at zero.
            sum += count.checked_sub(*previous).unwrap_or(count);
            *previous = count;
        }
        sum
    }

    /// The other tables leave out the rules that the kernel rejects. A probe delays their transactions, so it is made only then.
    fn probe(&mut self) {
        self.can_log.get_or_insert_with(|| {
            let has_rules = self
                .nft
                .chain(TABLE, log_limit::CHAIN)
                .is_ok_and(|chain| chain.is_some());
            has_rules || features::has_limited_log().unwrap_or(true)
        });
    }

    /// Binds the group and writes the table, as far as necessary, and publishes the result. Returns whether both have succeeded.
    fn repair(&mut self) -> bool {
        let result = self.bind().and_then(|()| self.write_table());
        let is_done = result.is_ok();
        let health = match result {
            Err(health) => health,
            Ok(()) if self.can_log == Some(false) => missing_modules(),
            Ok(()) => Health::default(),
        };
        if let Some(problem) = health
            .problem
            .as_ref()
            .filter(|_| *self.health.borrow() != health)
        {
            warn!("{problem}: {}", health.remedy);
        }
        publish(&self.health, health);
        is_done
    }

    fn bind(&mut self) -> Result<(), Health> {
        if self.listener.is_some() {
            return Ok(());
        }
        let group = self.group;
        let listener = Listener::bind(group).map_err(|error| match error.errno() {
            Some(Errno::EINVAL) => missing_modules(),
            Some(Errno::EPERM | Errno::EBUSY) => Health {
                problem: Some(format!("no flows are recorded, because another program listens to the nflog group {group}")),
                remedy: "set \"flow_log_group\" to a number that /proc/net/netfilter/nfnetlink_log does not list".into(),
            },
            _ => failure("no flows are recorded", &error),
        })?;
        self.listener = Some(listener);
        Ok(())
    }

    fn write_table(&mut self) -> Result<(), Health> {
        if !self.has_history || self.table.is_intact() {
            return Ok(());
        }
        let fill =
            |transaction: &mut Transaction| table::fill(transaction, &self.bridge, self.group);
        // Unlike `verify_or_replace`, this also replaces a table that cannot be read, and reports the error of that write.
        if self.table.verify(fill).unwrap_or(false) {
            return Ok(());
        }
        let written = self.table.replace(fill);
        written.map_err(|error| failure("allowed connections are not recorded", &error))
    }
}

fn missing_modules() -> Health {
    let feature = features::LIMITED_LOG;
    Health {
        problem: Some(format!(
            "refused packets are not recorded, because the kernel lacks {}",
            feature.name
        )),
        remedy: format!("{}, and restart the daemon", feature.remedy()),
    }
}

fn failure(effect: &str, error: &netlink::Error) -> Health {
    Health {
        problem: Some(format!("{effect}: {error}")),
        remedy: "heddle doctor names the features that the kernel lacks".into(),
    }
}
