//! The thread that reads the notifications of nftables for the whole process, and reports changes
//! by table.
//!
//! A feature subscribes to a *subject*: a managed table, or a table or chain of another writer. A
//! notification about the subject, or an overrun of the socket's queue, is *evidence* of a change.
//! The thread then checks the subject, at a limited rate, and calls the callback of the
//! subscription.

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
use crate::system::poll::wait_readable;

produces!(SharedLayer: Monitor);

/// The minimum time between two checks of a subject. This gap bounds the rate of repairs if another
/// program fights back.
const MIN_CHECK_GAP: Duration = Duration::from_millis(100);
/// The gap is as long as the check took, up to this bound, because drift has to be repaired within
/// a second.
const MAX_CHECK_GAP: Duration = Duration::from_millis(300);

/// The handle of the thread, which starts with the first subscription, in the network namespace of
/// that caller. Clones share it. Callbacks run on the thread, and must not block, subscribe, or own
/// a managed table.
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
    /// The evidence since the last check. A notification outweighs an overrun.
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
    /// A table of the daemon. Only this subject is compared with a dump.
    Managed(Arc<Expectation>),
    /// A chain in a table of another program.
    Chain(Table, &'static str),
    /// A table of the plugins.
    Table(Table),
}

impl Monitor {
    /// Opens a table. `on_drift` is called when the table has ceased to be intact because of
    /// another program. The subscription ends when the table, and each one that
    /// [shares](Self::share) it, has been dropped.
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

    /// Calls `on_change` when a table of the plugins may have been changed by another program than
    /// they.
    pub fn watch_table(
        &self,
        table: Table,
        on_change: impl Fn() + Send + 'static,
    ) -> netlink::Result<()> {
        self.subscribe(Subject::Table(table), Box::new(on_change))
    }

    /// Makes the kernel discard the notifications about the transactions of `table` while it
    /// exists, so that a large one cannot overrun the queue. All messages of a datagram belong to
    /// one transaction (`nft_commit_notify`, net/netfilter/nf_tables_api.c).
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

    /// The thread: reads the notifications, and checks the subjects for which there is evidence.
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

    /// Forgets a writer, and the subscription of its table if that has no other writer.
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

    /// Replaces the filter of the thread's socket, if the thread runs.
    fn attach_filter(&self) -> netlink::Result<()> {
        let Some(socket) = &self.socket else {
            return Ok(());
        };
        SockRef::from(socket)
            .attach_filter(&filter_program(&self.writers))
            .map_err(netlink::Error::io("filter the notifications of nftables"))
    }
}

/// A program in classic BPF that discards the notifications about the transactions of the writers,
/// and about those of the plugins, so that a new pod does not wake the thread.
fn filter_program(writers: &[OpenTable]) -> Vec<SockFilter> {
    /// The offset of `nlmsg_pid`, which has the port id of the socket that has sent the
    /// transaction.
    const SENDER_OFFSET: u32 = 12;
    /// The bits that the port ids of all plugins have in common.
    const PLUGIN_MASK: u32 = 0xffff_0000;
    // The result of the program is the number of bytes to keep.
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

    /// Checks the subject if there is evidence and the gap after the last check has passed. Reports
    /// a change.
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

    /// Whether the subscriber has to be told. A managed table that differs from its dump is marked
    /// as not intact. For the other subjects, the evidence is enough.
    fn detect_change(&self, handle: &mut Handle, evidence: Evidence) -> bool {
        let Self::Managed(expected) = self else {
            return true;
        };
        let table = expected.table.name;
        // A dump can be wrong while the kernel resizes a set. Without a notification, a second one
        // has to confirm the difference.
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
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use netlink::nft::Family;

    use super::*;

    const TABLE: Table = Table {
        family: Family::Inet,
        name: "test",
    };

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
