//! Decides the addresses of all Services. It does no I/O and keeps no state: the status of the Services is the only record.
//!
//! 1. In the order of their age, the Services keep the addresses that they have, as far as these are still valid.
//! 2. In the same order, they get those that they lack. An address that a Service gives up is not assigned until its status shows that.
//!
//! So the changes of a plan can be written in any order, and any of them may fail. A plan for n Services takes O(n log n), whatever the
//! size of the pools.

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
    /// Remove all three.
    Release,
    /// Another controller has replaced the addresses: remove the annotation and the finalizer.
    Disown,
}

/// The decisions for the Services that need a change or have a problem, the oldest first. `nodes` are the networks of all Nodes.
pub fn plan<'a>(
    config: &'a LoadBalancer,
    nodes: impl IntoIterator<Item = IpNetwork>,
    services: impl IntoIterator<Item = (&'a Key, &'a Service)>,
) -> Vec<Decision> {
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
    let claims = services
        .into_iter()
        .map(|(key, service)| allocator.keep(key, service))
        .collect_vec();
    claims
        .into_iter()
        .filter_map(|claim| allocator.complete(claim).into_decision())
        .collect()
}

/// The addresses that a Service requests and its namespace may use.
fn requested_addresses(config: &LoadBalancer, request: &Request) -> impl Iterator<Item = IpAddr> {
    let is_allowed = |address: &IpAddr| {
        config
            .pool_of(*address)
            .is_some_and(|pool| pool.serves_namespace(&request.namespace))
    };
    request
        .addresses
        .iter()
        .flatten()
        .copied()
        .filter(is_allowed)
}

struct Allocator<'a> {
    config: &'a LoadBalancer,
    reserved: &'a Reserved,
    free: FreeAddresses<'a>,
    /// The second choice, which includes `external_ips`.
    free_or_external: FreeAddresses<'a>,
    holders: Holders<'a>,
    /// No Service gets these by chance.
    requested: BTreeSet<IpAddr>,
    /// Any user can name any number of them, so they are only avoided while a pool has other addresses.
    external_ips: BTreeSet<IpAddr>,
}

/// A Service with the addresses that it has been given so far.
struct Claim<'a> {
    key: &'a Key,
    service: &'a Service,
    /// Whether another controller is responsible.
    is_foreign: bool,
    /// `None` if it is to have no address from the pools.
    request: Option<&'a Request>,
    addresses: Vec<IpAddr>,
    problem: Option<AllocationProblem>,
}

impl<'a> Allocator<'a> {
    fn keep(&mut self, key: &'a Key, service: &'a Service) -> Claim<'a> {
        let is_served = self.config.serves_class(service.class.as_deref());
        let is_ours = |address: &IpAddr| {
            service.recorded.iter().flatten().contains(address)
                || is_served && self.config.pool_of(*address).is_some()
        };
        let is_foreign = service.has_hostname || !service.assigned.iter().all(is_ours);
        let mut claim = Claim {
            key,
            service,
            is_foreign,
            request: service
                .request
                .as_ref()
                .filter(|_| is_served && !is_foreign),
            addresses: Vec::new(),
            problem: None,
        };
        for &address in service.assigned.iter().chain(&service.promised) {
            if claim.addresses.contains(&address) {
                continue;
            }
            let family = IpFamily::of(address);
            let wanted = claim.request.filter(|request| {
                request.families.contains(&family)
                    && claim.address(family).is_none()
                    && request
                        .address(family)
                        .is_none_or(|requested| requested == address)
            });
            match wanted.map(|request| (request, self.check_kept(request, address))) {
                Some((request, Ok(()))) => {
                    self.holders.add(address, key, request);
                    claim.addresses.push(address);
                    if self.reserved.end_of(address).is_some() {
                        claim.problem = Some(AllocationProblem::ClaimedByNode(address));
                    }
                }
                Some((_, Err(problem))) => {
                    claim.problem = Some(problem);
                    self.holders.block(address, key);
                }
                None => self.holders.block(address, key),
            }
        }
        claim
    }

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

    fn check_new(&self, request: &Request, address: IpAddr) -> Result<(), AllocationProblem> {
        self.check_kept(request, address)?;
        if self.reserved.end_of(address).is_some() {
            return Err(AllocationProblem::NodeAddress(address));
        }
        self.holders.check_unblocked(address)
    }

    fn complete(&mut self, mut claim: Claim<'a>) -> Claim<'a> {
        let Some(request) = claim.request else {
            return claim;
        };
        let kept = claim.addresses.len();
        if let Err(problem) = self.choose_missing(request, &mut claim) {
            claim.addresses.truncate(kept);
            claim.problem = Some(problem);
        }
        for address in &claim.addresses[kept..] {
            self.holders.add(*address, claim.key, request);
        }
        let position = |address: &IpAddr| {
            request
                .families
                .iter()
                .position(|family| *family == IpFamily::of(*address))
        };
        claim.addresses.sort_by_key(position);
        claim
    }

    /// Adds addresses to `claim`, but does not take them yet.
    fn choose_missing(
        &mut self,
        request: &Request,
        claim: &mut Claim,
    ) -> Result<(), AllocationProblem> {
        if let Some(name) = &request.pool {
            let pool = self
                .config
                .pools
                .iter()
                .find(|pool| pool.name == *name)
                .ok_or_else(|| AllocationProblem::UnknownPool(name.clone()))?;
            if !pool.serves_namespace(&request.namespace) {
                return Err(AllocationProblem::OtherNamespaces(name.clone()));
            }
        }
        for address in request.addresses.clone()? {
            if !claim.addresses.contains(&address) {
                self.check_new(request, address)?;
                claim.addresses.push(address);
            }
        }
        let mut shortages = Vec::new();
        for &family in &request.families {
            if claim.address(family).is_none() {
                match self.choose(request, family, claim.addresses.first().copied()) {
                    Ok(address) => claim.addresses.push(address),
                    Err(problem) => shortages.push(problem),
                }
            }
        }
        // Pools of only one family are no reason to warn a Service that merely prefers both.
        let is_no_pool =
            |problem: &AllocationProblem| matches!(problem, AllocationProblem::NoPool(_));
        match shortages.into_iter().min_by_key(is_no_pool) {
            Some(problem) if !request.accepts_one_family || claim.addresses.is_empty() => {
                return Err(problem);
            }
            Some(problem) if !is_no_pool(&problem) => claim.problem = Some(problem),
            _ => {}
        }
        Ok(())
    }

    /// An address that the Service can share, or else a free one. The pool of `sibling`, its address of the other family, comes first.
    fn choose(
        &mut self,
        request: &Request,
        family: IpFamily,
        sibling: Option<IpAddr>,
    ) -> Result<IpAddr, AllocationProblem> {
        let has_sibling = |pool: &Pool| sibling.is_some_and(|address| pool.contains(address));
        let is_allowed = |pool: &&Pool| match &request.pool {
            Some(name) => pool.name == *name,
            None => pool.auto_assign || has_sibling(pool),
        };
        let pools = self
            .config
            .pools
            .iter()
            .filter(is_allowed)
            .filter(|pool| pool.serves_namespace(&request.namespace))
            .filter(|pool| {
                pool.addresses
                    .iter()
                    .any(|range| IpFamily::of(range.first()) == family)
            })
            .sorted_by_key(|pool| (!has_sibling(pool), pool.namespaces.is_empty()))
            .collect_vec();
        let shared = self.holders.with_key_of(request, family).find(|address| {
            pools.iter().any(|pool| pool.contains(*address))
                && self.check_new(request, *address).is_ok()
        });
        let is_taken =
            |address: IpAddr| self.holders.contains(address) || self.requested.contains(&address);
        let is_named = |address: IpAddr| is_taken(address) || self.external_ips.contains(&address);
        shared
            .or_else(|| {
                pools.iter().find_map(|pool| {
                    self.free
                        .first(pool, family, is_named)
                        .or_else(|| self.free_or_external.first(pool, family, is_taken))
                })
            })
            .ok_or_else(|| match pools[..] {
                [] => AllocationProblem::NoPool(family),
                [pool] => AllocationProblem::Exhausted(family, format!("the pool {:?}", pool.name)),
                _ => AllocationProblem::Exhausted(family, "all pools with auto_assign".to_owned()),
            })
    }
}

impl Claim<'_> {
    fn address(&self, family: IpFamily) -> Option<IpAddr> {
        self.addresses
            .iter()
            .copied()
            .find(|address| IpFamily::of(*address) == family)
    }

    fn into_decision(self) -> Option<Decision> {
        let Service {
            assigned,
            recorded,
            has_finalizer,
            ..
        } = self.service;
        let change = if self.is_foreign {
            recorded.is_some().then_some(Change::Disown)
        } else if self.addresses.is_empty() {
            (recorded.is_some() || !assigned.is_empty()).then_some(Change::Release)
        } else {
            let is_written = *assigned == self.addresses
                && recorded.as_ref() == Some(assigned)
                && *has_finalizer;
            (!is_written).then_some(Change::Assign(self.addresses))
        };
        (change.is_some() || self.problem.is_some()).then(|| Decision {
            key: self.key.clone(),
            change,
            problem: self.problem,
        })
    }
}
