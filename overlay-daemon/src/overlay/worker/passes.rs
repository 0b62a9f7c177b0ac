//! Runs the reconciler's passes against the real kernel.
//!
//! There are two kinds of pass. *Apply input* compares the new desired state with the cached kernel
//! state: the result of the last resync plus all writes since. *Resync* first rereads all of our
//! links, addresses and routes.
//!
//! Throughout this file, `affected` lists the objects that differ from the previous plan. `None`
//! means that all objects are compared.

use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::netlink_problem;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::tunnels::EncryptionMode;
use node_api::view::View;
use node_host::tables::TABLE;
use tokio::sync::watch;
use tracing::{debug, debug_span, warn};

use super::inbox::Inbox;
use super::kernel_events::{KernelEvents, OverlayLinks};
use super::links::{self, LinkTracker};
use super::reporter::Reporter;
use super::schedule::{PassOutcome, Resync};
use super::standby;
use super::untrusted::{Pass, Untrusted};
use super::vxlan_port::VxlanPort;
use super::{Host, Wakeup, changes};
use crate::core::State;
use crate::membership::Role;
use crate::nft::{KernelTable, Monitor};
use crate::overlay::diff::{self, Change};
use crate::overlay::exits::Exits;
use crate::overlay::firewall::Firewall;
use crate::overlay::firewall::forward::ForwardRules;
use crate::overlay::firewall::writer::TableWriter;
use crate::overlay::forwarding::{self, HostForwarding};
use crate::overlay::observed::Observed;
use crate::overlay::offloads::{OffloadedLinks, Offloads};
use crate::overlay::plan::{AffectedKeys, Desired, Plan};
use crate::overlay::stale::StaleObjects;
use crate::overlay::subnet_routes::{OwnState, SubnetRoutes};
use crate::overlay::underlay::Underlay;
use crate::overlay::wireguard::devices::DesiredTunnels;
use crate::overlay::wireguard::encryption::Encryptor;
use crate::overlay::wireguard::node_routes;
use crate::overlay::wireguard::state::TunnelState;
use crate::overlay::{ReconcilerInput, RouteCache, routing_rules, sysctls, uplink};
use crate::system::pod_links::recorded_gate_programs;
use crate::system::poll::wait_readable;
use crate::system::vpn::is_vpn;

const NFTABLES: &str = "nftables";
/// A placeholder for the uplink's name, used while no interface has an address that matches the
/// `underlay` setting.
const UNKNOWN_UPLINK: &str = "heddle-unknown";

pub(super) struct KernelHost {
    config: Config,
    mode: EncryptionMode,
    inbox: Inbox,
    events: KernelEvents,
    route: Handle,
    /// Flushes the fast path's route cache.
    cache: RouteCache,
    table: TableWriter<KernelTable>,
    forward: ForwardRules,
    forwarding: HostForwarding<KernelTable>,
    subnet_routes: SubnetRoutes,
    links: LinkTracker,
    encryptor: Encryptor,
    untrusted: Untrusted,
    vxlan_port: VxlanPort,
    role: watch::Receiver<Role>,
    /// The kernel state from the last resync plus all writes since. `None` after a problem.
    cached: Option<KernelState>,
    plan: Option<Plan>,
    /// What the last pass did with objects that are not part of the desired state.
    stale: StaleObjects,
    vxlan_indices: [Option<u32>; 2],
    bridge_index: Option<u32>,
    offloads: Offloads,
    reporter: Reporter,
}

struct KernelState {
    underlay: Underlay,
    observed: Observed,
}

/// Which objects a pass compares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// Only the objects that differ between the plans. Valid when the kernel state matches the
    /// previous plan.
    Changed,
}

impl KernelHost {
    pub fn new(config: Config, state: &State, inbox: Inbox) -> netlink::Result<Self> {
        let monitor = &state.shared::<Monitor>();
        Ok(Self {
            mode: state.encryption(),
            encryptor: Encryptor::new(&config, state.encryption(), monitor, inbox.on_drift())?,
            untrusted: Untrusted::new(&config, state),
            route: Handle::new()?,
            cache: state.shared(),
            events: KernelEvents::new(&config)?,
            table: TableWriter::new(monitor.manage(TABLE, inbox.on_drift())?),
            forward: ForwardRules::new(monitor, inbox.on_host_change())?,
            forwarding: HostForwarding::new(
                monitor.manage(forwarding::TABLE, inbox.on_host_change())?,
            ),
            vxlan_port: VxlanPort::new(config.vxlan_port),
            role: state.watch(),
            subnet_routes: SubnetRoutes::default(),
            links: LinkTracker::new(&config, state),
            cached: None,
            plan: None,
            stale: StaleObjects::Keep,
            vxlan_indices: [None; 2],
            bridge_index: None,
            offloads: Offloads::default(),
            reporter: Reporter::new(state),
            config,
            inbox,
        })
    }
}

impl Host for KernelHost {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wait(&mut self, deadline: Instant) -> Wakeup {
        wait_readable([self.events.as_fd(), self.inbox.as_fd()], Some(deadline));
        let underlay = self.reporter.draft.underlay.as_ref();
        let links = OverlayLinks {
            uplink: underlay.map(|underlay| underlay.index),
            bridge: self.bridge_index,
            vxlan: self.vxlan_indices,
            tunnels: self.encryptor.indices(),
        };
        let mut wakeup = self.inbox.take();
        if let Err(error) = self.events.read(links, &mut wakeup) {
            warn!(%error, "cannot read kernel events");
        }
        if let Some(stopped) = wakeup.stop.take() {
            if let Err(error) = links::unpin_fdb(&mut self.route) {
                warn!(%error, "cannot remove the VPNs from the FDB entries");
            }
            drop(stopped);
            loop {
                std::thread::park();
            }
        }
        wakeup.has_drift = wakeup.has_drift || self.concerns_pins(&wakeup);
        if wakeup.may_have_new_exits && !wakeup.has_drift {
            wakeup.has_drift = self.have_exits_changed();
        }
        wakeup
    }

    fn apply_input(&mut self, input: &ReconcilerInput) -> PassOutcome {
        let Some(state) = self.cached.take() else {
            return PassOutcome::Incomplete;
        };
        let Some(view) = &input.view else {
            return PassOutcome::Incomplete;
        };
        // A change in the known addresses may select another uplink, which takes a resync.
        if input.known_addresses != self.reporter.draft.known_addresses {
            return PassOutcome::Incomplete;
        }
        let _span = debug_span!("pass", kind = "input", revision = input.revision).entered();
        let start = Instant::now();
        self.reconcile(input, view, state, Scope::Changed);
        // This comes last, because a new peer can be reached without it.
        let count = self.write_subnet_routes(input);
        self.events.expect_reject_routes(count);
        if !self.reporter.problems.is_empty() {
            // The resync that follows will report any problems that persist.
            self.reporter.problems.clear();
            return PassOutcome::Incomplete;
        }
        self.reporter.finish_pass(input, start);
        self.outcome()
    }

    fn resync(&mut self, input: &ReconcilerInput, resync: Resync) -> PassOutcome {
        let _span = debug_span!("pass", kind = "resync", revision = input.revision).entered();
        let start = Instant::now();
        let reason = resync.reason;
        self.write_barriers();
        self.reporter.draft.known_addresses = input.known_addresses.clone();
        self.subnet_routes.forget_kernel_state();
        match Underlay::select(&mut self.route, &self.config, &input.known_addresses) {
            Ok(mut underlay) => {
                underlay.tunnels = self.mode.has_tunnels().then(Arc::default);
                self.reporter.draft.underlay = Some(underlay.clone());
                let progress = self.read_and_reconcile(input, underlay, resync);
                if progress.is_break() {
                    debug!(%reason, duration = ?start.elapsed(), "resync preempted by new input");
                    self.reporter.problems.clear();
                    return PassOutcome::Preempted;
                }
            }
            // Leave the kernel objects in place: they may be correct again when the uplink returns.
            Err(problem) => {
                self.reporter.draft.underlay = None;
                self.cached = None;
                self.reporter.problems.push(problem);
                self.restore_table();
                // Without a plan, a Kubernetes node may belong to another pod network.
                if self.plan.is_some() || self.config.membership != MembershipKind::Kubernetes {
                    self.write_subnet_routes(input);
                }
                let written = self.serve_local_pods(input);
                self.reporter.problems.extend(written.err());
            }
        }
        let problems = self.reporter.problems.len();
        debug!(%reason, duration = ?start.elapsed(), problems, "resync finished");
        self.reporter.finish_pass(input, start);
        if problems > 0 {
            return PassOutcome::Incomplete;
        }
        self.encryptor.back_off_checks();
        self.outcome()
    }

    fn adapt_to_host(&mut self) {
        let Some(plan) = self.plan.take() else { return };
        let writes = self.reporter.draft.writes;
        if let Err(problem) = self.write_for_host(&plan.desired().firewall) {
            // The resync reports the problem if it persists.
            debug!(%problem, "cannot adapt to a change of the host");
            let request_resync = self.inbox.on_drift();
            request_resync();
        }
        self.plan = Some(plan);
        if self.reporter.draft.writes != writes {
            self.reporter.publish();
        }
    }
}

impl KernelHost {
    /// Returns the outcome for a pass that had no problems.
    fn outcome(&self) -> PassOutcome {
        let delays = [self.encryptor.check_delay(), self.untrusted.check_delay()];
        let delay = delays.into_iter().flatten().min();
        delay.map_or(PassOutcome::InSync, PassOutcome::AwaitsTunnels)
    }

    /// Whether the [`Exits`] have changed since the last pass. Also returns true if they cannot be
    /// read, so that a resync runs and reports the error.
    fn have_exits_changed(&mut self) -> bool {
        self.reporter
            .draft
            .underlay
            .as_ref()
            .is_some_and(|underlay| {
                let exits = Exits::read(&mut self.route, &self.config, &underlay.name);
                !exits.is_ok_and(|exits| exits == underlay.exits)
            })
    }

    /// Whether the events may have changed which peers are routed through a VPN.
    fn concerns_pins(&mut self, wakeup: &Wakeup) -> bool {
        if !self.links.links().vpns.is_empty() {
            return wakeup.has_host_changed;
        }
        // A link that cannot be read has been deleted, or is examined by the next resync.
        let is_vpn = |index: &u32| matches!(self.route.link_by_index(*index), Ok(Some(link)) if is_vpn(&link));
        wakeup.rerouted_links.iter().any(is_vpn)
    }

    /// Returns the number of changed routes.
    fn write_subnet_routes(&mut self, input: &ReconcilerInput) -> usize {
        let underlay = self.reporter.draft.underlay.as_ref();
        let plan = self.plan.as_ref();
        let own = OwnState {
            endpoints: underlay.map_or(&[][..], |underlay| &underlay.endpoints),
            is_restricted: self.links.is_restricted(),
            withheld: plan.map(|plan| &plan.desired().withheld_subnets),
        };
        match self
            .subnet_routes
            .write(&mut self.route, &self.config, input, own)
        {
            Ok(written) => {
                self.reporter.draft.own_changes += u64::from(written.has_new_subnets);
                self.reporter.count_writes("route", written.count);
                written.count
            }
            Err(error) => {
                self.note_error(Err(error));
                0
            }
        }
    }

    fn write_barriers(&mut self) {
        let peers = self.untrusted.peers();
        let written = self
            .encryptor
            .write_barriers(&mut self.route, &self.config, peers);
        self.note_error(written);
    }

    /// Writes the state that depends on other programs: FORWARD rules, the redirect and forwarding
    /// sysctls, and routing rules.
    fn write_for_host(&mut self, firewall: &Firewall) -> Result<(), Problem> {
        self.bridge_index = self.route.link(&self.config.bridge)?.map(|link| link.index);
        let count = self.forward.write(firewall);
        self.reporter.count_writes(NFTABLES, count);
        let ranges = firewall.routed_ranges();
        sysctls::stop_redirects(&self.config, &ranges);
        self.write_forwarding(ranges.clone())?;
        let count = routing_rules::write(&mut self.route, &ranges)?
            + node_routes::write_rules(&mut self.route, &self.config, self.mode)?;
        self.reporter.count_writes("route", count);
        Ok(())
    }

    /// Enables forwarding for these ranges, even if the configured uplink is missing.
    fn write_forwarding(&mut self, mut ranges: Vec<IpNetwork>) -> Result<(), Problem> {
        let uplink = if let Some(underlay) = &self.reporter.draft.underlay {
            &underlay.name
        } else if let Some(name) = dispensable_uplink(&self.config) {
            // Enabling IPv6 forwarding would make an interface that is still waiting for its first
            // router advertisement ignore it.
            if !uplink::has_ipv6_default_route(&mut self.route)? {
                ranges.retain(IpNetwork::is_ipv4);
            }
            name
        } else {
            return Ok(());
        };
        let count = self
            .forwarding
            .write(&mut self.route, &self.config, uplink, &ranges)?;
        self.reporter.count_writes(NFTABLES, count);
        Ok(())
    }

    /// Reads our kernel objects and writes all differences. Returns `Break` if new input preempts
    /// the dumps. Writes no paths while the nodes are unknown, and nothing on [standby].
    fn read_and_reconcile(
        &mut self,
        input: &ReconcilerInput,
        underlay: Underlay,
        resync: Resync,
    ) -> ControlFlow<()> {
        let Some(view) = &input.view else {
            self.write_subnet_routes(input);
            return ControlFlow::Continue(());
        };
        if let Some(problem) = standby::problem(&self.role, &mut self.route, &self.config) {
            self.reporter.problems.push(problem);
            self.cached = None;
            self.plan = None;
            let deleted = self.table.delete();
            self.note_error(deleted);
            return ControlFlow::Continue(());
        }
        self.write_subnet_routes(input);
        // New input can only be applied against a cached state. Without one, there is no point in
        // interrupting the resync.
        let is_preemptible = resync.is_preemptible && self.cached.is_some();
        let observed = self
            .cached
            .take()
            .map(|cached| cached.observed)
            .unwrap_or_default();
        let mut state = KernelState { underlay, observed };
        let continues = || !(is_preemptible && self.inbox.has_input());
        match state.observed.refresh(&mut self.route, continues) {
            Ok(true) => {
                self.reconcile(input, view, state, Scope::All);
                self.write_subnet_routes(input);
            }
            Ok(false) => {
                self.cached = Some(state);
                return ControlFlow::Break(());
            }
            Err(error) => self.note_error(Err(error)),
        }
        ControlFlow::Continue(())
    }

    /// Repairs the nftables table from the last plan, because the guards are needed even without an
    /// uplink.
    fn restore_table(&mut self) {
        let Some(plan) = &self.plan else { return };
        if standby::yields_to_rival(&mut self.route, plan.desired(), &self.config) {
            return;
        }
        let written = self.table.write(&plan.desired().firewall, self.stale);
        match written {
            Ok(count) => self.reporter.count_writes(NFTABLES, count),
            Err(error) => self.note_error(Err(error)),
        }
    }

    /// Sets up masquerading, guards and forwarding if the configured uplink has been missing since
    /// the daemon started. Pods can then reach the outside through the host's other interfaces.
    /// Without a configured uplink, this happens only if the gate waits for the table.
    fn serve_local_pods(&mut self, input: &ReconcilerInput) -> Result<(), Problem> {
        if self.plan.is_some() || input.own.pod_cidrs.is_empty() {
            return Ok(());
        }
        let name = match dispensable_uplink(&self.config) {
            Some(name) => name,
            None if awaits_table(&mut self.route, &self.config)? => UNKNOWN_UPLINK,
            None => return Ok(()),
        };
        // Any VXLAN devices at this point were created by a previous daemon.
        let endpoints = uplink::current_endpoints(&mut self.route)?;
        let exits = Exits::read(&mut self.route, &self.config, name)?;
        let firewall = Firewall::without_uplink(&input.own, name, exits, &self.config, self.mode);
        // Keep the previous daemon's table, if any: it was written while the uplink existed.
        if endpoints.is_empty() || is_table_missing() {
            let count = self.table.write(&firewall, StaleObjects::Keep)?;
            self.reporter.count_writes(NFTABLES, count);
        }
        self.write_for_host(&firewall)
    }

    /// Plans for the input and writes the differences. The result becomes the cached kernel state,
    /// unless there was a problem.
    fn reconcile(
        &mut self,
        input: &ReconcilerInput,
        view: &Arc<View>,
        mut state: KernelState,
        scope: Scope,
    ) {
        if let Err(error) = self.complete_underlay(input, view, &mut state) {
            return self.note_error(Err(error));
        }
        // Keep the old view alive, so that it is freed after the netlink writes.
        let _previous = self.plan.as_ref().map(Plan::view);
        let plan = self.update_plan(input, view, &mut state);
        let stale = input.stale_objects();
        // When we first start deleting stale objects, all objects must be compared once.
        let is_incremental = scope == Scope::Changed && stale == self.stale;
        let affected = if is_incremental {
            plan.affected()
        } else {
            None
        };
        self.reporter.draft.own_changes += u64::from(stale != self.stale);
        self.stale = stale;
        let written = self.write(input, plan.desired(), &mut state, affected);
        self.note_error(written);
        let deleted = self.encryptor.delete_leftovers(&mut self.route, stale);
        self.note_error(deleted);

        // The remaining steps don't touch any cached objects, so their problems don't invalidate
        // the cached kernel state.
        let is_in_sync = self.reporter.problems.is_empty();
        let sysctl_problems = sysctls::configure(&self.config);
        self.reporter.problems.extend(sysctl_problems);
        // A change of peers alone does not affect these writes.
        if affected.is_none() {
            let written = self.write_for_host(&plan.desired().firewall);
            self.reporter.problems.extend(written.err());
        }
        self.reporter.set_peers(&plan.desired().peers);
        self.reporter.draft.has_untrusted_peers = !plan.desired().untrusted_subnets.is_empty();
        self.reporter.draft.small_mtu = state.underlay.small_mtu(
            state.underlay.overlay_mtu(),
            &input.own.pod_cidrs,
            self.config.membership,
        );
        self.reporter.draft.replaced_port = self.vxlan_port.conflict();
        if let Some(tunnels) = &state.underlay.tunnels {
            let peers = &plan.desired().tunnel_peers;
            self.reporter.draft.tunnels = Some(self.encryptor.summarize(tunnels, peers));
        }
        self.cached = is_in_sync.then_some(state);
        self.plan = Some(plan);
    }

    /// Updates the plan from `input`, and advances the handovers. Also writes the barriers if they
    /// have to change.
    fn update_plan(
        &mut self,
        input: &ReconcilerInput,
        view: &Arc<View>,
        state: &mut KernelState,
    ) -> Plan {
        let Self {
            config, untrusted, ..
        } = self;
        let own = &input.own;
        state.underlay.handovers = untrusted.handovers();
        let mut plan = Plan::update(self.plan.take(), view, own, &state.underlay, config);
        let pass = Pass {
            config,
            own,
            view,
            desired: plan.desired(),
            underlay: &state.underlay,
            observed: &state.observed,
        };
        let has_new_handovers = untrusted.advance(pass);
        let has_new_barriers = untrusted.remember(pass);
        if has_new_handovers {
            state.underlay.handovers = untrusted.handovers();
            plan = Plan::update(None, view, own, &state.underlay, config);
        }
        if has_new_barriers {
            self.write_barriers();
        }
        plan
    }

    /// Fills in the plan's other inputs in `underlay`: the VXLAN port, the probe findings, the
    /// plain links and the WireGuard state.
    fn complete_underlay(
        &mut self,
        input: &ReconcilerInput,
        view: &View,
        KernelState { underlay, observed }: &mut KernelState,
    ) -> netlink::Result<()> {
        // On the first pass, keep any fallback port that a previous daemon selected.
        if self.plan.is_none() {
            self.vxlan_port.adopt(observed);
        }
        underlay.vxlan_port = self.vxlan_port.current();
        underlay.findings = Arc::clone(&input.findings);
        let has_new_links =
            self.links
                .update(&mut self.route, &self.config, input, view, underlay)?;
        underlay.plain_links = Arc::clone(self.links.links());
        if has_new_links {
            // These routes must be in place before a peer's route is withdrawn.
            self.write_subnet_routes(input);
        }
        let report = &mut self.reporter.draft;
        report.own_changes += u64::from(has_new_links);
        report.may_have_pins |= !underlay.plain_links.vpns.is_empty();
        report.address_test.clone_from(self.links.test());
        if let Some(key) = &input.tunnel_key {
            let state = TunnelState {
                own: key.public(),
                has_ipv6: underlay.tunnels_have_ipv6(&self.config),
                transit: input.transit.clone(),
                detours: Arc::clone(&input.detours),
                ..TunnelState::default()
            };
            let state = self.encryptor.with_handshakes(&mut self.route, state)?;
            underlay.tunnels = Some(Arc::new(state));
            observed.tunnels = self.encryptor.indices();
        }
        Ok(())
    }

    /// Writes the differences, and records them in the kernel state. Only `affected` objects are
    /// compared, if given.
    fn write(
        &mut self,
        input: &ReconcilerInput,
        desired: &Desired,
        KernelState { underlay, observed }: &mut KernelState,
        mut affected: Option<&AffectedKeys>,
    ) -> netlink::Result<()> {
        let forbidden =
            diff::forbidden_routes(desired, observed, &underlay.handovers, underlay.index);
        if !forbidden.is_empty() {
            self.execute(&forbidden, desired);
            for change in forbidden {
                change.record(observed);
            }
            affected = None;
        }
        let changes = diff::devices(desired, observed, self.stale);
        if !changes.is_empty() {
            // A VXLAN device accepts packets from anybody, so write the guards before changing the
            // devices.
            if !standby::yields_to_rival(&mut self.route, desired, &self.config) {
                let count = self.table.write(&desired.firewall, self.stale)?;
                self.reporter.count_writes(NFTABLES, count);
            }
            // The result can be ignored: `execute` records failures as problems, and the dump below
            // shows what was written.
            self.execute(&changes, desired);
            sysctls::prepare_new_device(&self.config);
            *observed = Observed::read(&mut self.route)?;
            affected = None;
        }
        self.write_tunnels(input, desired, underlay, observed)?;
        self.vxlan_indices = [observed.index(0), observed.index(1)];
        let links = OffloadedLinks {
            uplink: underlay.index,
            devices: self.vxlan_indices,
        };
        self.offloads.configure(&mut self.route, links);
        // The first VXLAN device always has to exist. If it is missing, the paths wait for a later
        // pass.
        if self.vxlan_indices[0].is_some() {
            let count = self.table.write_new_detours(&desired.firewall)?;
            self.reporter.count_writes(NFTABLES, count);
            self.write_paths(desired, underlay.index, observed, affected);
        }
        if affected.is_none() {
            // Write the routing rules before the nftables table. The table marks packets for the
            // tunnel, and would drop them if no rule routed them there.
            let count = node_routes::write_rules(&mut self.route, &self.config, self.mode)?;
            self.reporter.count_writes("route", count);
        }
        if self.vxlan_indices[0].is_none()
            && standby::yields_to_rival(&mut self.route, desired, &self.config)
        {
            return self.table.delete();
        }
        let firewall = &desired.firewall;
        let count = match affected {
            Some(affected) => self
                .table
                .write_peers(firewall, &affected.endpoints, self.stale)?,
            None => self.table.write(firewall, self.stale)?,
        };
        // Flush the fast path's cache. Otherwise the fast path would keep forwarding plain packets
        // that the updated table refuses.
        if count > 0 && self.mode.has_tunnels() {
            self.cache.flush();
        }
        self.reporter.count_writes(NFTABLES, count);
        Ok(())
    }

    /// Writes the WireGuard devices, if the node has tunnels, and records their indices in
    /// `observed`.
    fn write_tunnels(
        &mut self,
        input: &ReconcilerInput,
        desired: &Desired,
        underlay: &Underlay,
        observed: &mut Observed,
    ) -> netlink::Result<()> {
        let Some((key, state)) = input.tunnel_key.as_ref().zip(underlay.tunnels.as_deref()) else {
            return Ok(());
        };
        let tunnels = DesiredTunnels {
            config: &self.config,
            key,
            state,
            peers: &desired.tunnel_peers,
            addresses: desired.devices.first().map(|device| &device.addresses),
            mtu: underlay.tunnel_mtu(),
            relayed_mtu: underlay.relayed_mtu(),
            stale: self.stale,
        };
        let count = self.encryptor.write(&mut self.route, &tunnels)?;
        self.reporter.count_writes("wireguard", count);
        observed.tunnels = self.encryptor.indices();
        Ok(())
    }

    /// Writes the addresses, FDB entries, neighbours, nexthops and routes, and records them in
    /// `observed`. `uplink` is an interface index.
    fn write_paths(
        &mut self,
        desired: &Desired,
        uplink: u32,
        observed: &mut Observed,
        affected: Option<&AffectedKeys>,
    ) {
        let mut changes = diff::missing(desired, observed, uplink, affected);
        if self.stale == StaleObjects::Delete {
            changes.extend(diff::stale(desired, observed, affected));
        }
        let is_executed = self.execute(&changes, desired);
        // Expect the events from an incremental write, so that they don't trigger a resync. Events
        // from other writes count as drift.
        if is_executed && affected.is_some() {
            self.events.expect(changes.iter().filter_map(Change::event));
        }
        // Failed changes are recorded too: after a harmful error, `reconcile` discards the whole
        // state.
        for change in changes {
            change.record(observed);
        }
    }

    /// Sends the changes to the kernel and counts them. Returns whether all of them succeeded.
    /// Errors that aren't harmless are added to the current pass's problems.
    fn execute(&mut self, changes: &[Change], desired: &Desired) -> bool {
        let deletes_fdb_entry = changes
            .iter()
            .any(|change| matches!(change, Change::DeleteFdb(_)));
        let result = if deletes_fdb_entry {
            // Flush the route cache after the new routes exist, but before deleting the objects
            // that the old routes refer to. `diff::stale` puts those deletions at the end of the
            // list.
            let deletions = changes
                .iter()
                .rev()
                .take_while(|change| deletes_device_object(change))
                .count();
            let (first, rest) = changes.split_at(changes.len() - deletions);
            let first_result = changes::execute(&mut self.route, first, desired);
            self.cache.flush();
            let rest_result = changes::execute(&mut self.route, rest, desired);
            first_result.and(rest_result)
        } else {
            let result = changes::execute(&mut self.route, changes, desired);
            // Flush the fast path's cache if a peer has moved to WireGuard or lost its route.
            // Otherwise the fast path would keep sending that peer's packets unencrypted.
            let deletes_route = changes
                .iter()
                .any(|change| matches!(change, Change::DeleteRoute(_)));
            if deletes_route || self.mode.has_tunnels() && changes.iter().any(moves_traffic) {
                self.cache.flush();
            }
            result
        };
        for change in changes {
            self.reporter.count_writes(change.kind(), 1);
        }
        if let Err(error) = &result {
            let problem = changes::diagnose(error, changes, desired, &mut self.vxlan_port);
            self.reporter.problems.extend(problem);
        }
        result.is_ok()
    }

    fn note_error(&mut self, result: netlink::Result<()>) {
        let problem = result.err().map(|error| netlink_problem(&error));
        self.reporter.problems.extend(problem);
    }
}

/// Returns the configured uplink's name if pods can run without it. Kubernetes starts no pods on a
/// node whose uplink is missing.
fn dispensable_uplink(config: &Config) -> Option<&str> {
    let is_kubernetes = config.membership == MembershipKind::Kubernetes;
    let name = config.underlay_interface().unwrap_or(UNKNOWN_UPLINK);
    (config.underlay.is_some() && !is_kubernetes).then_some(name)
}

/// Whether a host's containers are cut off until the table is written.
fn awaits_table(route: &mut Handle, config: &Config) -> netlink::Result<bool> {
    let bridge = route.link(&config.bridge)?;
    let has_gate = bridge.is_some_and(|bridge| !recorded_gate_programs(&bridge).is_empty());
    Ok(config.membership != MembershipKind::Kubernetes && has_gate && is_table_missing())
}

/// Returns false if the query fails.
fn is_table_missing() -> bool {
    netlink::nft::Handle::new()
        .and_then(|mut nft| nft.has_table(TABLE))
        .is_ok_and(|exists| !exists)
}

/// Whether a change moves existing traffic to another path.
fn moves_traffic(change: &Change) -> bool {
    matches!(change, Change::ReplaceNexthop(_) | Change::ReplaceRoute(_))
}

/// Whether a change deletes a VXLAN device, or one of its addresses, neighbours or FDB entries.
fn deletes_device_object(change: &Change) -> bool {
    matches!(
        change,
        Change::DeleteAddress(..)
            | Change::DeleteNeighbour(_)
            | Change::DeleteFdb(_)
            | Change::DeleteDevice(_)
    )
}
