//! The thread that runs every segment's elections and applies the results.
//!
//! On each tick, it rereads the segments if the links have changed, assigns each wanted address to
//! its segment's election, and advances the elections. It then writes the held addresses to the
//! kernel, sends heartbeats, announcements and probes, and publishes a report.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::mem::take;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::{Handle, LeasedAddress, Monitor};
use node_api::Problem;
use node_api::config::Config;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::announcement::Announcer;
use super::election::{Role, TICK};
use super::holders::{Holder, Holders};
use super::interfaces::{self, SegmentInterface};
use super::lans::Lans;
use super::leases::{self, AddressLeases, LIFETIME, SOLE_LIFETIME};
use super::report::{self, BalancerReport};
use super::segment::Segment;
use super::suitability::{Contact, ContactHistory, Handicap, Suitability};
use super::wanted::{Wanted, WantedAddresses};
use crate::core::health::{Health, Verdict};
use crate::core::{State, publish};
use crate::membership::{Membership, NodeFacts};

/// Ticks between lease renewals. Route changes are picked up at the same interval.
const RENEWAL: u64 = 50;
/// Ticks before a failed step is retried.
const RETRY: u64 = 10;

pub(super) struct BalancerLoop {
    config: Config,
    state: State,
    pools: Vec<IpNetwork>,
    wanted: Receiver<Wanted>,
    membership: Receiver<Membership>,
    health: Receiver<Health>,
    nodes: Receiver<NodeFacts>,
    contact: ContactHistory,
    handle: Handle,
    /// Monitors for link events and address events.
    monitors: [Monitor; 2],
    leases: AddressLeases,
    segments: Vec<Segment>,
    /// The addresses that a previous daemon held. Kept until the wanted addresses are known.
    inherited: BTreeSet<LeasedAddress>,
    /// The wanted addresses that are in none of the segments.
    elsewhere: Vec<IpAddr>,
    /// Whether another node may be in a segment that this one is not in.
    has_remote_peers: bool,
    /// The failures since the segments were last read.
    problems: Vec<Problem>,
}

impl BalancerLoop {
    /// Opens the sockets, and finds the pool addresses that a previous daemon left in the kernel.
    pub fn new(config: &Config, state: &State, pools: Vec<IpNetwork>) -> netlink::Result<Self> {
        let mut handle = Handle::new()?;
        let mut inherited = leases::existing(&mut handle)?;
        inherited.retain(|lease| pools.iter().any(|pool| pool.contains(lease.ip)));
        Ok(Self {
            config: config.clone(),
            state: state.clone(),
            pools,
            wanted: state.watch(),
            membership: state.watch(),
            health: state.watch(),
            nodes: state.watch(),
            contact: ContactHistory::default(),
            handle,
            monitors: [Monitor::links()?, Monitor::addresses()?],
            leases: AddressLeases::new(state)?,
            segments: Vec::new(),
            inherited,
            elsewhere: Vec::new(),
            has_remote_peers: true,
            problems: Vec::new(),
        })
    }

    pub async fn run(mut self) -> Infallible {
        // Elections still work without the announcer. A load failure is included in every report.
        let announcer = Announcer::load();
        let mut ticks = interval(TICK);
        // A burst of catch-up ticks would give other hosts no time to answer.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut count: u64 = 0;
        loop {
            ticks.tick().await;
            if let Err(error) = self.tick(count, announcer.as_ref().ok()) {
                self.problems.push(error.into());
                self.problems.dedup();
            }
            self.publish_report(announcer.as_ref().err());
            if self.config.has_egress() {
                self.publish_lans();
            }
            count += 1;
        }
    }

    /// Runs tick number `count`.
    fn tick(&mut self, count: u64, announcer: Option<&Announcer>) -> netlink::Result<()> {
        let read_interval = if self.problems.is_empty() {
            RENEWAL
        } else {
            RETRY
        };
        let mut must_read = count.is_multiple_of(read_interval);
        for monitor in &mut self.monitors {
            monitor.drain(|_| must_read = true)?;
        }
        if must_read {
            self.problems.clear();
            self.read_segments()?;
        }
        if must_read || self.have_inputs_changed() {
            self.configure_elections();
        }
        let suitability = self.update_suitability();
        let mut actions = Vec::new();
        for segment in &mut self.segments {
            actions.push(segment.tick(&mut self.handle, suitability));
        }
        // The kernel must answer for an address before we announce it. A failed write must not stop
        // the heartbeats, so its error is returned last.
        let held = self.held();
        let written = if must_read || !self.leases.is_current(&held) {
            self.leases.write(&mut self.handle, held)
        } else {
            Ok(())
        };
        for (segment, actions) in self.segments.iter_mut().zip(actions) {
            segment.send(&mut self.handle, announcer, actions);
        }
        if count.is_multiple_of(RENEWAL) {
            // An error here may hide the write's error, but any problem causes the write to be
            // retried after `RETRY` ticks.
            self.leases.renew(&mut self.handle)?;
        }
        written
    }

    fn have_inputs_changed(&self) -> bool {
        let changes = [
            self.wanted.has_changed(),
            self.membership.has_changed(),
            self.health.has_changed(),
            self.nodes.has_changed(),
        ];
        // `state` keeps the senders alive, so `has_changed` cannot fail.
        changes.iter().any(|change| matches!(change, Ok(true)))
    }

    /// Records the contact with the API server, and returns the suitability that follows from it.
    fn update_suitability(&mut self) -> Suitability {
        let wanted = self.wanted.borrow();
        let membership = self.membership.borrow();
        let contact = match wanted.problem {
            Some(_) => Contact::Failing,
            None if wanted.is_listed && membership.is_settled => Contact::Working,
            None => Contact::Starting,
        };
        let other = if membership.is_cordoned {
            Handicap::Cordoned
        } else {
            Handicap::None
        };
        self.contact.update(contact, other, Instant::now())
    }

    /// Reads the interfaces and opens a segment for each new one. Existing segments keep their
    /// elections. A link without carrier has no segment, so this node releases its addresses there
    /// and later rejoins from scratch.
    fn read_segments(&mut self) -> netlink::Result<()> {
        let leased = leases::existing(&mut self.handle)?;
        let interfaces =
            interfaces::read(&mut self.handle, &self.config.bridge, &self.pools, &leased)?;
        let mut previous = take(&mut self.segments);
        // Outdated sockets are closed first, because a new one may need their port.
        previous.retain(|segment| interfaces.iter().any(|interface| segment.fits(interface)));
        for interface in interfaces {
            if let Some(position) = previous.iter().position(|segment| segment.fits(&interface)) {
                let mut segment = previous.swap_remove(position);
                segment.interface = interface;
                self.segments.push(segment);
                continue;
            }
            match Segment::open(&self.config.node_name, interface) {
                Ok(segment) => self.segments.push(segment),
                Err(problem) => self.problems.push(problem),
            }
        }
        Ok(())
    }

    /// Assigns each address to its segment's election, along with this node's role for it.
    fn configure_elections(&mut self) {
        let node_role = self.read_node_role();
        let peers = self.read_membership();
        let wanted = self.wanted.borrow_and_update().addresses.clone();
        let mut roles_by_segment = vec![BTreeMap::new(); self.segments.len()];
        self.elsewhere.clear();
        for (address, role) in self.roles(wanted.as_ref(), node_role) {
            let position = interfaces::position_for(self.interfaces(), &self.config, address);
            let Some(position) = position else {
                self.elsewhere.push(address);
                continue;
            };
            // Never hold one of this node's own addresses. We ignore the addresses that other Nodes
            // report, since the probes show whether they really have them.
            let is_own = self.segments[position]
                .interface
                .addresses
                .contains(&address);
            let role = if is_own { Role::Observer } else { role };
            roles_by_segment[position].insert(address, role);
        }
        for (segment, roles) in self.segments.iter_mut().zip(roles_by_segment) {
            let inherited = self
                .inherited
                .iter()
                .filter(|lease| lease.link == segment.interface.index)
                .map(|lease| lease.ip)
                .collect();
            segment.election.configure(&roles, &inherited);
            segment.choose_witnesses(&peers);
        }
        // Inherited addresses matter only until the wanted ones are known. Meanwhile, forget any
        // that this node has given up, so that it doesn't retake them without an election.
        if wanted.is_some() {
            self.inherited.clear();
        } else {
            let held = self.held();
            self.inherited.retain(|lease| held.contains(lease));
        }
    }

    /// What this node may do with each address. Until the wanted addresses are known, it keeps the
    /// inherited ones.
    fn roles(&self, wanted: Option<&WantedAddresses>, node_role: Role) -> Vec<(IpAddr, Role)> {
        let Some(wanted) = wanted else {
            let inherited = self.inherited.iter();
            return inherited.map(|lease| (lease.ip, Role::Keeper)).collect();
        };
        let role = |(&address, &is_served): (&IpAddr, &bool)| {
            if is_served && !wanted.is_excluded {
                (address, node_role)
            } else {
                (address, Role::Observer)
            }
        };
        wanted.is_served.iter().map(role).collect()
    }

    fn interfaces(&self) -> impl Iterator<Item = &SegmentInterface> {
        self.segments.iter().map(|segment| &segment.interface)
    }

    /// The role that this node's own state allows, regardless of the address. Marks the Nodes and
    /// the health as seen.
    fn read_node_role(&mut self) -> Role {
        let is_leaving = self.nodes.borrow_and_update().own.is_leaving;
        let traffic = self.health.borrow_and_update().traffic.clone();
        // Mark the membership as seen before `read_membership` reads it, so that no change is
        // missed.
        let is_shutting_down = self.membership.borrow_and_update().is_shutting_down;
        // While the health is unknown, as after a restart, the node neither takes nor releases an
        // address.
        match traffic {
            _ if is_leaving => Role::Observer,
            Verdict::Ok if !is_shutting_down => Role::Candidate,
            Verdict::Unknown => Role::Keeper,
            Verdict::Ok | Verdict::Failing(_) => Role::Observer,
        }
    }

    /// Updates `has_remote_peers` and the lease lifetime, and returns the other nodes' addresses.
    fn read_membership(&mut self) -> BTreeSet<IpAddr> {
        let overlay = self.state.watch::<crate::overlay::OverlayReport>();
        let underlay = overlay.borrow().underlay.clone();
        let is_on_link = |address: &IpAddr| {
            underlay
                .iter()
                .flat_map(|underlay| &underlay.routes)
                .any(|route| route.is_on_link && route.dst.contains(*address))
        };
        let membership = self.membership.borrow();
        let are_all_on_link = membership
            .nodes
            .iter()
            .all(|node| node.endpoints.iter().any(is_on_link));
        self.has_remote_peers = !membership.is_settled || !are_all_on_link;
        // `nodes` excludes this node. If it is empty, there can be no successor, so the leases may
        // outlive the daemon by a long time.
        let is_alone = membership.is_settled && membership.nodes.is_empty();
        self.leases.lifetime = if is_alone { SOLE_LIFETIME } else { LIFETIME };
        membership
            .nodes
            .iter()
            .flat_map(|node| node.endpoints.iter().copied())
            .collect()
    }

    /// The addresses for which the kernel has to answer, each with its link.
    fn held(&self) -> BTreeSet<LeasedAddress> {
        let leases = self.segments.iter().flat_map(|segment| {
            segment.election.held().map(|ip| LeasedAddress {
                link: segment.interface.index,
                ip,
            })
        });
        leases.collect()
    }

    fn holders(&self) -> Holders {
        let mut holders = BTreeMap::new();
        for segment in &self.segments {
            holders.extend(segment.election.holders());
        }
        for address in &self.elsewhere {
            holders.insert(*address, Holder::OtherSegment);
        }
        Holders(holders)
    }

    fn publish_lans(&self) {
        let lans = Lans {
            interfaces: self.interfaces().cloned().collect(),
            held: self.held().into_iter().map(|lease| lease.ip).collect(),
        };
        publish(&self.state.output(), Some(lans));
    }

    /// Publishes the report and the holders, and records an event for the addresses that have
    /// moved.
    fn publish_report(&self, announcer_problem: Option<&Problem>) {
        let holders = self.holders();
        let faults = report::faults(&holders, self.has_remote_peers, &self.config);
        let watch_problem = self.wanted.borrow().problem.clone().map(|problem| Problem {
            subject: "the addresses of load balancers are not updated".into(),
            ..problem
        });
        let problems = self
            .problems
            .iter()
            .chain(announcer_problem)
            .chain(&watch_problem);
        let mut warnings: Vec<_> = problems.map(report::problem_warning).collect();
        warnings.extend(report::fault_warnings(&faults));
        let elections = || self.segments.iter().map(|segment| &segment.election);
        let new_report = BalancerReport {
            held: elections().map(|election| election.held().count()).sum(),
            warnings,
            faults,
            probed: elections().flat_map(|election| election.probed()).collect(),
        };
        publish(&self.state.output(), new_report);

        let output = self.state.output::<Holders>();
        let events = report::events(&output.borrow(), &holders);
        publish(&output, holders);
        if !events.is_empty() {
            self.state.events().record_all(events);
        }
    }
}
