//! One node's treatments and gateways, which depend only on the current objects.
//!
//! A selected local pod always has a treatment: if its Service has no usable address, its
//! connections are refused. A remote pod only has a treatment on the node that holds its egress
//! address.
//!
//! Only the pod's own node applies exclusions. The holder translates whatever reaches it, so a node
//! that hasn't seen an exclusion yet can't cause the pod's traffic to leave with the holder's node
//! address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use policy::{SelectedAddress, ServiceSelector};

use crate::constants::MAX_SLOT;
use crate::exclusions::Exclusions;
use crate::problem::EgressProblem;
use crate::service::Service;
use crate::treatment::{Handling, Treatment};

/// The addresses of the pods that each selector selects.
pub type Selections = BTreeMap<ServiceSelector, Vec<SelectedAddress>>;

/// Where a Service's address is located, as seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// This node holds it.
    Held,
    /// It is in the LAN of the link with this index.
    OnLink(u32),
    /// The traffic to the node that holds the address must be encrypted. Also used if this node
    /// cannot rule that out.
    EncryptedHolder,
    /// It is in a LAN to which this node is not connected.
    OtherLan,
    /// It isn't in any pool that is announced with ARP and NDP.
    NoPool,
    /// Its pool doesn't serve the Service's namespace.
    ForeignPool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub slot: u8,
    /// The index of the link that connects to the gateway's LAN.
    pub link: u32,
}

/// What the owner of a Service needs to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// `NAMESPACE/NAME`.
    pub key: String,
    pub uid: String,
    /// The egress addresses, at most one of each family.
    pub addresses: Vec<IpAddr>,
    pub exclusions: Exclusions,
    pub problems: BTreeSet<EgressProblem>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Keyed by pod address.
    pub pods: BTreeMap<IpAddr, Handling>,
    /// The gateways of this node's pods, by egress address.
    pub gateways: BTreeMap<IpAddr, Gateway>,
    /// One for each Service, sorted by key.
    pub reports: Vec<Report>,
}

/// A plan under construction.
struct Planner<'a> {
    node: &'a str,
    plan: Plan,
    /// Maps each pod address to the key of the Service that applies to it.
    owners: BTreeMap<IpAddr, &'a str>,
}

impl Plan {
    /// Builds the plan for `node`. `place` locates a Service's address, given the Service's
    /// namespace. Returns `None` if a Service's selector is missing from `selections`.
    pub fn new(
        node: &str,
        services: &[Service],
        selections: &Selections,
        place: impl Fn(&str, IpAddr) -> Placement,
    ) -> Option<Self> {
        // If several Services select a pod, the oldest LoadBalancer wins. Helm charts often give
        // all of a workload's Services the same annotations.
        let mut services: Vec<_> = services.iter().collect();
        services
            .sort_by_key(|&service| (!service.is_load_balancer, &service.created, &service.key));
        let mut planner = Planner {
            node,
            plan: Self::default(),
            owners: BTreeMap::new(),
        };
        let mut selectors = BTreeSet::new();
        for service in services {
            let mut report = Report {
                key: service.key.clone(),
                uid: service.uid.clone(),
                addresses: Vec::new(),
                exclusions: Exclusions::default(),
                problems: BTreeSet::new(),
            };
            match &service.selector {
                Ok(selector) => {
                    let place = |address| place(&selector.namespace, address);
                    let addresses = usable_addresses(service, place, &mut report.problems);
                    report.addresses = addresses.values().map(|(address, _)| *address).collect();
                    match &service.exclusions {
                        Ok(exclusions) => report.exclusions = exclusions.clone(),
                        Err(error) => {
                            let problem = EgressProblem::InvalidExclusions(error.clone());
                            report.problems.insert(problem);
                        }
                    }
                    // If the selector was seen before, all its pods are already taken, and checking
                    // one is enough to report the overlap.
                    let is_new = selectors.insert(selector);
                    let limit = if is_new { usize::MAX } else { 1 };
                    for pod in selections.get(selector)?.iter().take(limit) {
                        let problem =
                            planner.add_pod(service, &addresses, &report.exclusions, *pod);
                        report.problems.extend(problem);
                    }
                }
                Err(problem) => report.problems = [problem.clone()].into(),
            }
            planner.plan.reports.push(report);
        }
        let mut plan = planner.plan;
        plan.reports.sort_by(|one, other| one.key.cmp(&other.key));
        Some(plan)
    }
}

/// The egress address of each family.
type UsableAddresses = BTreeMap<IpFamily, (IpAddr, Placement)>;

/// Returns the Service's addresses that the pools allow it to use. Adds the reasons for any missing
/// addresses to `problems`.
fn usable_addresses(
    service: &Service,
    place: impl Fn(IpAddr) -> Placement,
    problems: &mut BTreeSet<EgressProblem>,
) -> UsableAddresses {
    if !service.is_load_balancer {
        problems.insert(EgressProblem::NoLoadBalancer);
    } else if service.addresses.is_empty() {
        problems.insert(EgressProblem::NoAddress);
    }
    let mut usable = UsableAddresses::new();
    for &address in &service.addresses {
        match place(address) {
            Placement::NoPool => {
                problems.insert(EgressProblem::NoPool(address));
            }
            Placement::ForeignPool => {
                problems.insert(EgressProblem::ForeignPool(address));
            }
            placement => {
                let family = IpFamily::of(address);
                usable.entry(family).or_insert((address, placement));
            }
        }
    }
    usable
}

impl<'a> Planner<'a> {
    /// Assigns a pod's treatment, unless an earlier Service already selects it. Returns any problem
    /// found along the way.
    fn add_pod(
        &mut self,
        service: &'a Service,
        addresses: &UsableAddresses,
        exclusions: &Exclusions,
        pod: SelectedAddress,
    ) -> Option<EgressProblem> {
        if let Some(owner) = self.owners.get(&pod.address) {
            return Some(EgressProblem::Overlap((*owner).to_owned()));
        }
        self.owners.insert(pod.address, &service.key);
        let family = IpFamily::of(pod.address);
        let mut problem = None;
        let treatment = match addresses.get(&family) {
            Some(&(address, Placement::Held)) => Treatment::Translate(address),
            Some(_) if !pod.is_local => return None,
            Some(&(address, placement)) => match self.forward(address, placement) {
                Ok(treatment) => treatment,
                Err(obstacle) => {
                    problem = Some(obstacle);
                    Treatment::Refuse
                }
            },
            None => {
                // In all other cases, `usable_addresses` has already reported the reason.
                let mut families = service.addresses.iter().copied().map(IpFamily::of);
                if !service.addresses.is_empty() && families.all(|other| other != family) {
                    problem = Some(EgressProblem::MissingFamily(family));
                }
                Treatment::Refuse
            }
        };
        if pod.is_local || treatment != Treatment::Refuse {
            let exclusions = if pod.is_local {
                exclusions.clone()
            } else {
                Exclusions::default()
            };
            let handling = Handling {
                treatment,
                exclusions,
            };
            self.plan.pods.insert(pod.address, handling);
        }
        // Nothing is blocked if the whole family is exempt.
        problem.filter(|_| !exclusions.covers(family))
    }

    /// Returns the treatment for an address that this node doesn't hold, and adds its gateway.
    fn forward(
        &mut self,
        address: IpAddr,
        placement: Placement,
    ) -> Result<Treatment, EgressProblem> {
        let node = || self.node.to_owned();
        if placement == Placement::EncryptedHolder {
            return Err(EgressProblem::EncryptedHolder {
                node: node(),
                address,
            });
        }
        let Placement::OnLink(link) = placement else {
            return Err(EgressProblem::OtherLan {
                node: node(),
                address,
            });
        };
        let slot = match self.plan.gateways.get(&address) {
            Some(gateway) => gateway.slot,
            None => self
                .free_slot(address)
                .ok_or_else(|| EgressProblem::NoSlot { node: node() })?,
        };
        self.plan.gateways.insert(address, Gateway { slot, link });
        Ok(Treatment::Forward { address, slot })
    }

    /// Finds the first free slot, starting from the address's last byte. That way a gateway
    /// normally keeps its slot across restarts and as other gateways come and go.
    fn free_slot(&self, address: IpAddr) -> Option<u8> {
        let used: BTreeSet<u8> = self
            .plan
            .gateways
            .iter()
            .filter(|(other, _)| other.is_ipv4() == address.is_ipv4())
            .map(|(_, gateway)| gateway.slot)
            .collect();
        let last_byte = match address {
            IpAddr::V4(v4) => v4.octets()[3],
            IpAddr::V6(v6) => v6.octets()[15],
        };
        let first = last_byte.clamp(1, MAX_SLOT);
        (first..=MAX_SLOT)
            .chain(1..first)
            .find(|slot| !used.contains(slot))
    }
}
