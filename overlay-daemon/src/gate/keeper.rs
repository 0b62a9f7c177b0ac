//! Installs, opens, closes and removes the gate.

use std::convert::Infallible;
use std::env;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_util::ticks;
use netlink::nft::{Table, Transaction};
use netlink::{Event, nft};
use node_api::config::{Config, MembershipKind};
use node_api::error_chain;
use node_api::status::PolicyState;
use node_host::source_check;
use node_host::tables::{ENCRYPTION_TABLE, NETWORKS_TABLE, POLICY_TABLE, TABLE};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::error::Error;
use super::filters::Filters;
use super::program::Programs;
use super::table;
use crate::cni::PluginRules;
use crate::core::{Exit, ExitGuard, State, publish};
use crate::egress::{EGRESS_TABLE, EgressReport};
use crate::networks::{NetworkRules, SEGMENT_TABLE};
use crate::nft::{KernelTable, ManagedTable, Monitor, lacks_feature};
use crate::overlay::OverlayReport;
use crate::system::pod_links::PluginChain;
use crate::system::poll::is_readable;
use crate::system::readiness::Readiness;

/// The tables that drop packets of pods.
const RESTRICTING: [Table; 7] = [
    TABLE,
    ENCRYPTION_TABLE,
    NETWORKS_TABLE,
    SEGMENT_TABLE,
    POLICY_TABLE,
    EGRESS_TABLE,
    source_check::TABLE,
];
/// The pauses between the attempts to open the gate, and their length relative to the wait so far.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DIVISOR: u32 = 8;
/// The pause after an error.
const ERROR_DELAY: Duration = Duration::from_secs(1);
/// The pause after a link's event. Adding a filter within an RCU grace period of its queueing
/// discipline blocks all changes to links.
const LINK_DELAY: Duration = Duration::from_millis(40);
/// The number of links without filters that the status names.
const MAX_LIMITATIONS: usize = 3;

/// Why the gate does not protect all pods.
#[derive(Debug, Default, PartialEq)]
pub struct Limitations(pub Vec<String>);

pub struct Keeper {
    state: State,
    is_on_kubernetes: bool,
    bridge: String,
    /// The path of this program when it started.
    executable: Option<PathBuf>,
    exit: ExitGuard,
    monitor: Monitor,
    nft: nft::Handle,
    events: netlink::Monitor,
    filters: Filters,
    table: KernelTable,
    late_table: KernelTable,
    /// Notified when another program has changed our table or a restricting one.
    changes: Arc<Notify>,
    has_foreign_change: Arc<AtomicBool>,
    policies: watch::Receiver<Option<PolicyState>>,
    egress: watch::Receiver<EgressReport>,
    chain: watch::Receiver<PluginChain>,
    /// `None` until this daemon knows whether a policy or an egress address selects a local pod.
    is_needed: Option<bool>,
    /// Whether the kernel may have the filters or the table.
    may_exist: bool,
    /// The programs, or why this kernel cannot have the gate. `None` until it is first needed.
    programs: Option<Result<Programs, String>>,
}

impl Keeper {
    pub fn new(config: &Config, state: &State) -> netlink::Result<Self> {
        let monitor = state.shared::<Monitor>();
        let changes = Arc::new(Notify::new());
        let has_foreign_change = Arc::new(AtomicBool::new(false));
        for table in RESTRICTING {
            let (changes, has_changed) = (Arc::clone(&changes), Arc::clone(&has_foreign_change));
            monitor.watch_table(table, move || {
                has_changed.store(true, Ordering::Relaxed);
                changes.notify_one();
            })?;
        }
        let manage = |table| {
            let changes = Arc::clone(&changes);
            monitor.manage(table, move || changes.notify_one())
        };
        Ok(Self {
            state: state.clone(),
            bridge: config.bridge.clone(),
            is_on_kubernetes: config.membership == MembershipKind::Kubernetes,
            executable: env::current_exe().ok(),
            exit: state.exit_guard(),
            nft: nft::Handle::new()?,
            events: netlink::Monitor::paths()?,
            filters: Filters::new(config.bridge.clone())?,
            table: manage(table::TABLE)?,
            late_table: manage(table::LATE_TABLE)?,
            monitor,
            changes,
            has_foreign_change,
            policies: state.watch(),
            egress: state.watch(),
            chain: state.watch(),
            is_needed: None,
            may_exist: true,
            programs: None,
        })
    }

    pub async fn run(mut self) -> Infallible {
        let readiness = Readiness::of(&self.events)
            .inspect_err(|error| warn!(%error, "cannot follow the links"));
        let mut waiting_since = None;
        loop {
            let deadline = match self.update() {
                Ok(true) => {
                    waiting_since = None;
                    self.filters.deadline()
                }
                Ok(false) => {
                    let pause =
                        waiting_since.get_or_insert_with(Instant::now).elapsed() / RETRY_DIVISOR;
                    Some(Instant::now() + pause.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY))
                }
                Err(error) => {
                    warn!(%error, "cannot update the guard missing_rules");
                    Some(Instant::now() + ERROR_DELAY)
                }
            };
            let link_event = async {
                match &readiness {
                    Ok(readiness) if readiness.wait().await.is_ok() => readiness.clear(),
                    _ => sleep(ERROR_DELAY).await,
                }
                sleep(LINK_DELAY).await;
            };
            tokio::select! {
                exit = self.exit.requested() => {
                    self.leave(exit);
                    break;
                }
                () = self.changes.notified() => {}
                Ok(()) = self.policies.changed() => {}
                Ok(()) = self.egress.changed() => {}
                Ok(()) = self.chain.changed() => self.filters.note(Event::Overrun),
                () = link_event => {}
                () = ticks::until(deadline) => {}
            }
        }
        // The daemon exits once its guards are gone.
        drop(self);
        std::future::pending().await
    }

    /// Returns false while the gate waits for the restricting tables.
    fn update(&mut self) -> Result<bool, Error> {
        while is_readable(self.events.as_fd()) {
            if self.events.drain(|event| self.filters.note(event)).is_err() {
                self.filters.note(Event::Overrun);
                break;
            }
        }
        self.is_needed = self.current_need().or(self.is_needed);
        let mut limitations = Vec::new();
        match self.is_needed {
            None => return Ok(true),
            Some(false) => self.remove()?,
            Some(true) => {
                match self.install() {
                    Ok(true) => {}
                    Err(Error::Netlink(error)) if lacks_feature(&error) => {
                        self.programs = Some(Err(error.to_string()))
                    }
                    outcome => return outcome,
                }
                if let Some(Err(lack)) = &self.programs {
                    limitations.push(lack.clone());
                    self.remove()?;
                }
            }
        }
        limitations.extend(self.filters.obstacles().take(MAX_LIMITATIONS));
        publish(&self.state.output(), Limitations(limitations));
        Ok(true)
    }

    /// `None` while the policies or the egress addresses are not applied.
    fn current_need(&self) -> Option<bool> {
        if !self.is_on_kubernetes {
            return Some(true);
        }
        let (policies, egress) = (self.policies.borrow(), self.egress.borrow());
        let policies = policies
            .as_ref()
            .filter(|policies| policies.problem.is_none())?;
        egress
            .problem
            .is_none()
            .then_some(policies.isolated_pods > 0 || egress.has_local_pods)
    }

    /// Opens the gate, and then attaches the filters. Returns false if it has to wait.
    fn install(&mut self) -> Result<bool, Error> {
        if self
            .programs
            .get_or_insert_with(|| load(&self.state))
            .is_err()
        {
            return Ok(true);
        }
        self.may_exist = true;
        if self.has_foreign_change.swap(false, Ordering::Relaxed) {
            // Other changes are mostly harmless, and their repair must not cost packets.
            for table in RESTRICTING {
                if self.monitor.awaits_repair(&[table]) && !self.nft.has_table(table)? {
                    self.table.delete()?;
                }
            }
        }
        if !self.late_table.is_intact() {
            self.late_table
                .verify_or_replace(|transaction| table::fill_late(transaction, &self.bridge))?;
        }
        if !self.table.is_intact() && !self.open()? {
            return Ok(false);
        }
        if let Some(Ok(programs)) = &self.programs {
            let delay = self.chain.borrow().filter_delay();
            self.filters.update(programs, delay)?;
        }
        Ok(true)
    }

    /// Writes the table if the restricting tables are complete. Returns whether it has.
    fn open(&mut self) -> netlink::Result<bool> {
        // The overlay writes nothing while it does not know the nodes.
        if !self.are_rules_complete() || !self.nft.has_table(TABLE)? {
            return Ok(false);
        }
        if self.table.verify(table::fill)? {
            return Ok(true);
        }
        self.filters.drop_waiting_packets()?;
        // Any other program's transaction between here and ours makes that fail.
        let generation = self.nft.generation()?;
        // The kernel shows a new generation before it has sent the notifications about it. Any
        // transaction waits for those.
        self.table.patch(Transaction::add_table)?;
        if !self.are_rules_complete() {
            return Ok(false);
        }
        let written = self.table.replace(|transaction| {
            transaction.require_generation(generation);
            table::fill(transaction);
        });
        match written {
            Err(netlink::Error::RulesetChanged) => Ok(false),
            written => written.map(|()| true),
        }
    }

    fn are_rules_complete(&self) -> bool {
        // Ask the monitor first, because it passes its findings on to the others.
        self.monitor.has_caught_up(&RESTRICTING)
            && !self.monitor.awaits_repair(&RESTRICTING)
            && self.state.watch::<PluginRules>().borrow().are_restored()
            && self.state.watch::<NetworkRules>().borrow().are_written
            && self.state.watch::<OverlayReport>().borrow().passes > 0
    }

    fn remove(&mut self) -> Result<(), Error> {
        if self.may_exist {
            self.filters.remove()?;
            table::delete(&mut self.table)?;
            table::delete(&mut self.late_table)?;
            self.may_exist = false;
        }
        Ok(())
    }

    /// Removes the gate if the next daemon may be of a release that cannot open it.
    fn leave(&mut self, exit: Exit) {
        let is_replaced = env::current_exe().ok() != self.executable;
        if (is_replaced || (exit == Exit::Stop && self.is_on_kubernetes))
            && let Err(error) = self.remove().and_then(|()| self.filters.finish_downgrade())
        {
            warn!(%error, "cannot remove the guard missing_rules");
        }
    }
}

fn load(state: &State) -> Result<Programs, String> {
    Programs::load(&state.shared()).map_err(|error| {
        debug!(
            error = error_chain(&error),
            "cannot load the gate's programs"
        );
        "the daemon cannot load eBPF programs, which requires CAP_BPF and Linux 5.11".to_owned()
    })
}
