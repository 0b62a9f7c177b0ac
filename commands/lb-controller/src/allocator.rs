//! Decides the addresses of all Services. The allocator does no I/O and keeps no state: the
//! Services are the only record.
//!
//! 1. Oldest first, the Services keep their current addresses, provided that these
//!    are still valid.
//! 2. In the same order, they reclaim the recorded addresses that are missing from their status.
//! 3. In the same order, they get the addresses that they still lack. An address that a Service
//!    gives up is not assigned until its status shows that.
//!
//! So the changes of a plan can be written in any order, and any of them may fail. A plan for n
//! Services takes O(n log n), whatever the size of the pools.

mod free;
mod holders;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use k8s_client::Key;
use node_api::config::{LoadBalancer, Pool};

use self::free::{FreeAddresses, Reserved};
use self::holders::Holders;
use super::problem::AllocationProblem;
use super::service::{Request, Service};

/// What has to be written or reported for a Service.
#[derive(Debug, PartialEq)]
pub struct Decision {
    pub key: Key,
    pub change: Option<Change>,
    pub problem: Option<AllocationProblem>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Write these addresses, with the annotation and the finalizer.
    Assign(Vec<IpAddr>),
    /// Another controller has emptied the status: write the same addresses again.
    Restore(Vec<IpAddr>),
    /// Remove the addresses, the annotation and the finalizer.
    Release,
    /// Another controller has replaced the addresses: remove the annotation and the finalizer.
    Disown,
}

impl Change {
    /// The addresses that the change writes to the status.
    pub fn addresses(&self) -> Option<&[IpAddr]> {
        match self {
            Self::Assign(addresses) | Self::Restore(addresses) => Some(addresses),
            Self::Release | Self::Disown => None,
        }
    }
}

/// The decisions for the Services that need a change or have a problem, the oldest first. `nodes`
/// are the networks of all Nodes.
pub fn plan<'a>(
    config: &'a LoadBalancer,
    nodes: impl IntoIterator<Item = IpNetwork>,
    services: impl IntoIterator<Item = (&'a Key, &'a Service)>,
) -> Vec<Decision> {
    // Oldest first, except that a Service whose sharing terms changed yields to all others.
    let services = services
        .into_iter()
        .sorted_by_key(|(key, service)| (service.has_new_terms, &service.created, *key))
        .collect_vec();
    let reserved = Reserved::new(nodes);
    let mut allocator = Allocator {
        config,
        reserved: &reserved,
        free: FreeAddresses::new(&reserved),
        free_or_external: FreeAddresses::new(&reserved),
        holders: Holders::default(),
        requested: services
            .iter()
            .filter_map(|(_, service)| service.request.as_ref())
            .flat_map(|request| requested_addresses(config, request))
            .collect(),
        external_ips: services
            .iter()
            .flat_map(|(_, service)| &service.external_ips)
            .copied()
            .collect(),
    };
    let mut allocations = Vec::with_capacity(services.len());
    for (key, service) in services {
        allocations.push(allocator.keep_valid_addresses(key, service));
    }
    for allocation in &mut allocations {
        allocator.reclaim_recorded_addresses(allocation);
    }
    for allocation in &mut allocations {
        allocator.add_missing_addresses(allocation);
    }
    allocations
        .into_iter()
        .filter_map(Allocation::into_decision)
        .collect()
}

/// The addresses that a Service requests and its namespace may use.
fn requested_addresses(config: &LoadBalancer, request: &Request) -> impl Iterator<Item = IpAddr> {
    let is_allowed = |address: &IpAddr| {
        config
            .pool_of(*address)
            .is_some_and(|pool| pool.serves_namespace(&request.namespace))
    };
    request.valid_addresses().iter().copied().filter(is_allowed)
}

/// The state of one plan.
struct Allocator<'a> {
    config: &'a LoadBalancer,
    reserved: &'a Reserved,
    /// The preferred source of new addresses, which avoids `external_ips`.
    free: FreeAddresses<'a>,
    /// The fallback source, which includes `external_ips`.
    free_or_external: FreeAddresses<'a>,
    holders: Holders<'a>,
    /// Addresses that Services request explicitly. They are never picked automatically for others.
    requested: BTreeSet<IpAddr>,
    /// The `spec.externalIPs` of all Services. Any user can list any number of addresses there, so
    /// we only avoid them while a pool has others left.
    external_ips: BTreeSet<IpAddr>,
}

/// A Service with the addresses that it has been given so far.
struct Allocation<'a> {
    key: &'a Key,
    service: &'a Service,
    /// Whether another controller is responsible.
    is_foreign: bool,
    /// `None` if the Service shouldn't get an address from the pools.
    request: Option<&'a Request>,
    addresses: Vec<IpAddr>,
    problem: Option<AllocationProblem>,
}

impl<'a> Allocator<'a> {
    /// Step 1: keeps a Service's addresses that are still valid, and blocks the rest.
    fn keep_valid_addresses(&mut self, key: &'a Key, service: &'a Service) -> Allocation<'a> {
        let is_served = self.config.serves_class(service.class.as_deref());
        // An address is ours if we have recorded it, or if it is in a pool and the Service has our
        // `loadBalancerClass`.
        let is_ours = |address: &IpAddr| {
            let is_recorded = service.recorded_addresses().contains(address);
            is_recorded || (is_served && self.config.pool_of(*address).is_some())
        };
        // Any other status entry, including a hostname, belongs to another controller. Promised
        // addresses come from our own writes, so they need no check.
        let is_foreign = service.has_hostname || !service.assigned.iter().all(is_ours);
        let request = if is_served && !is_foreign {
            service.request.as_ref()
        } else {
            None
        };
        let mut allocation = Allocation {
            key,
            service,
            is_foreign,
            request,
            addresses: Vec::new(),
            problem: None,
        };
        if is_served && is_foreign {
            allocation.problem = self
                .displaced_address(service)
                .map(AllocationProblem::Displaced);
        }
        for &address in service.assigned.iter().chain(&service.promised) {
            if !allocation.addresses.contains(&address) {
                self.keep_or_block(&mut allocation, address);
            }
        }
        allocation
    }

    /// Finds an address that the Service is missing because another controller wrote its status:
    /// one that we had assigned, or one that it requests from our pools. A request outside the
    /// pools is meant for the other controller.
    fn displaced_address(&self, service: &Service) -> Option<IpAddr> {
        let requested = requested_addresses(self.config, service.request.as_ref()?);
        let recorded = service.recorded_addresses().iter().copied();
        requested
            .chain(recorded)
            .find(|address| !service.assigned.contains(address))
    }

    /// Adds one of a Service's current addresses to its allocation, if the Service still wants it
    /// and may have it. Otherwise blocks the address, because it's still in the Service's status.
    fn keep_or_block(&mut self, allocation: &mut Allocation<'a>, address: IpAddr) {
        let Some(request) = allocation.request else {
            self.holders.block(address, allocation.key);
            return;
        };
        let family = IpFamily::of(address);
        let requests_another = request
            .address(family)
            .is_some_and(|requested| requested != address);
        if !allocation.lacks(family) || requests_another {
            self.holders.block(address, allocation.key);
            return;
        }
        if let Err(problem) = self.check_kept(request, address) {
            allocation.problem = Some(problem);
            self.holders.block(address, allocation.key);
            return;
        }
        self.holders.add(address, allocation.key, request);
        allocation.addresses.push(address);
        // If a Node starts reporting the address, the Service keeps it and only gets a warning.
        if self.reserved.contains(address) {
            allocation.problem = Some(AllocationProblem::ClaimedByNode(address));
        }
    }

    /// Checks that a Service may keep an address: it must be in a pool that the Service may use,
    /// and any other holders must be able to share it.
    fn check_kept(&self, request: &Request, address: IpAddr) -> Result<(), AllocationProblem> {
        let pool = self
            .config
            .pool_of(address)
            .ok_or(AllocationProblem::OutsidePools(address))?;
        if let Some(name) = request.pool.as_ref().filter(|name| **name != pool.name) {
            return Err(AllocationProblem::OutsidePool(address, name.clone()));
        }
        if !pool.serves_namespace(&request.namespace) {
            return Err(AllocationProblem::OtherNamespaces(pool.name.clone()));
        }
        self.holders.check_sharing(address, request)
    }

    /// Checks that a Service may get a new address: it must pass [`Self::check_kept`], and must
    /// neither belong to a Node nor be blocked.
    fn check_new(&self, request: &Request, address: IpAddr) -> Result<(), AllocationProblem> {
        self.check_kept(request, address)?;
        if self.reserved.contains(address) {
            return Err(AllocationProblem::NodeAddress(address));
        }
        self.holders.check_unblocked(address)
    }

    /// Step 2: gives a Service back the recorded addresses that are missing from its status, before
    /// a waiting Service can take them.
    fn reclaim_recorded_addresses(&mut self, allocation: &mut Allocation<'a>) {
        let Some(request) = allocation.request else {
            return;
        };
        if allocation.service.was_emptied {
            allocation.problem.get_or_insert(AllocationProblem::Emptied);
        }
        for &address in allocation.service.recorded_addresses() {
            if self.may_reclaim(request, allocation, address) {
                self.holders.add(address, allocation.key, request);
                allocation.addresses.push(address);
            }
        }
    }

    /// Whether the Service would be allowed this recorded address as a new one. The annotation
    /// grants no extra rights: users can edit it, and it survives in backups and copied manifests.
    fn may_reclaim(&self, request: &Request, allocation: &Allocation, address: IpAddr) -> bool {
        let family = IpFamily::of(address);
        if !allocation.lacks(family) || self.check_new(request, address).is_err() {
            return false;
        }
        if let Some(requested) = request.address(family) {
            return requested == address;
        }
        // An outdated copy of the annotation must not override another Service's request.
        if self.requested.contains(&address) && !allocation.service.was_emptied {
            return false;
        }
        let sibling = request.valid_addresses().first();
        let sibling = sibling.or(allocation.addresses.first()).copied();
        self.usable_pools(request, family, sibling)
            .iter()
            .any(|pool| pool.contains(address))
    }

    /// Step 3: gives a Service the addresses it lacks. If that fails, it's left with only those it
    /// kept or reclaimed.
    fn add_missing_addresses(&mut self, allocation: &mut Allocation<'a>) {
        let Some(request) = allocation.request else {
            return;
        };
        let kept_count = allocation.addresses.len();
        if let Err(problem) = self.choose_missing(request, allocation) {
            allocation.addresses.truncate(kept_count);
            allocation.problem = Some(problem);
        }
        for address in &allocation.addresses[kept_count..] {
            self.holders.add(*address, allocation.key, request);
        }
        // The status lists the addresses in the order of `spec.ipFamilies`.
        allocation.addresses.sort_by_key(|address| {
            request
                .families
                .iter()
                .position(|family| *family == IpFamily::of(*address))
        });
    }

    /// Adds the requested addresses to `allocation`, and picks one for each family that still has
    /// none. The caller records the Service as their holder.
    fn choose_missing(
        &mut self,
        request: &Request,
        allocation: &mut Allocation,
    ) -> Result<(), AllocationProblem> {
        self.check_requested_pool(request)?;
        // `addresses` is an error if the Service's request is invalid.
        for address in request.addresses.clone()? {
            if !allocation.addresses.contains(&address) {
                self.check_new(request, address)?;
                allocation.addresses.push(address);
            }
        }
        let mut shortages = Vec::new();
        for &family in &request.families {
            if allocation.lacks(family) {
                let sibling = allocation.addresses.first().copied();
                match self.choose(request, family, sibling) {
                    Ok(address) => allocation.addresses.push(address),
                    Err(problem) => shortages.push(problem),
                }
            }
        }
        // Report only one shortage, preferring an exhausted pool to a missing one.
        let is_no_pool =
            |problem: &AllocationProblem| matches!(problem, AllocationProblem::NoPool(_));
        let exhaustion = shortages.iter().find(|problem| !is_no_pool(problem));
        let Some(shortage) = exhaustion.or(shortages.first()) else {
            return Ok(());
        };
        let is_satisfied = request.accepts_one_family && !allocation.addresses.is_empty();
        if !is_satisfied {
            return Err(shortage.clone());
        }
        // Don't warn a Service that merely prefers dual-stack if the pools have only one family.
        if let Some(exhaustion) = exhaustion {
            allocation.problem = Some(exhaustion.clone());
        }
        Ok(())
    }

    /// Checks that the pool which a Service names, if any, exists and serves its namespace.
    fn check_requested_pool(&self, request: &Request) -> Result<(), AllocationProblem> {
        let Some(name) = &request.pool else {
            return Ok(());
        };
        let Some(pool) = self.config.pools.iter().find(|pool| pool.name == *name) else {
            return Err(AllocationProblem::UnknownPool(name.clone()));
        };
        if !pool.serves_namespace(&request.namespace) {
            return Err(AllocationProblem::OtherNamespaces(name.clone()));
        }
        Ok(())
    }

    /// Picks an address that the Service can share, or else a free one. `sibling` is the Service's
    /// address in the other family.
    fn choose(
        &mut self,
        request: &Request,
        family: IpFamily,
        sibling: Option<IpAddr>,
    ) -> Result<IpAddr, AllocationProblem> {
        let pools = self.usable_pools(request, family, sibling);
        // Failing the check isn't an error here; it only rules the address out.
        let is_shareable = |address: &IpAddr| {
            pools.iter().any(|pool| pool.contains(*address))
                && self.check_new(request, *address).is_ok()
        };
        if let Some(shared) = self.holders.with_key_of(request, family).find(is_shareable) {
            return Ok(shared);
        }
        for pool in &pools {
            if let Some(free) = self.find_free(pool, family) {
                return Ok(free);
            }
        }
        Err(match pools[..] {
            [] => AllocationProblem::NoPool(family),
            [pool] => AllocationProblem::Exhausted(family, format!("the pool {:?}", pool.name)),
            _ => AllocationProblem::Exhausted(family, "all pools with auto_assign".to_owned()),
        })
    }

    /// The pools from which a Service may get an address of a family, in the order in which they
    /// are tried: the pool of `sibling`, then pools that are limited to some namespaces, then the
    /// others.
    fn usable_pools(
        &self,
        request: &Request,
        family: IpFamily,
        sibling: Option<IpAddr>,
    ) -> Vec<&'a Pool> {
        let has_sibling = |pool: &Pool| sibling.is_some_and(|address| pool.contains(address));
        let is_selected = |pool: &Pool| match &request.pool {
            Some(name) => pool.name == *name,
            None => pool.auto_assign || has_sibling(pool),
        };
        let has_family = |pool: &Pool| {
            pool.addresses
                .iter()
                .any(|range| IpFamily::of(range.first()) == family)
        };
        let mut pools = self
            .config
            .pools
            .iter()
            .filter(|pool| {
                is_selected(pool) && pool.serves_namespace(&request.namespace) && has_family(pool)
            })
            .collect_vec();
        // `false` sorts first.
        pools.sort_by_key(|pool| {
            let lacks_sibling = !has_sibling(pool);
            let serves_all_namespaces = pool.namespaces.is_empty();
            (lacks_sibling, serves_all_namespaces)
        });
        pools
    }

    /// The pool's first address that no Service holds or requests, preferably one that isn't listed
    /// in any `externalIPs`.
    fn find_free(&mut self, pool: &'a Pool, family: IpFamily) -> Option<IpAddr> {
        let is_taken =
            |address: IpAddr| self.holders.contains(address) || self.requested.contains(&address);
        let is_taken_or_external =
            |address: IpAddr| is_taken(address) || self.external_ips.contains(&address);
        if let Some(address) = self
            .free
            .advance_to_free(pool, family, is_taken_or_external)
        {
            return Some(address);
        }
        self.free_or_external
            .advance_to_free(pool, family, is_taken)
    }
}

impl Allocation<'_> {
    /// Whether the Service wants an address of this family, and has none yet.
    fn lacks(&self, family: IpFamily) -> bool {
        let is_wanted = self
            .request
            .is_some_and(|request| request.families.contains(&family));
        let is_of_family = |address: &IpAddr| IpFamily::of(*address) == family;
        is_wanted && !self.addresses.iter().any(is_of_family)
    }

    /// `None` if there is nothing to write or report.
    fn into_decision(self) -> Option<Decision> {
        let Service {
            assigned,
            recorded,
            has_finalizer,
            was_emptied,
            ..
        } = self.service;
        // If another controller's Service lacks our annotation, there is nothing to clean up.
        let change = if self.is_foreign {
            recorded.is_some().then_some(Change::Disown)
        } else if self.addresses.is_empty() {
            let has_addresses = recorded.is_some() || !assigned.is_empty();
            has_addresses.then_some(Change::Release)
        } else {
            let is_written = *assigned == self.addresses
                && recorded.as_ref() == Some(assigned)
                && *has_finalizer;
            if is_written {
                None
            } else if *was_emptied && recorded.as_ref() == Some(&self.addresses) {
                Some(Change::Restore(self.addresses))
            } else {
                Some(Change::Assign(self.addresses))
            }
        };
        if change.is_none() && self.problem.is_none() {
            return None;
        }
        Some(Decision {
            key: self.key.clone(),
            change,
            problem: self.problem,
        })
    }
}
