//! Keeps the kernel's objects and the peers up to date. A pass reads all objects, and writes the
//! differences.
//!
//! Each round of the loop handles an event, runs a pass if one is due, sends the due datagrams, and
//! pauses.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use netlink::link::MdbEntry;
use netlink::{Event, Handle};
use node_api::Problem;
use node_api::config::Config;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep};
use tracing::error;

use super::MULTICAST_TABLE;
use super::exchange::Exchange;
use super::filter;
use super::forwarding::Forwarding;
use super::message::{GroupMessage, Interest, is_published};
use super::peers::{self, Reachable};
use super::port::{self, LinkIndexes, MulticastPort};
use super::report::MulticastReport;
use crate::core::{State, publish};
use crate::membership::Membership;
use crate::nft::{KernelTable, ManagedTable, Monitor};
use crate::overlay::OverlayReport;
use crate::peers::{Channel, Datagram, Sockets};
use crate::system::readiness::Readiness;

/// The time between two passes if nothing changes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Pods control how often groups change, so rate-limit the loop: after each round, pause for a
/// multiple of its duration plus a little per datagram sent.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const PAUSE_FACTOR: u32 = 5;
const MAX_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_PER_DATAGRAM: Duration = Duration::from_micros(200);
/// The kernel joins this group on the bridge when forwarding is switched on there. No pod listens
/// to it.
const SITE_ROUTERS: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 0, 2));

/// The multicast thread's main task. After a failure, it reports the problem and starts over.
pub(super) async fn run(
    config: Config,
    state: State,
    mut datagrams: mpsc::Receiver<Datagram>,
) -> Infallible {
    loop {
        let Err(problem) = follow(&config, &state, &mut datagrams).await;
        report_problem(&state.output(), problem);
        sleep(RETRY_DELAY).await;
    }
}

/// Opens the sockets and runs the loop. Fails only if a socket does.
async fn follow(
    config: &Config,
    state: &State,
    datagrams: &mut mpsc::Receiver<Datagram>,
) -> Result<Infallible, Problem> {
    let mut monitor = netlink::Monitor::multicast()?;
    let readiness = Readiness::of(&monitor)
        .map_err(|error| Problem::new("kernel", format!("cannot wait for events: {error}")))?;
    let drift = Arc::new(Notify::new());
    let mut worker = MulticastWorker::new(config, state, Arc::clone(&drift))?;
    // Both receivers report their current value as the first change.
    let mut overlay = state.watch::<OverlayReport>();
    let mut membership = state.watch::<Membership>();
    loop {
        let next_datagram = worker.exchange.next_datagram();
        tokio::select! {
            Ok(()) = overlay.changed() => {
                let report = overlay.borrow_and_update().clone();
                worker.set_overlay(&report)?;
            }
            Ok(()) = membership.changed() => worker.members = peers::members(&membership.borrow_and_update()),
            Some(datagram) = datagrams.recv() => worker.receive(&datagram),
            // Socket errors surface in the read below.
            _ = readiness.wait() => {
                let mut is_idle = true;
                monitor.drain(|event| {
                    is_idle = false;
                    worker.handle_event(event);
                })?;
                // Clear readiness only once the socket was empty, so that no event is left waiting.
                if is_idle {
                    readiness.clear();
                }
            }
            () = drift.notified() => worker.next_pass = Instant::now(),
            () = ticks::until(next_datagram) => {}
            () = ticks::until(Some(worker.next_pass)) => {}
        }
        let pause = worker.finish_round(datagrams);
        sleep(pause).await;
    }
}

struct MulticastWorker<'a> {
    config: &'a Config,
    handle: Handle,
    table: KernelTable,
    output: watch::Sender<MulticastReport>,
    exchange: Exchange,
    /// The desired device; `None` until the overlay has written its guards.
    port: Option<MulticastPort>,
    channel: Channel,
    sockets: Sockets,
    reachable: Reachable,
    /// See [`peers::members`].
    members: Option<BTreeSet<IpAddr>>,
    /// The links that the last pass has found; `None` before the first pass, and after a failed
    /// one.
    links: Option<LinkIndexes>,
    /// Whether the entries of an earlier daemon have been read.
    has_adopted: bool,
    next_pass: Instant,
}

impl<'a> MulticastWorker<'a> {
    /// Opens the sockets. `drift` is notified when another program has changed the table.
    fn new(config: &'a Config, state: &State, drift: Arc<Notify>) -> Result<Self, Problem> {
        let tables = state.shared::<Monitor>();
        Ok(Self {
            config,
            handle: Handle::new()?,
            table: tables.manage(MULTICAST_TABLE, move || drift.notify_one())?,
            output: state.output(),
            exchange: Exchange::default(),
            port: None,
            channel: state.shared(),
            sockets: Sockets::for_bursts().map_err(|error| {
                Problem::new("kernel", format!("cannot open a socket: {error}"))
            })?,
            reachable: Reachable::default(),
            members: None,
            links: None,
            has_adopted: false,
            next_pass: Instant::now(),
        })
    }

    /// Takes the peers and the desired device from the overlay. Does nothing until the overlay has
    /// created its own device and completed a pass (shown by `programmed_cidrs`), because only then
    /// do its firewall rules guard the VXLAN port.
    fn set_overlay(&mut self, report: &OverlayReport) -> netlink::Result<()> {
        let Some(port) = MulticastPort::read(&mut self.handle, self.config)? else {
            return Ok(());
        };
        let Some(own_cidrs) = &report.programmed_cidrs else {
            return Ok(());
        };
        let reachable = Reachable::new(&report.peers, own_cidrs, port.local);
        self.exchange
            .set_peers(&reachable.endpoints, Instant::now());
        if self.port != Some(port)
            || self.reachable.other_family != reachable.other_family
            || self.reachable.encrypted != reachable.encrypted
        {
            self.port = Some(port);
            self.next_pass = Instant::now();
        }
        self.reachable = reachable;
        Ok(())
    }

    /// Passes a peer's datagram to the exchange. A malformed one is ignored.
    fn receive(&mut self, datagram: &Datagram) {
        if let Some(message) = GroupMessage::decode(&datagram.bytes) {
            self.exchange
                .receive(datagram.from.ip(), message, Instant::now());
        }
    }

    /// Schedules a pass if a kernel event may affect the device or the bridge.
    fn handle_event(&mut self, event: Event) {
        let is_relevant = match (event, self.links) {
            (Event::Neighbour(index), links) => links.is_some_and(|links| links.device == index),
            // While the bridge is missing, any link may be the new bridge.
            (Event::Link(index) | Event::Group(index), Some(links)) => {
                links.device == index || links.bridge.is_none_or(|bridge| bridge == index)
            }
            _ => true,
        };
        if is_relevant {
            self.next_pass = Instant::now();
        }
    }

    /// Takes the waiting datagrams, runs a pass if one is due, and sends. Returns the pause until
    /// the next round.
    fn finish_round(&mut self, datagrams: &mut mpsc::Receiver<Datagram>) -> Duration {
        let start = Instant::now();
        // Datagrams that arrive meanwhile wait for the next round.
        for _ in 0..datagrams.len() {
            // An error means that the queue is empty.
            if let Ok(datagram) = datagrams.try_recv() {
                self.receive(&datagram);
            }
        }
        self.run_pass_if_due();
        let sent = self.send();
        let pause = start.elapsed() * PAUSE_FACTOR + PAUSE_PER_DATAGRAM * sent;
        pause.clamp(MIN_PAUSE, MAX_PAUSE)
    }

    /// Runs a pass if its time has come or a peer's groups have changed, and publishes the result.
    fn run_pass_if_due(&mut self) {
        self.expire_groups();
        let have_groups_changed = self.exchange.take_change();
        if !have_groups_changed && self.next_pass > Instant::now() {
            return;
        }
        match self.run_pass() {
            Ok(report) => {
                self.next_pass = Instant::now() + RESYNC_INTERVAL;
                publish(&self.output, report);
            }
            Err(error) => {
                self.next_pass = Instant::now() + RETRY_DELAY;
                // Don't report a deleted link or an interrupted dump: the event for that change
                // triggers the next pass.
                let is_transient = self.links.is_some() && error.is_concurrent_change();
                self.links = None;
                if !is_transient {
                    report_problem(&self.output, error.into());
                }
            }
        }
    }

    /// Forgets the groups of the nodes that are silent, have left or need encryption.
    fn expire_groups(&mut self) {
        let is_member = |endpoint: &IpAddr| {
            let has_left = self
                .members
                .as_ref()
                .is_some_and(|all| !all.contains(endpoint));
            !has_left && !self.reachable.encrypted_endpoints.contains(endpoint)
        };
        self.exchange.expire(is_member, Instant::now());
    }

    /// Repairs the filter and the device, reads the local pods' groups, and programs the peers'
    /// groups.
    fn run_pass(&mut self) -> netlink::Result<MulticastReport> {
        let Some(port) = self.port else {
            port::delete_if_renumbered(&mut self.handle, self.config)?;
            return Ok(MulticastReport::default());
        };
        if !self.table.is_intact() {
            self.table.verify_or_replace(filter::fill)?;
        }
        self.links = port.apply(&mut self.handle, self.config)?;
        let Some(LinkIndexes { device, bridge }) = self.links else {
            return Ok(MulticastReport::default());
        };
        let mdb = self.handle.mdb()?;
        let groups = own_groups(&mdb, bridge);
        let group_count = groups.len();
        let own = Interest::of(groups);
        let wants_all = own == Interest::All;
        self.exchange.set_own(own, Instant::now());

        let observed = Forwarding::read(&mut self.handle, device, port, &mdb)?;
        // Use the previous daemon's entries until the peers answer, so that a restart doesn't
        // interrupt any stream.
        if !self.has_adopted {
            self.has_adopted = true;
            self.exchange.adopt(observed.interests(), Instant::now());
            self.expire_groups();
        }
        let interests = self.exchange.interests();
        let delivery = observed.update(&mut self.handle, device, port, interests)?;
        Ok(MulticastReport {
            groups: group_count,
            wants_all,
            peers: interests.len(),
            delivery,
            other_family: self.reachable.other_family.clone(),
            encrypted: self.reachable.encrypted.clone(),
            problem: None,
        })
    }

    /// Sends the datagrams that are due and returns how many were sent. A failed send is treated as
    /// loss and repeated later.
    fn send(&mut self) -> u32 {
        let mut count = 0;
        for (peer, bytes) in self.exchange.take_due_datagrams(Instant::now()) {
            // Peers recognise the sender by its address in the overlay. Without one, the datagram
            // counts as lost.
            let Some(source) = self.channel.overlay_address(peer) else {
                continue;
            };
            let destination = (peer, self.config.probe_port).into();
            let is_sent = self.sockets.try_send(Some(source), destination, &bytes);
            if is_sent {
                count += 1;
            }
        }
        count
    }
}

/// The groups with a listener on the bridge that peers need to know about.
fn own_groups(mdb: &[MdbEntry], bridge: Option<u32>) -> BTreeSet<IpAddr> {
    mdb.iter()
        .filter(|entry| Some(entry.dev) == bridge)
        .map(|entry| entry.group)
        .filter(|group| is_published(*group) && *group != SITE_ROUTERS)
        .collect()
}

/// Publishes a problem, and logs it unless it is the current one.
fn report_problem(output: &watch::Sender<MulticastReport>, problem: Problem) {
    output.send_if_modified(|report| {
        let is_new = report.problem.as_ref() != Some(&problem);
        if is_new {
            error!(%problem, "cannot set up multicast between nodes");
            report.problem = Some(problem);
        }
        is_new
    });
}
