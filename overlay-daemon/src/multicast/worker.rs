//! Keeps the kernel's objects and the peers up to date. A pass reads all objects, and writes the differences.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use netlink::{Event, Handle};
use node_api::Problem;
use node_api::config::Config;
use tokio::net::UnixDatagram;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::MULTICAST_TABLE;
use super::exchange::Exchange;
use super::filter;
use super::forwarding::Forwarding;
use super::message::{Interest, Message, is_published};
use super::peers::{self, Reachable};
use super::port::{self, Links, Port};
use super::report::MulticastReport;
use crate::core::{State, publish};
use crate::membership::Membership;
use crate::nft::{KernelTable, ManagedTable, Monitor};
use crate::overlay::Report;
use crate::peers::{Channel, Datagram, Sockets};

const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Pods decide how often groups change, so each round is followed by a pause: a multiple of its duration, and some time for each datagram.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const PAUSE_FACTOR: u32 = 5;
const MAX_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_PER_DATAGRAM: Duration = Duration::from_micros(200);
/// The kernel joins this group on the bridge when forwarding is switched on there. No pod listens to it.
const SITE_ROUTERS: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 0, 2));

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

/// Fails only if a socket does.
async fn follow(
    config: &Config,
    state: &State,
    datagrams: &mut mpsc::Receiver<Datagram>,
) -> Result<Infallible, Problem> {
    let failed = |error| Problem::new("kernel", format!("cannot wait for events: {error}"));
    let mut monitor = netlink::Monitor::multicast()?;
    // Only for its readiness: `AsyncFd` has no safe constructor.
    let events = monitor.as_fd().try_clone_to_owned().map_err(failed)?;
    let events = UnixDatagram::from_std(events.into()).map_err(failed)?;
    let drift = Arc::new(Notify::new());
    let notify = Arc::clone(&drift);
    let tables = state.shared::<Monitor>();
    let mut worker = Worker {
        config,
        handle: Handle::new()?,
        table: tables.manage(MULTICAST_TABLE, move || notify.notify_one())?,
        output: state.output(),
        exchange: Exchange::default(),
        port: None,
        channel: state.shared(),
        sockets: Sockets::for_bursts()
            .map_err(|error| Problem::new("kernel", format!("cannot open a socket: {error}")))?,
        other_family: Vec::new(),
        members: None,
        links: None,
        has_adopted: false,
        next_pass: Instant::now(),
    };
    let (mut overlay, mut membership) = (state.watch::<Report>(), state.watch::<Membership>());
    overlay.mark_changed();
    membership.mark_changed();
    loop {
        let next_datagram = worker.exchange.next_datagram();
        tokio::select! {
            Ok(()) = overlay.changed() => {
                let report = overlay.borrow_and_update().clone();
                worker.set_overlay(&report)?;
            }
            Ok(()) = membership.changed() => worker.members = peers::members(&membership.borrow_and_update()),
            Some(datagram) = datagrams.recv() => worker.receive(&datagram),
            _ = events.readable() => {
                let mut is_idle = true;
                monitor.drain(|event| {
                    is_idle = false;
                    worker.handle_event(event);
                })?;
                if is_idle {
                    // This clears the readiness.
                    let _ = events.try_io(tokio::io::Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
                }
            }
            () = drift.notified() => worker.next_pass = Instant::now(),
            () = ticks::until(next_datagram) => {}
            () = ticks::until(Some(worker.next_pass)) => {}
        }
        let start = Instant::now();
        for _ in 0..datagrams.len() {
            if let Ok(datagram) = datagrams.try_recv() {
                worker.receive(&datagram);
            }
        }
        worker.pass_if_due();
        let sent = worker.send();
        let pause = start.elapsed() * PAUSE_FACTOR + PAUSE_PER_DATAGRAM * sent;
        sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

struct Worker<'a> {
    config: &'a Config,
    handle: Handle,
    table: KernelTable,
    output: watch::Sender<MulticastReport>,
    exchange: Exchange,
    /// `None` until the overlay has written its guards.
    port: Option<Port>,
    channel: Channel,
    sockets: Sockets,
    other_family: Vec<String>,
    members: Option<BTreeSet<IpAddr>>,
    links: Option<Links>,
    /// Whether the entries of an earlier daemon have been read.
    has_adopted: bool,
    next_pass: Instant,
}

impl Worker<'_> {
    fn set_overlay(&mut self, report: &Report) -> netlink::Result<()> {
        let port = Port::read(&mut self.handle, self.config)?;
        let (Some(port), Some(own_cidrs)) = (port, &report.programmed_cidrs) else {
            return Ok(());
        };
        let reachable = Reachable::new(&report.peers, own_cidrs, port.local);
        self.exchange
            .set_peers(&reachable.endpoints, Instant::now());
        if self.port != Some(port) || self.other_family != reachable.other_family {
            (self.port, self.other_family) = (Some(port), reachable.other_family);
            self.next_pass = Instant::now();
        }
        Ok(())
    }

    fn receive(&mut self, datagram: &Datagram) {
        if let Some(message) = Message::decode(&datagram.bytes) {
            self.exchange
                .receive(datagram.from.ip(), message, Instant::now());
        }
    }

    fn handle_event(&mut self, event: Event) {
        let is_relevant = match (event, self.links) {
            (Event::Neighbour(index), links) => links.is_some_and(|links| links.device == index),
            (Event::Link(index) | Event::Group(index), Some(links)) => {
                links.device == index || links.bridge.is_none_or(|bridge| bridge == index)
            }
            _ => true,
        };
        if is_relevant {
            self.next_pass = Instant::now();
        }
    }

    fn pass_if_due(&mut self) {
        self.exchange.expire(self.members.as_ref(), Instant::now());
        if !self.exchange.take_change() && self.next_pass > Instant::now() {
            return;
        }
        let result = self.pass();
        let delay = if result.is_ok() {
            RESYNC_INTERVAL
        } else {
            RETRY_DELAY
        };
        self.next_pass = Instant::now() + delay;
        match result {
            Ok(report) => publish(&self.output, report),
            // A link was deleted or a dump interrupted. The event of that change starts the next pass.
            Err(error) if self.links.take().is_some() && error.is_concurrent_change() => {}
            Err(error) => report_problem(&self.output, error.into()),
        }
    }

    fn pass(&mut self) -> netlink::Result<MulticastReport> {
        let Some(port) = self.port else {
            port::delete_if_renumbered(&mut self.handle, self.config)?;
            return Ok(MulticastReport::default());
        };
        if !self.table.is_intact() && !self.table.verify(filter::fill)? {
            self.table.replace(filter::fill)?;
        }
        self.links = port.apply(&mut self.handle, self.config)?;
        let Some(Links { device, bridge }) = self.links else {
            return Ok(MulticastReport::default());
        };
        let mdb = self.handle.mdb()?;
        let snooped = mdb.iter().filter(|entry| Some(entry.dev) == bridge);
        let groups = snooped.map(|entry| entry.group);
        let groups = groups.filter(|group| is_published(*group) && *group != SITE_ROUTERS);
        let groups: BTreeSet<_> = groups.collect();
        let count = groups.len();
        let own = Interest::of(groups);
        let wants_all = own == Interest::All;
        self.exchange.set_own(own, Instant::now());

        let observed = Forwarding::read(&mut self.handle, device, port, &mdb)?;
        if !std::mem::replace(&mut self.has_adopted, true) {
            self.exchange.adopt(observed.interests(), Instant::now());
            self.exchange.expire(self.members.as_ref(), Instant::now());
        }
        let interests = self.exchange.interests();
        Ok(MulticastReport {
            groups: count,
            wants_all,
            peers: interests.len(),
            delivery: observed.update(&mut self.handle, device, port, interests)?,
            other_family: self.other_family.clone(),
            problem: None,
        })
    }

    /// Returns the number of datagrams. An error has the same result as a lost one.
    fn send(&mut self) -> u32 {
        let (mut count, port) = (0, self.config.probe_port);
        for (to, bytes) in self.exchange.datagrams(Instant::now()) {
            if let source @ Some(_) = self.channel.overlay_address(to) {
                count += u32::from(self.sockets.try_send(source, (to, port).into(), &bytes));
            }
        }
        count
    }
}

fn report_problem(output: &watch::Sender<MulticastReport>, problem: Problem) {
    output.send_if_modified(|report| {
        let is_new = report.problem.as_ref() != Some(&problem);
        if is_new {
            warn!(%problem, "cannot set up multicast between nodes");
            report.problem = Some(problem);
        }
        is_new
    });
}
