//! Keeps the objects, and recompiles the Services that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::claims::Claims;
use crate::element::{Element, Parameter};
use crate::extract::Extract;
use crate::frontends;
use crate::model::{Environment, Key, Service, Slice};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, Route};

/// The setters only record changes. The results are those of the last [`Compiler::update`].
#[derive(Debug, Default)]
pub struct Compiler {
    /// That of the current results, and that of the next update.
    environment: Environment,
    next_environment: Environment,
    services: BTreeMap<Key, Arc<Service>>,
    slices: BTreeMap<Key, Arc<Slice>>,
    /// Pairs of a Service and one of its slices.
    members: BTreeSet<(Key, Key)>,
    changed: BTreeSet<Key>,
    results: BTreeMap<Key, ServiceResult>,
    /// The number of problems in `results`.
    problem_count: usize,
    claims: Claims,
    /// The owners of contested frontends before a restart.
    former_owners: BTreeMap<Frontend, Key>,
    /// The number of routes that need each shared element.
    shared: BTreeMap<Element, u32>,
    /// By port and Service.
    health_checks: BTreeMap<(u16, Key), usize>,
}

#[derive(Debug, Default)]
struct ServiceResult {
    frontends: Box<[Frontend]>,
    health_check_port: Option<u16>,
    problems: Box<[ServiceProblem]>,
}

/// The answer at a `healthCheckNodePort`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    /// The Service that has the port.
    pub service: Key,
    /// The number of its ready pods on this node.
    pub local_pods: usize,
}

/// What an update has changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The old and the new route of each changed frontend.
    pub routes: Vec<(Frontend, [Option<Route>; 2])>,
    /// The shared elements that are no longer needed, and the new ones.
    shared: [Vec<Element>; 2],
    /// Whether an object or the environment has changed.
    pub has_new_inputs: bool,
    /// Whether a [`HealthCheck`] may have changed.
    pub has_health_checks: bool,
    /// The problems that a Service did not have before.
    pub problems: Vec<(Key, ServiceProblem)>,
}

/// All inputs of a compiler, for a copy on disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// The node and its cluster.
    pub environment: Environment,
    /// By `NAMESPACE/NAME`.
    pub services: BTreeMap<Key, Arc<Service>>,
    /// By `NAMESPACE/NAME`.
    pub slices: BTreeMap<Key, Arc<Slice>>,
}

impl Compiler {
    /// Adds, replaces or removes a Service.
    pub fn set_service(&mut self, key: Key, service: Option<Arc<Service>>) {
        if self.services.get(&key) != service.as_ref() {
            replace(&mut self.services, key.clone(), service);
            self.changed.insert(key);
        }
    }

    /// Adds, replaces or removes an EndpointSlice.
    pub fn set_slice(&mut self, key: Key, slice: Option<Arc<Slice>>) {
        if self.slices.get(&key) == slice.as_ref() {
            return;
        }
        if let Some(old) = replace(&mut self.slices, key.clone(), slice.clone()) {
            self.members.remove(&(old.service.clone(), key.clone()));
            self.changed.insert(old.service.clone());
        }
        if let Some(new) = slice {
            self.members.insert((new.service.clone(), key));
            self.changed.insert(new.service.clone());
        }
    }

    /// The environment that the next update applies.
    pub fn next_environment_mut(&mut self) -> &mut Environment {
        &mut self.next_environment
    }

    /// Lets these Services keep contested frontends in the next update.
    pub fn prefer_owners(&mut self, owners: Vec<(Frontend, Key)>) {
        self.former_owners = owners.into_iter().collect();
    }

    /// Compiles what has changed since the last call.
    pub fn update(&mut self) -> Changes {
        let mut changes = Changes::default();
        let previous_environment = self.apply_environment();
        changes.has_new_inputs = previous_environment.is_some() || !self.changed.is_empty();
        let mut before = BTreeMap::new();
        for key in std::mem::take(&mut self.changed) {
            self.compile(&key, &mut before, &mut changes);
        }
        // Whether each shared element existed before.
        let mut touched = BTreeMap::new();
        let former_owners = std::mem::take(&mut self.former_owners);
        for (frontend, old) in before {
            let (incumbent, old) = old.unzip();
            let incumbent = incumbent.as_ref().or_else(|| former_owners.get(&frontend));
            let created = |key: &Key| {
                self.services
                    .get(key)
                    .map_or("", |service| &service.created)
            };
            let losers = self.claims.settle(&frontend, incumbent, created);
            let new = self.claims.owner(&frontend).cloned();
            if let Some(owner) = &new {
                let problem = || ServiceProblem::FrontendInUse {
                    frontend,
                    owner: owner.service.clone(),
                };
                changes
                    .problems
                    .extend(losers.into_iter().map(|loser| (loser, problem())));
            }
            let routes = [old, new.map(|claim| claim.route)];
            let environments = [
                previous_environment.as_ref().unwrap_or(&self.environment),
                &self.environment,
            ];
            for ((route, environment), step) in routes.iter().zip(environments).zip([-1, 1]) {
                for element in route
                    .iter()
                    .flat_map(|route| route.shared_elements(frontend, environment))
                {
                    let count = self.shared.entry(element).or_default();
                    touched.entry(element).or_insert(*count > 0);
                    *count = count.saturating_add_signed(step);
                }
            }
            if routes[0] != routes[1] {
                changes.routes.push((frontend, routes));
            }
        }
        for (element, existed) in touched {
            let exists = self.shared[&element] > 0;
            if !exists {
                self.shared.remove(&element);
            }
            if exists != existed {
                changes.shared[usize::from(exists)].push(element);
            }
        }
        changes
    }

    /// Marks the Services that a new environment affects, and returns the previous one.
    fn apply_environment(&mut self) -> Option<Environment> {
        if self.next_environment == self.environment {
            return None;
        }
        let previous = std::mem::replace(&mut self.environment, self.next_environment.clone());
        let with_new_nodes = Environment {
            all_node_addresses: self.environment.all_node_addresses.clone(),
            ..previous.clone()
        };
        let affects_all = with_new_nodes != self.environment;
        let affected = self.services.iter().filter(|(_, service)| {
            affects_all || !service.external_ips.is_empty() || !service.load_balancer_ips.is_empty()
        });
        self.changed.extend(affected.map(|(key, _)| key.clone()));
        Some(previous)
    }

    /// `before` receives the owner of each frontend before its first change.
    fn compile(
        &mut self,
        key: &Key,
        before: &mut BTreeMap<Frontend, Option<(Key, Route)>>,
        changes: &mut Changes,
    ) {
        let service = self.services.get(key);
        let slices: Vec<_> = self.slices_of(key).collect();
        let mut compiled = service
            .map(|service| frontends::compile(service, &slices, &self.environment))
            .unwrap_or_default();
        let new = service.map(|service| ServiceResult {
            frontends: compiled.routes.keys().copied().collect(),
            health_check_port: service.health_check_port,
            problems: compiled.problems.as_slice().into(),
        });
        let health_check_port = new.as_ref().and_then(|new| new.health_check_port);
        let old = replace(&mut self.results, key.clone(), new).unwrap_or_default();
        self.problem_count = self.problem_count + compiled.problems.len() - old.problems.len();
        compiled
            .problems
            .retain(|problem| !old.problems.contains(problem));
        changes.problems.extend(
            compiled
                .problems
                .into_iter()
                .map(|problem| (key.clone(), problem)),
        );
        for (port, local_pods) in [
            (old.health_check_port, None),
            (health_check_port, Some(compiled.local_pods)),
        ] {
            if let Some(port) = port {
                replace(&mut self.health_checks, (port, key.clone()), local_pods);
                changes.has_health_checks = true;
            }
        }
        let removed: Vec<_> = old
            .frontends
            .iter()
            .filter(|old| !compiled.routes.contains_key(old))
            .map(|old| (*old, None))
            .collect();
        for (frontend, route) in compiled
            .routes
            .into_iter()
            .map(|(frontend, route)| (frontend, Some(route)))
            .chain(removed)
        {
            let owner = || {
                self.claims
                    .owner(&frontend)
                    .map(|claim| (claim.service.clone(), claim.route.clone()))
            };
            before.entry(frontend).or_insert_with(owner);
            self.claims.set(frontend, key, route);
        }
    }

    /// The environment of the results.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// All Services.
    pub fn services(&self) -> &BTreeMap<Key, Arc<Service>> {
        &self.services
    }

    /// All EndpointSlices.
    pub fn slices(&self) -> &BTreeMap<Key, Arc<Slice>> {
        &self.slices
    }

    /// The slices of a Service, by name.
    pub fn slices_of(&self, service: &Key) -> impl Iterator<Item = (&Key, &Slice)> {
        self.members
            .range((service.clone(), Key::from(""))..)
            .take_while(move |(owner, _)| owner == service)
            .filter_map(|(_, key)| Some((key, &**self.slices.get(key)?)))
    }

    /// The Service that has a frontend, and its route.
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

    /// The current problems of a Service.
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

    /// The number of current problems of all Services.
    pub fn problem_count(&self) -> usize {
        self.problem_count + self.claims.losers()
    }

    /// A copy of a Service with its results.
    pub fn extract(&self, key: &Key) -> Option<Extract> {
        let frontends = self.results.get(key).map(|result| &*result.frontends);
        let routes = frontends.into_iter().flatten().filter_map(|frontend| {
            let (_, route) = self.route(frontend).filter(|(owner, _)| *owner == key)?;
            Some((*frontend, route.clone()))
        });
        let slices = self.slices_of(key).map(|(name, _)| &self.slices[name]);
        Some(Extract {
            service: Arc::clone(self.services.get(key)?),
            problems: self.problems_of(key),
            node: self.environment.node.clone(),
            slices: slices.cloned().collect(),
            routes: routes.collect(),
        })
    }

    /// All elements.
    pub fn elements(&self) -> impl Iterator<Item = Element> {
        let own = self
            .routes()
            .flat_map(|(frontend, _, route)| route.own_elements(frontend));
        own.chain(self.shared.keys().copied())
    }

    /// The parameters among the elements.
    pub fn parameters(&self) -> impl Iterator<Item = Parameter> {
        // They sort after all other elements.
        self.shared.keys().rev().map_while(|element| match element {
            Element::Parameter(parameter) => Some(*parameter),
            _ => None,
        })
    }

    /// The answers by port.
    pub fn health_checks(&self) -> BTreeMap<u16, HealthCheck> {
        let checks = self.health_checks.iter();
        checks
            .map(|((port, service), local_pods)| {
                (
                    *port,
                    HealthCheck {
                        service: service.clone(),
                        local_pods: *local_pods,
                    },
                )
            })
            .collect()
    }

    /// The frontends that several Services claim, and their owners.
    pub fn contested_frontends(&self) -> Vec<(Frontend, Key)> {
        self.claims.contested().collect()
    }

    /// The current inputs.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            environment: self.next_environment.clone(),
            services: self.services.clone(),
            slices: self.slices.clone(),
        }
    }
}

impl Changes {
    /// The elements to delete, and those to add afterwards.
    pub fn elements(&self) -> [Vec<Element>; 2] {
        let [mut deleted, mut added] = self.shared.clone();
        for (frontend, routes) in &self.routes {
            let [old, new]: [BTreeSet<Element>; 2] = routes.each_ref().map(|route| {
                route
                    .iter()
                    .flat_map(|route| route.own_elements(*frontend))
                    .collect()
            });
            deleted.extend(old.difference(&new));
            added.extend(new.difference(&old));
        }
        [deleted, added]
    }
}

/// Inserts or removes a value, and returns the previous one.
fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}
