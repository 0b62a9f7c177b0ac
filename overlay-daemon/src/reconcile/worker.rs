//! The reconciler's thread.
//!
//! ```text
//!                                  ┌──────┐
//!      ┌───────── new input ───────┤ WAIT ├─── kernel event, 30 s after a resync, ───┐
//!      │                           └──────┘    earlier if it was incomplete          │
//!      ▼                            ▲    ▲                                           ▼
//! ┌─────────────┐                   │    │                                      ┌────────┐
//! │ APPLY INPUT ├────── done ───────┘    └───────────────── done ───────────────┤ RESYNC │
//! └──┬──────────┘                                                               └──┬─────┘
//!    │      ▲                                                                      │  ▲
//!    │      └─────────────── new input; preempts a resync at most once ────────────┘  │
//!    └────────────────────── an error, or no cached kernel state ─────────────────────┘
//! ```
//!
//! *Apply input* compares the new desired state with the cached kernel state, which consists of the last resync and all
//! writes since. *Resync* first reads all of our kernel objects again. Input preempts a resync at most once, so that a flood
//! of input cannot prevent repairs.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::iter::repeat_n;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use netlink::{Event, Handle, nft};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::watch;
use tracing::{debug, debug_span, info, warn};

use super::{ReconcilerInput, Report, netlink_problem};
use crate::config::{Config, Encryption};
use crate::model::Problem;
use crate::model::names::TABLE;
use crate::model::view::View;
use crate::reconcile::diff::{self, Change};
use crate::reconcile::firewall::writer::FirewallWriter;
use crate::reconcile::kernel_events::{KernelEvents, Links};
use crate::reconcile::observed::Observed;
use crate::reconcile::plan::{AffectedKeys, Desired, Plan, changed_peers};
use crate::reconcile::tunnel_state::TunnelState;
use crate::reconcile::tunnels::{self, OwnKeys, Tunnels};
use crate::reconcile::underlay::Underlay;
use crate::reconcile::{closure, sysctls};
use crate::system::port_holder::{Protocol, free_udp_port, is_udp_port_free, port_holder};

/// The interval of resyncs without a reason, in case an event was lost.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after an incomplete resync.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two passes, so that a burst of events or inputs causes one pass.
const MIN_PASS_GAP: Duration = Duration::from_millis(50);
/// The gap after a resync is as long as the resync took, to limit the CPU usage during a flood of events. This is its upper
/// bound, because drift has to be repaired within a second.
const MAX_RESYNC_GAP: Duration = Duration::from_millis(200);
/// The delay until the first check for missing handshakes of WireGuard, which cause no event. It doubles with each check.
const HANDSHAKE_DELAY: Duration = Duration::from_millis(50);
/// After encryption was disabled, peers use the WireGuard devices until they have learned of it.
const TUNNEL_REMOVAL_DELAY: Duration = Duration::from_secs(20);
/// Up to this number, changes are logged one by one.
const MAX_LOGGED_CHANGES: usize = 8;
/// Limits the memory for requests, which the allocator would keep.
const MAX_ENCODED_CHANGES: usize = 1000;

pub(super) struct Worker {
    config: Config,
    route: Handle,
    nft: nft::Handle,
    events: KernelEvents,
    woken: UnixStream,
    inputs: watch::Receiver<Option<ReconcilerInput>>,
    input: Option<ReconcilerInput>,
    /// Whether `input` is still to be applied.
    is_input_new: bool,
    /// The cached kernel state: the last resync and all writes since.
    cached: Option<(Underlay, Observed)>,
    plan: Option<Plan>,
    /// The WireGuard devices; `None` if encryption is off.
    tunnels: Option<Tunnels>,
    /// When the devices of an earlier configuration are deleted; `None` if that is done, or if encryption is on.
    tunnel_removal: Option<Instant>,
    /// The time between the last two checks for missing handshakes.
    handshake_delay: Duration,
    /// Whether the last pass deleted objects that are not part of the desired state.
    deletes_stale: bool,
    uplink_index: Option<u32>,
    /// The interface indices of the VXLAN devices.
    vxlan_indices: [Option<u32>; 2],
    /// See [`Underlay::vxlan_port`].
    vxlan_port: u16,
    firewall: FirewallWriter,
    report: Report,
    reports: watch::Sender<Report>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResyncReason {
    Input,
    KernelEvent,
    Interval,
    Handshakes,
    Retry,
}

impl fmt::Display for ResyncReason {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Self::Input => "the cached kernel state does not suffice for the input",
            Self::KernelEvent => "kernel event",
            Self::Interval => "interval",
            Self::Handshakes => "handshakes are missing",
            Self::Retry => "the last resync was incomplete",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResyncOutcome {
    InSync,
    Incomplete,
    /// A new input has arrived.
    Preempted,
}

impl Worker {
    pub(super) fn new(
        config: Config,
        woken: UnixStream,
        inputs: watch::Receiver<Option<ReconcilerInput>>,
        reports: watch::Sender<Report>,
    ) -> netlink::Result<Self> {
        Ok(Self {
            vxlan_port: config.vxlan_port,
            tunnels: Tunnels::new(&config)?,
            tunnel_removal: (config.encryption == Encryption::Off)
                .then(|| Instant::now() + TUNNEL_REMOVAL_DELAY),
            handshake_delay: HANDSHAKE_DELAY,
            config,
            route: Handle::new()?,
            nft: nft::Handle::new()?,
            events: KernelEvents::new()?,
            woken,
            inputs,
            input: None,
            is_input_new: false,
            cached: None,
            plan: None,
            deletes_stale: false,
            uplink_index: None,
            vxlan_indices: [None; 2],
            firewall: FirewallWriter::default(),
            report: Report::default(),
            reports,
        })
    }

    pub(super) fn run(&mut self) -> ! {
        let start = Instant::now();
        let (mut resync_at, mut reason) = (start + RESYNC_INTERVAL, ResyncReason::Interval);
        let (mut earliest_resync, mut earliest_apply) = (start, start);
        let mut can_preempt = true;
        loop {
            let deadline = match self.is_input_new {
                true => resync_at.min(earliest_apply),
                false => resync_at,
            };
            match self.wait(deadline) {
                // The resync waits for the end of a burst of inputs.
                Ok(true) => {
                    let at = earliest_resync.max(earliest_apply);
                    if at < resync_at {
                        (resync_at, reason) = (at, ResyncReason::KernelEvent);
                    }
                }
                Ok(false) => {}
                Err(error) => warn!(%error, "cannot read kernel events"),
            }
            let now = Instant::now();
            if self.is_input_new && now >= earliest_apply {
                earliest_apply = now + self.min_gap();
                if !self.apply_input() {
                    (resync_at, reason) = (now, ResyncReason::Input);
                } else if self.lacks_handshakes() && now + self.handshake_delay < resync_at {
                    (resync_at, reason) = (now + self.handshake_delay, ResyncReason::Handshakes);
                }
            }
            if now < resync_at {
                continue;
            }
            let outcome = self.resync(reason, can_preempt);
            can_preempt = outcome != ResyncOutcome::Preempted;
            if !can_preempt {
                continue;
            }
            let end = Instant::now();
            earliest_resync = end + self.min_gap().max((end - now).min(MAX_RESYNC_GAP));
            (resync_at, reason) = match outcome {
                ResyncOutcome::InSync if self.lacks_handshakes() => {
                    self.handshake_delay = RESYNC_INTERVAL.min(self.handshake_delay * 2);
                    (end + self.handshake_delay, ResyncReason::Handshakes)
                }
                ResyncOutcome::InSync => (end + RESYNC_INTERVAL, ResyncReason::Interval),
                _ => (end + RETRY_DELAY, ResyncReason::Retry),
            };
        }
    }

    fn lacks_handshakes(&self) -> bool {
        self.report.lacks_handshakes.contains(&true)
    }

    /// The minimum time until the next pass. There is none while the nodes are unknown, because such passes write nothing.
    fn min_gap(&self) -> Duration {
        let input = self.input.as_ref();
        match input.is_some_and(|input| input.view.is_some()) {
            true => MIN_PASS_GAP,
            false => Duration::ZERO,
        }
    }

    /// Waits for the deadline, an input or a kernel event. Returns whether an event concerns our kernel objects.
    fn wait(&mut self, deadline: Instant) -> netlink::Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        // poll(2) counts in milliseconds: rounded down, it would return repeatedly in the last one.
        let left = left + Duration::from_millis(u64::from(!left.is_zero()));
        let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        let [routes, ruleset] = self.events.descriptors();
        let mut descriptors = [routes, ruleset, self.woken.as_fd()]
            .map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
        // The only expected error is EINTR, after which the caller waits again.
        let _ = poll(&mut descriptors, timeout);
        let tunnels = self.tunnels.as_ref().map(Tunnels::indices);
        let is_relevant = self.events.require_resync(Links {
            uplink: self.uplink_index,
            vxlan: self.vxlan_indices,
            tunnels: tunnels.unwrap_or_default(),
        })?;
        let mut bytes = [0; 64];
        while matches!((&self.woken).read(&mut bytes), Ok(1..)) {}
        if self.inputs.has_changed().unwrap_or(false) {
            self.input.clone_from(&self.inputs.borrow_and_update());
            self.is_input_new = true;
        }
        Ok(is_relevant && self.input.is_some())
    }

    /// Applies a new input against the cached kernel state. Returns false if this requires a resync.
    fn apply_input(&mut self) -> bool {
        self.is_input_new = false;
        let (input, cached) = (self.input.clone(), self.cached.take());
        let (Some(input), Some((underlay, observed))) = (input, cached) else {
            return false;
        };
        let Some(view) = &input.view else {
            return false;
        };
        let _span = debug_span!("pass", kind = "input", revision = input.revision).entered();
        let start = Instant::now();
        let mut problems = Vec::new();
        self.reconcile(&input, view, (underlay, observed, true), &mut problems);
        let is_done = problems.is_empty();
        if is_done {
            self.publish(input, problems, start);
        }
        is_done
    }

    /// Reads the kernel state and writes the differences, unless new input arrives and `can_preempt`.
    fn resync(&mut self, reason: ResyncReason, can_preempt: bool) -> ResyncOutcome {
        let Some(input) = self.input.clone() else {
            return ResyncOutcome::InSync;
        };
        let _span = debug_span!("pass", kind = "resync", revision = input.revision).entered();
        let start = Instant::now();
        self.is_input_new = false;
        let mut problems = Vec::new();
        if self.config.encryption == Encryption::Required {
            let closed = closure::apply(&mut self.route, &mut self.nft, &self.config);
            problems.extend(closed.err().map(|error| netlink_problem(&error)));
        }
        if self.tunnel_removal.is_some_and(|time| time <= start) {
            match tunnels::delete(&mut self.route) {
                Ok(_) => self.tunnel_removal = None,
                Err(error) => problems.push(netlink_problem(&error)),
            }
        }
        match Underlay::find(&mut self.route, &self.config) {
            Ok(underlay) => {
                self.uplink_index = Some(underlay.index);
                self.report.underlay = Some(underlay.clone());
                if let Some(view) = &input.view {
                    let can_preempt = can_preempt && self.cached.is_some();
                    let cached = self.cached.take();
                    let mut observed = cached.map(|(_, observed)| observed).unwrap_or_default();
                    let inputs = &self.inputs;
                    let continues = || !can_preempt || !inputs.has_changed().unwrap_or(false);
                    match observed.refresh(&mut self.route, continues) {
                        Ok(true) => {
                            let observed = (underlay, observed, false);
                            self.reconcile(&input, view, observed, &mut problems);
                        }
                        Ok(false) => {
                            debug!(%reason, duration = ?start.elapsed(), "resync preempted by new input");
                            self.cached = Some((underlay, observed));
                            return ResyncOutcome::Preempted;
                        }
                        Err(error) => problems.push(netlink_problem(&error)),
                    }
                }
            }
            // The kernel objects stay: they may be correct again when the uplink returns.
            Err(problem) => {
                (self.uplink_index, self.cached) = (None, None);
                self.report.underlay = None;
                problems.push(problem);
            }
        }
        debug!(%reason, duration = ?start.elapsed(), problems = problems.len(), "resync finished");
        match self.publish(input, problems, start) {
            true => ResyncOutcome::InSync,
            false => ResyncOutcome::Incomplete,
        }
    }

    /// Publishes the report of a pass. Returns whether the pass reached the desired state.
    fn publish(&mut self, input: ReconcilerInput, problems: Vec<Problem>, start: Instant) -> bool {
        if problems.is_empty() && input.view.is_some() {
            self.report.programmed_cidrs = Some(input.own.pod_cidrs);
        }
        self.report.problems = problems;
        self.report.passes += 1;
        let duration = start.elapsed().as_secs_f64();
        self.report.pass_durations.0.observe(duration);
        self.reports.send_replace(self.report.clone());
        self.report.problems.is_empty()
    }

    /// Plans for the input and writes the differences from the observed state. `is_in_sync` means that the observed state
    /// matched the previous plan, so that only the objects in which the plans differ have to be compared. The result
    /// becomes the cached kernel state, unless there was a problem.
    fn reconcile(
        &mut self,
        input: &ReconcilerInput,
        view: &Arc<View>,
        (mut underlay, observed, is_in_sync): (Underlay, Observed, bool),
        problems: &mut Vec<Problem>,
    ) {
        if self.plan.is_none() {
            self.keep_replaced_port(&observed);
        }
        underlay.vxlan_port = self.vxlan_port;
        underlay.findings = Arc::clone(&input.findings);
        if let (Some(tunnels), Some(keys)) = (&mut self.tunnels, &input.tunnel_keys) {
            if let Err(error) = tunnels.refresh(&mut self.route) {
                problems.push(netlink_problem(&error));
                return;
            }
            let state = tunnels.state(keys, &underlay, &self.config);
            underlay.tunnels = Some(Arc::new(state));
        }
        // Releasing thousands of nodes can wait until the kernel is updated.
        let _previous = self.plan.as_ref().map(Plan::view);
        let plan = Plan::update(self.plan.take(), view, &input.own, &underlay, &self.config);
        let is_in_sync = is_in_sync && self.deletes_stale == input.is_complete;
        let affected = plan.affected().filter(|_| is_in_sync);
        self.deletes_stale = input.is_complete;
        let desired = plan.desired();
        if let Some(state) = &underlay.tunnels {
            self.report_keys(state, desired);
        }
        let keys = input.tunnel_keys.as_ref();
        match self.write(desired, &underlay, keys, observed, affected, problems) {
            Ok(observed) if problems.is_empty() => self.cached = Some((underlay.clone(), observed)),
            Ok(_) => {}
            Err(error) => problems.push(netlink_problem(&error)),
        }
        problems.extend(sysctls::configure(&underlay, &self.config));
        if changed_peers(&self.report.peers, &desired.peers)
            .next()
            .is_some()
        {
            self.report.peers = Arc::new(desired.peers.clone());
        }
        self.plan = Some(plan);
    }

    fn report_keys(&mut self, state: &TunnelState, desired: &Desired) {
        let peers = || desired.tunnel_peers.values().map(|peer| peer.keys);
        let mut hasher = DefaultHasher::new();
        peers()
            .chain([state.own])
            .for_each(|keys| keys.hash(&mut hasher));
        self.report.keys_hash = hasher.finish();
        self.report.tunnel_keys = Some(state.own);
        self.report.has_rotating_peer = peers().any(|keys| keys.is_rotating());
        self.report.lacks_handshakes = state.lacks_handshakes(&desired.tunnel_peers);
    }

    /// Writes the differences and returns the resulting kernel state. Only `affected` objects are compared, if given.
    fn write(
        &mut self,
        desired: &Desired,
        underlay: &Underlay,
        keys: Option<&OwnKeys>,
        mut observed: Observed,
        mut affected: Option<&AffectedKeys>,
        problems: &mut Vec<Problem>,
    ) -> netlink::Result<Observed> {
        let changes = diff::devices(desired, &observed);
        if !changes.is_empty() {
            self.apply(&changes, desired, problems);
            observed = Observed::read(&mut self.route)?;
            affected = None;
        }
        if let (Some(tunnels), Some(keys)) = (&mut self.tunnels, keys) {
            let count = tunnels.write(
                &mut self.route,
                desired,
                (keys, underlay, &self.config),
                self.deletes_stale,
            )?;
            if count > 0 {
                self.handshake_delay = HANDSHAKE_DELAY;
                self.report.writes += count as u64;
                *self.report.changes.entry("wireguard").or_default() += count as u64;
            }
            observed.tunnels = tunnels.indices();
            self.report.replaced_tunnel_ports = tunnels.port_conflicts().cloned().collect();
        }
        self.vxlan_indices = [observed.index(0), observed.index(1)];
        if self.vxlan_indices[0].is_some() {
            let mut changes = diff::missing(desired, &observed, underlay.index, affected);
            if self.deletes_stale {
                changes.extend(diff::stale(desired, &observed, affected));
            }
            if self.apply(&changes, desired, problems) && affected.is_some() {
                self.events.expect(changes.iter().filter_map(Change::event));
            }
            for change in changes {
                change.record(&mut observed);
            }
        }
        match affected.filter(|_| self.deletes_stale) {
            Some(affected) => self.write_firewall_peers(desired, affected)?,
            None => self.write_firewall(desired)?,
        }
        Ok(observed)
    }

    /// Does not read the table. If another program has changed it, a resync follows.
    fn write_firewall_peers(
        &mut self,
        desired: &Desired,
        affected: &AffectedKeys,
    ) -> netlink::Result<()> {
        let mut transaction = nft::Transaction::new(TABLE);
        if desired
            .firewall
            .change_peers(affected.endpoints.iter(), &mut transaction)
        {
            self.nft.commit(&transaction)?;
            // One for each element, and one for the new generation.
            let count = affected.endpoints.len() + 1;
            self.events.expect(repeat_n(Event::Ruleset, count));
            self.count_firewall_writes(1);
            info!(table = TABLE.name, "nftables table updated");
        }
        Ok(())
    }

    fn write_firewall(&mut self, desired: &Desired) -> netlink::Result<()> {
        let (nft, is_complete) = (&mut self.nft, self.deletes_stale);
        let count = self.firewall.write(nft, &desired.firewall, is_complete)?;
        if count > 0 {
            self.count_firewall_writes(count as u64);
        }
        Ok(())
    }

    fn count_firewall_writes(&mut self, count: u64) {
        self.report.writes += count;
        *self.report.changes.entry("nftables").or_default() += count;
    }

    /// Selects another port for the VXLAN devices, which the next pass uses. Any user can hold the configured port.
    fn replace_port(&mut self) -> Problem {
        let cause = match free_udp_port() {
            Ok(port) => self.use_port(port),
            Err(error) => format!("the port is in use, and no other is free: {error}"),
        };
        let remedy = "stop that program, or set another port on all nodes";
        Problem::new("\"vxlan_port\"", cause).with_remedy(remedy)
    }

    /// Keeps the port that an earlier daemon has selected, while the configured one is not free.
    fn keep_replaced_port(&mut self, observed: &Observed) {
        let configured = self.config.vxlan_port;
        let mut links = observed.devices.iter().flat_map(|device| &device.link);
        let used = links.find_map(|link| Some(link.vxlan?.port));
        if let Some(port) = used.filter(|port| *port != configured && !is_udp_port_free(configured))
        {
            self.use_port(port);
        }
    }

    /// Uses this port instead of the configured one. The nftables table changes the packets, so that the peers do not notice this. Returns
    /// the reason.
    fn use_port(&mut self, port: u16) -> String {
        let configured = self.config.vxlan_port;
        let holder = port_holder(Protocol::Udp, configured);
        let text = format!("{holder} holds UDP port {configured}: this node uses port {port}");
        warn!("{text}");
        self.vxlan_port = port;
        self.report.replaced_port = Some(text.clone());
        text
    }

    /// Returns whether the kernel has executed each change.
    fn apply(
        &mut self,
        changes: &[Change],
        desired: &Desired,
        problems: &mut Vec<Problem>,
    ) -> bool {
        if changes.is_empty() {
            return true;
        }
        let mut result = Ok(());
        for batch in changes.chunks(MAX_ENCODED_CHANGES) {
            let requests = batch.iter().map(|change| change.request(desired));
            result = result.and(self.route.execute(requests.collect()));
        }
        match &result {
            Ok(()) => {}
            // The kernel deleted the object together with one that it depended on, such as a route with its nexthop.
            Err(error) if error.is_not_found() => {}
            Err(error)
                if error.errno() == Some(Errno::EEXIST)
                    && changes
                        .iter()
                        .any(|change| matches!(change, Change::CreateDevice(_))) =>
            {
                let remedy = "another VXLAN device uses this VNI: remove it, or set \"vni\" to another one on all nodes";
                problems.push(Problem::new("kernel", error).with_remedy(remedy));
            }
            // The device opens its port when it is set up.
            Err(error) if error.errno() == Some(Errno::EADDRINUSE) => {
                problems.push(self.replace_port());
            }
            Err(error) => problems.push(netlink_problem(error)),
        }
        match changes.len() {
            ..=MAX_LOGGED_CHANGES => changes
                .iter()
                .for_each(|change| info!(%change, "kernel object changed")),
            count => info!(count, "kernel objects changed"),
        }
        self.report.writes += changes.len() as u64;
        for change in changes {
            *self.report.changes.entry(change.kind()).or_default() += 1;
        }
        result.is_ok()
    }
}
