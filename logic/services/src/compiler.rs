//! Keeps the objects, and recompiles the Services that have changed.
//!
//! The setters put objects into the `Store` and note the affected Services. An update (see the
//! `update` module) compiles those Services into routes, which become `Claims` on their frontends.
//! The owners' routes are the result, and [`Changes`] describes the difference in terms of
//! elements.

mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::backlog::Backlog;
use crate::budget::{Budget, Limits};
use crate::claims::Claims;
use crate::control_plane::{self, API_SERVICE};
use crate::element::{Element, Parameter};
use crate::extract::Extract;
use crate::model::{Environment, Key, Service, Slice};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, Route};
use crate::store::Store;

/// Compiles Services into routes and elements. The setters only record changes; the results reflect
/// the last [`Compiler::update`].
#[derive(Debug, Default)]
pub struct Compiler {
    /// The environment that the current results were compiled for.
    environment: Environment,
    /// The environment that the next update applies.
    next_environment: Environment,
    store: Store,
    budget: Budget,
    backlog: Backlog,
    /// The Services whose objects have changed since the last update.
    changed: BTreeSet<Key>,
    results: BTreeMap<Key, ServiceResult>,
    /// The number of problems in `results`.
    problem_count: usize,
    claims: Claims,
    /// The owners of contested frontends before a restart.
    former_owners: BTreeMap<Frontend, Key>,
    /// The number of routes that need each shared element.
    shared: BTreeMap<Element, u32>,
    /// The number of ready local pods, by health check port and Service.
    health_checks: BTreeMap<(u16, Key), usize>,
}

/// What is kept from a Service's last compilation. Its routes are stored in the claims.
#[derive(Debug, Default)]
struct ServiceResult {
    frontends: Box<[Frontend]>,
    health_check_port: Option<u16>,
    problems: Box<[ServiceProblem]>,
}

/// The answer at a `healthCheckNodePort`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    pub service: Key,
    /// The number of the Service's ready pods on this node.
    pub local_pods: usize,
}

/// What an update changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The old and the new route of each changed frontend.
    pub routes: Vec<(Frontend, [Option<Route>; 2])>,
    /// The shared elements that no route needs any more.
    deleted_shared: Vec<Element>,
    /// The shared elements that no route needed before.
    added_shared: Vec<Element>,
    /// Whether an object or the environment has changed.
    pub has_new_inputs: bool,
    /// Whether a [`HealthCheck`] may have changed.
    pub has_health_checks: bool,
    /// The problems that a Service did not have before.
    pub problems: Vec<(Key, ServiceProblem)>,
}

impl Compiler {
    /// Adds, replaces or removes a Service. One that is meant for another proxy counts as removed.
    pub fn set_service(&mut self, key: Key, service: Option<Arc<Service>>) {
        let service = service.filter(|service| !service.is_for_other_proxy);
        let has_changed = self.store.set_service(key.clone(), service);
        if has_changed {
            self.changed.insert(key);
        }
    }

    /// Adds, replaces or removes an EndpointSlice.
    pub fn set_slice(&mut self, key: Key, slice: Option<Arc<Slice>>) {
        // The endpoints of the API servers concern all Services, because none may capture their
        // addresses.
        if &*key == API_SERVICE {
            self.next_environment.api_endpoints = control_plane::endpoints_in(slice.as_deref());
        }
        let affected_services = self.store.set_slice(key, slice);
        self.changed.extend(affected_services);
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.budget.limits = limits;
    }

    pub fn next_environment_mut(&mut self) -> &mut Environment {
        &mut self.next_environment
    }

    /// Lets the owners from before a restart keep their contested frontends in the next update.
    pub fn prefer_owners(&mut self, owners: Vec<(Frontend, Key)>) {
        self.former_owners = owners.into_iter().collect();
    }

    /// The environment that the current results were compiled for.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    pub fn services(&self) -> &BTreeMap<Key, Arc<Service>> {
        self.store.services()
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The Service that owns a frontend, and its route.
    pub fn route(&self, frontend: &Frontend) -> Option<(&Key, &Route)> {
        self.claims
            .owner(frontend)
            .map(|claim| (&claim.service, &claim.route))
    }

    /// All frontends in order, each with its Service and its route.
    pub fn routes(&self) -> impl Iterator<Item = (Frontend, &Key, &Route)> {
        self.claims
            .owners()
            .map(|(frontend, claim)| (frontend, &claim.service, &claim.route))
    }

    /// A Service's current problems: any from compiling it, plus one for each of its frontends that
    /// another Service owns.
    pub fn problems_of(&self, service: &Key) -> Vec<ServiceProblem> {
        let Some(result) = self.results.get(service) else {
            return Vec::new();
        };
        let lost = result.frontends.iter().filter_map(|frontend| {
            let (owner, _) = self
                .route(frontend)
                .filter(|(owner, _)| *owner != service)?;
            Some(ServiceProblem::FrontendInUse {
                frontend: *frontend,
                owner: owner.clone(),
            })
        });
        result.problems.iter().cloned().chain(lost).collect()
    }

    /// The Services that have a problem. Takes time linear in the total number of frontends.
    pub fn services_with_problems(&self) -> BTreeSet<&Key> {
        let invalid = self
            .results
            .iter()
            .filter(|(_, result)| !result.problems.is_empty());
        invalid
            .map(|(key, _)| key)
            .chain(self.claims.losing_services())
            .collect()
    }

    /// The number of current problems of all Services.
    pub fn problem_count(&self) -> usize {
        self.problem_count + self.claims.loser_count()
    }

    /// A copy of a Service with its results.
    pub fn extract(&self, key: &Key) -> Option<Extract> {
        let frontends = self.results.get(key).map(|result| &*result.frontends);
        let routes = frontends.into_iter().flatten().filter_map(|frontend| {
            let (_, route) = self.route(frontend).filter(|(owner, _)| *owner == key)?;
            Some((*frontend, route.clone()))
        });
        let slices = self
            .store
            .slices_of(key)
            .map(|(name, _)| &self.store.slices()[name]);
        Some(Extract {
            service: Arc::clone(self.services().get(key)?),
            problems: self.problems_of(key),
            node: self.environment.node.clone(),
            slices: slices.cloned().collect(),
            routes: routes.collect(),
        })
    }

    pub fn elements(&self) -> impl Iterator<Item = Element> {
        let own = self
            .routes()
            .flat_map(|(frontend, _, route)| route.own_elements(frontend));
        own.chain(self.shared.keys().copied())
    }

    /// The parameters among the elements: the values that need an nftables rule of their own.
    pub fn parameters(&self) -> impl Iterator<Item = Parameter> {
        // Parameters sort after all other elements.
        self.shared.keys().rev().map_while(|element| match element {
            Element::Parameter(parameter) => Some(*parameter),
            _ => None,
        })
    }

    /// The health check responses, by port.
    pub fn health_checks(&self) -> BTreeMap<u16, HealthCheck> {
        let mut by_port = BTreeMap::new();
        for ((port, service), local_pods) in &self.health_checks {
            let check = HealthCheck {
                service: service.clone(),
                local_pods: *local_pods,
            };
            by_port.insert(*port, check);
        }
        by_port
    }

    /// The frontends that several Services claim, and their owners.
    pub fn contested_frontends(&self) -> Vec<(Frontend, Key)> {
        self.claims.contested().collect()
    }
}

impl Changes {
    /// The elements to delete, and those to add afterwards.
    pub fn elements(&self) -> [Vec<Element>; 2] {
        let mut deleted = self.deleted_shared.clone();
        let mut added = self.added_shared.clone();
        for (frontend, [old_route, new_route]) in &self.routes {
            let elements_of = |route: &Option<Route>| -> BTreeSet<Element> {
                route
                    .iter()
                    .flat_map(|route| route.own_elements(*frontend))
                    .collect()
            };
            let old = elements_of(old_route);
            let new = elements_of(new_route);
            deleted.extend(old.difference(&new));
            added.extend(new.difference(&old));
        }
        [deleted, added]
    }
}
