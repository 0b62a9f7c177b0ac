//! A single thread that reads nftables notifications for the whole process, and reports changes per
//! table.
//!
//! A feature subscribes to a *subject*: a managed table, or a table or chain that someone else
//! writes. A notification about the subject, or an overrun of the socket's queue, is *evidence* of
//! a change. The thread then checks the subject, at a limited rate, and runs the subscriber's
//! callback if it changed.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use netlink::nft::{Handle, Notification, Notifications, Table, TablePart};
use nix::libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};
use parking_lot::Mutex;
use socket2::{SockFilter, SockRef};
use tracing::{debug, info, warn};

use super::table::{Expectation, KernelTable};
use crate::core::SharedLayer;
use crate::core::produces;
use crate::system::poll::{is_readable, wait_readable};

produces!(SharedLayer: Monitor);

/// The minimum time between two checks of a subject. This gap bounds the rate of repairs if another
/// program fights back.
const MIN_CHECK_GAP: Duration = Duration::from_millis(100);
/// The longest gap between checks. The gap is as long as the last check took, but drift must still
/// be repaired within a second.
const MAX_CHECK_GAP: Duration = Duration::from_millis(300);

/// A cloneable handle to the monitor thread. The thread starts with the first subscription, in that
/// caller's network namespace. Callbacks run on the thread, and must not block, subscribe, or own a
/// managed table.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Mutex<Subscriptions>>);

#[derive(Debug, Default)]
struct Subscriptions {
    /// A duplicate of the thread's socket; `None` until the thread runs.
    socket: Option<OwnedFd>,
    writers: Vec<OpenTable>,
    list: Vec<Subscription>,
}

/// An open [`KernelTable`]. A shared table has several writers.
#[derive(Debug)]
struct OpenTable {
    /// The port id of the writer's socket.
    port_id: u32,
    expected: Arc<Expectation>,
}

/// Removes a writer from the monitor when it is dropped.
struct WriterRegistration {
    monitor: Monitor,
    port_id: u32,
}

struct Subscription {
    subject: Subject,
    callback: Box<dyn Fn() + Send>,
    /// Evidence collected since the last check. A notification takes precedence over an overrun.
    evidence: Option<Evidence>,
    earliest_check: Instant,
}

/// Why a subject may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// Notifications were lost, and may have been about the subject.
    Overrun,
    /// The kernel has reported a change of the subject.
    Notification,
}

#[derive(Debug)]
enum Subject {
    /// One of the daemon's tables. This is the only kind of subject that is compared with a dump.
    Managed(Arc<Expectation>),
    /// A chain in another program's table.
    Chain(Table, &'static str),
    /// A table that the plugins write.
    Table(Table),
}

impl Monitor {
    /// Opens a managed table. `on_drift` is called when another program changes the table so that
    /// it is no longer intact. The subscription ends once the table and all its
    /// [shared](Self::share) copies have been dropped.
    pub fn manage(
        &self,
        table: Table,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<KernelTable> {
        let mut table = KernelTable::unmonitored(table)?;
        self.register_writer(&mut table)?;
        self.subscribe(Subject::Managed(table.expectation()), Box::new(on_drift))?;
        Ok(table)
    }

    /// Opens a managed table for a second thread.
    pub fn share(&self, table: &KernelTable) -> netlink::Result<KernelTable> {
        let mut table = table.with_another_socket()?;
        self.register_writer(&mut table)?;
        Ok(table)
    }

    /// Calls `on_change` when a chain of another program's table, or one of its rules, may have
    /// changed.
    pub fn watch_chain(
        &self,
        table: Table,
        chain: &'static str,
        on_change: impl Fn() + Send + 'static,
    ) -> netlink::Result<()> {
        self.subscribe(Subject::Chain(table, chain), Box::new(on_change))
    }

    /// Calls `on_change` when one of the plugins' tables may have been changed by anything other
    /// than the plugins.
    pub fn watch_table(
        &self,
        table: Table,
        on_change: impl Fn() + Send + 'static,
    ) -> netlink::Result<()> {
        self.subscribe(Subject::Table(table), Box::new(on_change))
    }

    /// Whether one of these managed tables has drifted, or could not be written.
    pub fn awaits_repair(&self, tables: &[Table]) -> bool {
        self.0
            .lock()
            .list
            .iter()
            .any(|subscription| match &subscription.subject {
                Subject::Managed(expected) => {
                    tables.contains(&expected.table) && expected.awaits_repair()
                }
                Subject::Chain(..) | Subject::Table(_) => false,
            })
    }

    /// Whether the thread has read all notifications, and dealt with those about these tables.
    pub fn has_caught_up(&self, tables: &[Table]) -> bool {
        let subscriptions = self.0.lock();
        let has_unread = subscriptions
            .socket
            .as_ref()
            .is_some_and(|socket| is_readable(socket.as_fd()));
        let mut unchecked = subscriptions
            .list
            .iter()
            .filter(|subscription| subscription.evidence.is_some());
        !has_unread && !unchecked.any(|subscription| tables.contains(&subscription.subject.table()))
    }

    /// Has the kernel discard notifications about this writer's own transactions for as long as
    /// `table` exists, so that a large transaction can't overrun the queue. Filtering whole
    /// datagrams is safe, because all messages in a datagram belong to one transaction
    /// (`nft_commit_notify`, net/netfilter/nf_tables_api.c).
    fn register_writer(&self, table: &mut KernelTable) -> netlink::Result<()> {
        let port_id = table.port_id()?;
        table.keep_registration(WriterRegistration {
            monitor: self.clone(),
            port_id,
        });
        let mut subscriptions = self.0.lock();
        subscriptions.writers.push(OpenTable {
            port_id,
            expected: table.expectation(),
        });
        subscriptions.attach_filter()
    }

    /// Adds a subscription. The first one starts the thread.
    fn subscribe(&self, subject: Subject, callback: Box<dyn Fn() + Send>) -> netlink::Result<()> {
        let mut subscriptions = self.0.lock();
        if subscriptions.socket.is_none() {
            subscriptions.socket = Some(self.start_thread()?);
            subscriptions.attach_filter()?;
        }
        subscriptions.list.push(Subscription {
            subject,
            callback,
            evidence: None,
            earliest_check: Instant::now(),
        });
        Ok(())
    }

    /// Starts the thread, and returns a duplicate of its socket.
    fn start_thread(&self) -> netlink::Result<OwnedFd> {
        let notifications = Notifications::subscribe()?;
        let handle = Handle::new()?;
        let failed = |source| netlink::Error::io("start the monitor of nftables")(source);
        let socket = notifications.as_fd().try_clone_to_owned().map_err(failed)?;
        let monitor = self.clone();
        base::spawn_thread("nftables", move || monitor.run(notifications, handle))
            .map_err(failed)?;
        Ok(socket)
    }

    /// The thread's main loop. Reads notifications, and checks the subjects that may have changed.
    fn run(&self, mut notifications: Notifications, mut handle: Handle) -> ! {
        let mut next_check = None;
        loop {
            wait_readable([notifications.as_fd()], next_check);
            let mut subscriptions = self.0.lock();
            let drained = notifications.drain(&mut |notification: Notification| {
                subscriptions.note(&notification);
            });
            if let Err(error) = drained {
                warn!(%error, "cannot read the notifications of nftables");
                subscriptions.note(&Notification::Overrun);
                thread::sleep(MAX_CHECK_GAP);
            }
            for subscription in &mut subscriptions.list {
                subscription.check_if_due(&mut handle);
            }
            let list = subscriptions.list.iter();
            next_check = list.filter_map(Subscription::next_check).min();
        }
    }
}

impl Drop for WriterRegistration {
    fn drop(&mut self) {
        let mut subscriptions = self.monitor.0.lock();
        if let Err(error) = subscriptions.remove_writer(self.port_id) {
            warn!(%error, "cannot remove a closed socket from the filter of the nftables monitor");
        }
    }
}

impl Subscriptions {
    fn note(&mut self, notification: &Notification) {
        for subscription in &mut self.list {
            subscription.note(notification);
        }
    }

    /// Removes a writer, and its table's subscription if this was the last writer.
    fn remove_writer(&mut self, port_id: u32) -> netlink::Result<()> {
        self.writers.retain(|writer| writer.port_id != port_id);
        let has_writer = |expected: &Arc<Expectation>| {
            self.writers
                .iter()
                .any(|writer| Arc::ptr_eq(&writer.expected, expected))
        };
        self.list
            .retain(|subscription| match &subscription.subject {
                Subject::Managed(expected) => has_writer(expected),
                Subject::Chain(..) | Subject::Table(_) => true,
            });
        self.attach_filter()
    }

    /// Replaces the socket filter, if the thread is running.
    fn attach_filter(&self) -> netlink::Result<()> {
        let Some(socket) = &self.socket else {
            return Ok(());
        };
        SockRef::from(socket)
            .attach_filter(&filter_program(&self.writers))
            .map_err(netlink::Error::io("filter the notifications of nftables"))
    }
}

/// Builds a classic BPF filter that discards notifications about our writers' transactions. It also
/// discards those from the plugins, so that a new pod doesn't wake the thread.
fn filter_program(writers: &[OpenTable]) -> Vec<SockFilter> {
    /// The offset of `nlmsg_pid`, the port id of the socket that sent the transaction.
    const SENDER_OFFSET: u32 = 12;
    /// Selects the bits that all plugin port ids have in common.
    const PLUGIN_MASK: u32 = 0xffff_0000;
    // A filter returns the number of bytes to keep.
    const DISCARD: u32 = 0;
    const KEEP: u32 = u32::MAX;

    let statement = |code: u32, operand: u32| SockFilter::new(code as u16, 0, 0, operand);
    // Classic BPF loads in network byte order, hence each `to_be`.
    let discard_if_equal = |port_id: u32| {
        let comparison = (BPF_JMP | BPF_JEQ | BPF_K) as u16;
        let skip_next_unless_equal = SockFilter::new(comparison, 0, 1, port_id.to_be());
        [skip_next_unless_equal, statement(BPF_RET | BPF_K, DISCARD)]
    };
    let mut program = vec![statement(BPF_LD | BPF_W | BPF_ABS, SENDER_OFFSET)];
    for writer in writers {
        program.extend(discard_if_equal(writer.port_id));
    }
    program.push(statement(BPF_ALU | BPF_AND | BPF_K, PLUGIN_MASK.to_be()));
    program.extend(discard_if_equal(Handle::PLUGIN_PORT_IDS));
    program.push(statement(BPF_RET | BPF_K, KEEP));
    program
}

impl Subscription {
    /// Records a notification as evidence if it may concern the subject.
    fn note(&mut self, notification: &Notification) {
        if *notification == Notification::Overrun {
            self.evidence.get_or_insert(Evidence::Overrun);
        } else if self.subject.is_affected_by(notification) {
            self.evidence = Some(Evidence::Notification);
        }
    }

    /// When the subject has to be checked; `None` without evidence of a change.
    fn next_check(&self) -> Option<Instant> {
        self.evidence.map(|_| self.earliest_check)
    }

    /// Checks the subject if there is evidence and enough time has passed since the last check.
    /// Runs the callback if the subject changed.
    fn check_if_due(&mut self, handle: &mut Handle) {
        let Some(evidence) = self.evidence else {
            return;
        };
        let start = Instant::now();
        if start < self.earliest_check {
            return;
        }
        self.evidence = None;
        let has_changed = self.subject.detect_change(handle, evidence);
        if has_changed {
            (self.callback)();
        }
        let duration = start.elapsed();
        let gap = duration.clamp(MIN_CHECK_GAP, MAX_CHECK_GAP);
        self.earliest_check = start + duration + gap;
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.subject.fmt(f)
    }
}

impl Subject {
    fn table(&self) -> Table {
        match self {
            Self::Managed(expected) => expected.table,
            Self::Chain(table, _) | Self::Table(table) => *table,
        }
    }

    fn is_affected_by(&self, notification: &Notification) -> bool {
        match self {
            Self::Managed(expected) => match notification.part_of(expected.table) {
                // Rules add the elements of a dynamic set themselves, so these are not compared.
                Some(TablePart::Elements(set)) => !expected.is_dynamic_set(set),
                part => part.is_some(),
            },
            Self::Chain(table, name) => {
                notification.part_of(*table) == Some(TablePart::Chain(name))
            }
            Self::Table(table) => notification.part_of(*table).is_some(),
        }
    }

    /// Returns whether to notify the subscriber. A managed table is compared with a dump, and
    /// marked as not intact if it differs. For other subjects, the evidence is enough.
    fn detect_change(&self, handle: &mut Handle, evidence: Evidence) -> bool {
        let Self::Managed(expected) = self else {
            return true;
        };
        let table = expected.table.name;
        // A dump can be wrong while the kernel is resizing a set. So if there was no notification,
        // a second dump must confirm the difference.
        let is_suspect = match evidence {
            Evidence::Notification => true,
            Evidence::Overrun => expected.seems_changed(handle),
        };
        let is_drift = if is_suspect {
            expected.detect_drift(handle)
        } else {
            false
        };
        if is_drift {
            // Firewall reloads do this routinely, and the repair has a warning of its own.
            info!(table, "another program has changed the nftables table");
        } else {
            debug!(table, "nftables table verified");
        }
        is_drift
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use netlink::nft::Family;

    use super::*;

    const TABLE: Table = Table::new(Family::Inet, "test");

    /// A monitor that starts no thread, and thus needs no privileges: it has a socket already.
    fn idle_monitor() -> Monitor {
        let monitor = Monitor::default();
        monitor.0.lock().socket = Some(UnixDatagram::unbound().unwrap().into());
        monitor
    }

    /// The numbers of subscriptions, and of writers in the filter.
    fn counts(monitor: &Monitor) -> (usize, usize) {
        let subscriptions = monitor.0.lock();
        (subscriptions.list.len(), subscriptions.writers.len())
    }

    #[test]
    fn a_dropped_table_leaves_no_subscription_and_no_filter_entry() {
        let monitor = idle_monitor();
        monitor.watch_table(TABLE, || {}).unwrap();
        let _other = monitor.manage(TABLE, || {}).unwrap();
        for _ in 0..3 {
            let table = monitor.manage(TABLE, || {}).unwrap();
            assert_eq!(counts(&monitor), (3, 2));
            drop(table);
            assert_eq!(counts(&monitor), (2, 1));
        }
    }

    #[test]
    fn a_shared_table_is_monitored_until_its_last_writer_is_dropped() {
        let monitor = idle_monitor();
        let first = monitor.manage(TABLE, || {}).unwrap();
        let second = monitor.share(&first).unwrap();
        drop(first);
        assert_eq!(counts(&monitor), (1, 1));
        drop(second);
        assert_eq!(counts(&monitor), (0, 0));
    }
}
