//! The thread that runs the elections of all segments and writes their result.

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
use super::interfaces;
use super::leases::{self, LIFETIME, Leases, SOLE_LIFETIME};
use super::report::{self, Report};
use super::segment::Segment;
use super::standing::{Contact, ContactHistory, Handicap, Standing};
use super::wanted::Wanted;
use crate::core::health::{Health, Verdict};
use crate::core::{State, publish};
use crate::membership::{Membership, NodeFacts};

/// Ticks between renewals of the leases. Changed routes are noticed then too.
const RENEWAL: u64 = 50;
/// Ticks after which a failed step is repeated.
const RETRY: u64 = 10;

pub(super) struct EventLoop {
    config: Config,
    state: State,
    pools: Vec<IpNetwork>,
    wanted: Receiver<Wanted>,
    membership: Receiver<Membership>,
    health: Receiver<Health>,
    nodes: Receiver<NodeFacts>,
    contact: ContactHistory,
    handle: Handle,
    monitors: [Monitor; 2],
    leases: Leases,
    segments: Vec<Segment>,
    /// The addresses that an earlier daemon held, until the wanted ones are known.
    inherited: BTreeSet<LeasedAddress>,
    /// The wanted addresses that are in none of the segments.
    elsewhere: Vec<IpAddr>,
    has_remote_peers: bool,
    problems: Vec<Problem>,
}

impl EventLoop {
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
            leases: Leases::new(state)?,
            segments: Vec::new(),
            inherited,
            elsewhere: Vec::new(),
            has_remote_peers: true,
            problems: Vec::new(),
        })
    }

    pub async fn run(mut self) -> Infallible {
        let announcer = Announcer::load();
        let mut ticks = interval(TICK);
        // Ticks in quick succession would leave others no time to answer.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut count: u64 = 0;
        loop {
            ticks.tick().await;
            if let Err(error) = self.tick(count, announcer.as_ref().ok()) {
                self.problems.push(error.into());
                self.problems.dedup();
            }
            self.report(announcer.as_ref().err());
            count += 1;
        }
    }

    fn tick(&mut self, count: u64, announcer: Option<&Announcer>) -> netlink::Result<()> {
        let mut must_read = count.is_multiple_of(if self.problems.is_empty() {
            RENEWAL
        } else {
            RETRY
        });
        for monitor in &mut self.monitors {
            monitor.drain(|_| must_read = true)?;
        }
        if must_read {
            self.problems.clear();
            self.read_segments()?;
        }
        let changes = [
            self.wanted.has_changed(),
            self.membership.has_changed(),
            self.health.has_changed(),
            self.nodes.has_changed(),
        ];
        if must_read || changes.into_iter().flatten().any(|has_changed| has_changed) {
            self.configure();
        }
        let standing = self.standing();
        let actions: Vec<_> = self
            .segments
            .iter_mut()
            .map(|segment| segment.tick(&mut self.handle, standing))
            .collect();
        let held = self.held();
        // The kernel has to answer before clients are told.
        let written = if must_read || !self.leases.is_current(&held) {
            self.leases.write(&mut self.handle, held)
        } else {
            Ok(())
        };
        for (segment, actions) in self.segments.iter_mut().zip(actions) {
            segment.send(&mut self.handle, announcer, actions);
        }
        if count.is_multiple_of(RENEWAL) {
            self.leases.renew(&mut self.handle)?;
        }
        written
    }

    fn standing(&mut self) -> Standing {
        let (wanted, membership) = (self.wanted.borrow(), self.membership.borrow());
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

    /// A link without a carrier has no segment, so this node releases its addresses, and returns as a newcomer.
    fn read_segments(&mut self) -> netlink::Result<()> {
        let leased = leases::existing(&mut self.handle)?;
        let interfaces =
            interfaces::read(&mut self.handle, &self.config.bridge, &self.pools, &leased)?;
        let mut previous = take(&mut self.segments);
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

    /// Gives each address to the election of its segment.
    fn configure(&mut self) {
        let (peers, node_role) = self.read_membership();
        let wanted = self.wanted.borrow_and_update().addresses.clone();
        let roles: Vec<(IpAddr, Role)> = match &wanted {
            Some(wanted) => {
                let role = |is_served| {
                    if is_served && !wanted.is_excluded {
                        node_role
                    } else {
                        Role::Observer
                    }
                };
                wanted
                    .is_served
                    .iter()
                    .map(|(address, is_served)| (*address, role(*is_served)))
                    .collect()
            }
            None => self
                .inherited
                .iter()
                .map(|lease| (lease.ip, Role::Keeper))
                .collect(),
        };
        let mut by_segment = vec![BTreeMap::new(); self.segments.len()];
        self.elsewhere.clear();
        for (address, role) in roles {
            let pool = self.config.pool_of(address);
            let candidates = self
                .segments
                .iter()
                .zip(&mut by_segment)
                .filter(|(segment, _)| {
                    pool.is_none_or(|pool| pool.selects_interface(&segment.interface.name))
                });
            let best = candidates.filter_map(|(segment, roles)| {
                Some((
                    segment.interface.prefix_of(address)?,
                    &segment.interface,
                    roles,
                ))
            });
            match best.rev().max_by_key(|(prefix, ..)| *prefix) {
                Some((_, interface, roles)) => {
                    // What other Nodes report does not count: the probes show whether one really has the address.
                    let is_own = interface.addresses.contains(&address);
                    roles.insert(address, if is_own { Role::Observer } else { role });
                }
                None => self.elsewhere.push(address),
            }
        }
        for (segment, roles) in self.segments.iter_mut().zip(by_segment) {
            let inherited = self
                .inherited
                .iter()
                .filter(|lease| lease.link == segment.interface.index);
            segment
                .election
                .configure(&roles, &inherited.map(|lease| lease.ip).collect());
            segment.choose_witnesses(&peers);
        }
        let held = self.held();
        self.inherited
            .retain(|lease| wanted.is_none() && held.contains(lease));
    }

    /// Returns the addresses of the other nodes, and what the state of this node allows.
    fn read_membership(&mut self) -> (BTreeSet<IpAddr>, Role) {
        let is_leaving = self.nodes.borrow_and_update().own.is_leaving;
        let traffic = self.health.borrow_and_update().traffic.clone();
        let underlay = self
            .state
            .watch::<crate::overlay::Report>()
            .borrow()
            .underlay
            .clone();
        let membership = self.membership.borrow_and_update();
        let is_near = |address: &IpAddr| {
            underlay
                .iter()
                .flat_map(|underlay| &underlay.routes)
                .any(|route| route.is_on_link && route.dst.contains(*address))
        };
        self.has_remote_peers = !membership.is_settled
            || membership
                .nodes
                .iter()
                .any(|node| !node.endpoints.iter().any(is_near));
        self.leases.lifetime = if membership.is_settled && membership.nodes.is_empty() {
            SOLE_LIFETIME
        } else {
            LIFETIME
        };
        let role = match traffic {
            _ if is_leaving => Role::Observer,
            Verdict::Ok if !membership.is_shutting_down => Role::Candidate,
            Verdict::Unknown => Role::Keeper,
            Verdict::Ok | Verdict::Failing(_) => Role::Observer,
        };
        (
            membership
                .nodes
                .iter()
                .flat_map(|node| node.endpoints.iter().copied())
                .collect(),
            role,
        )
    }

    fn held(&self) -> BTreeSet<LeasedAddress> {
        let leases = self.segments.iter().flat_map(|segment| {
            segment.election.held().map(|ip| LeasedAddress {
                link: segment.interface.index,
                ip,
            })
        });
        leases.collect()
    }

    fn report(&self, announcer_problem: Option<&Problem>) {
        let near = self
            .segments
            .iter()
            .flat_map(|segment| segment.election.holders());
        let holders = Holders(
            near.chain(
                self.elsewhere
                    .iter()
                    .map(|address| (*address, Holder::OtherSegment)),
            )
            .collect(),
        );
        let watch_problem = self.wanted.borrow().problem.clone().map(|problem| Problem {
            subject: "the addresses of load balancers are not updated".into(),
            ..problem
        });
        let problems = self
            .problems
            .iter()
            .chain(announcer_problem)
            .chain(&watch_problem);
        let faults = report::faults(&holders, self.has_remote_peers, &self.config);
        let probed = self
            .segments
            .iter()
            .flat_map(|segment| segment.election.probed())
            .collect();
        let warnings = problems
            .map(report::warning)
            .chain(report::warnings(&faults))
            .collect();
        let held = self
            .segments
            .iter()
            .map(|segment| segment.election.held().count())
            .sum();
        publish(
            &self.state.output(),
            Report {
                held,
                warnings,
                faults,
                probed,
            },
        );
        let output = self.state.output::<Holders>();
        let events = report::events(&output.borrow(), &holders);
        publish(&output, holders);
        if !events.is_empty() {
            self.state.events().record_all(events);
        }
    }
}
