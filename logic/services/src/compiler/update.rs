//! Applies the recorded changes, all at once or in portions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Changes, Compiler, ServiceResult};
use crate::backlog::Job;
use crate::frontends::{self, Compiled};
use crate::model::{Environment, Key, replace};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, Route};

/// The owner of each frontend before its first change in an update.
type FormerRoutes = BTreeMap<Frontend, Option<(Key, Route)>>;

impl Compiler {
    /// Applies all changes.
    pub fn update(&mut self) -> Changes {
        self.update_portion(usize::MAX)
    }

    /// Applies changes of about `limit` elements, so that a small change never waits for a large one. Each frontend changes at once, and
    /// so does each Service within the limit.
    pub fn update_portion(&mut self, limit: usize) -> Changes {
        let mut changes = Changes::default();
        let previous_environment = self.apply_environment();
        self.schedule_changes();
        changes.has_new_inputs = previous_environment.is_some() || self.has_backlog();
        // The shared elements of all routes depend on the pod CIDRs.
        let has_new_cidrs = previous_environment
            .as_ref()
            .is_some_and(|previous| previous.pod_cidrs != self.environment.pod_cidrs);
        let limit = if has_new_cidrs { usize::MAX } else { limit };
        let (mut before, mut work) = (FormerRoutes::new(), 0);
        while work < limit
            && let Some((key, mut job)) = self.backlog.pop()
        {
            if !job.is_compiled {
                self.compile(&key, &mut job, &mut changes);
                job.steps.retain(|(frontend, route)| {
                    has_new_cidrs || self.claims.route_of(frontend, &key) != route.as_ref()
                });
                work += job.size;
            }
            work += self.claim(&key, &mut job, limit, &mut before);
            if !job.steps.is_empty() {
                self.backlog.push(key, job);
            }
        }
        self.settle(before, previous_environment.as_ref(), &mut changes);
        changes
    }

    /// Whether the last update has left changes for the next one.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    fn schedule_changes(&mut self) {
        for key in std::mem::take(&mut self.changed) {
            let size = self.store.services().get(&key).map(|service| {
                frontends::size(service, self.store.slices_of(&key), &self.environment)
            });
            let larger = self.budget.size(&key).max(size.unwrap_or_default());
            self.budget.set_size(&key, size);
            self.backlog.invalidate(key, larger);
        }
        for key in self.budget.settle() {
            self.backlog.invalidate(key.clone(), self.budget.size(&key));
        }
    }

    /// Takes steps of a job up to `limit` elements, and returns their number.
    fn claim(
        &mut self,
        key: &Key,
        job: &mut Job,
        limit: usize,
        before: &mut FormerRoutes,
    ) -> usize {
        let mut work = 0;
        while work < limit
            && let Some((frontend, route)) = job.steps.pop()
        {
            let owner = self.claims.owner(&frontend);
            work += route
                .iter()
                .chain(owner.map(|claim| &claim.route))
                .map(Route::size)
                .max()
                .unwrap_or_default();
            before
                .entry(frontend)
                .or_insert_with(|| owner.map(|claim| (claim.service.clone(), claim.route.clone())));
            self.claims.set(frontend, key, route);
        }
        work
    }

    /// Chooses the owners of the changed frontends, and counts the users of the shared elements.
    fn settle(
        &mut self,
        before: FormerRoutes,
        previous_environment: Option<&Environment>,
        changes: &mut Changes,
    ) {
        // Whether each shared element existed before.
        let mut touched = BTreeMap::new();
        let former_owners = std::mem::take(&mut self.former_owners);
        for (frontend, old) in before {
            let (incumbent, old) = old.unzip();
            let incumbent = incumbent.as_ref().or_else(|| former_owners.get(&frontend));
            let created = |key: &Key| {
                self.store
                    .services()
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
                previous_environment.unwrap_or(&self.environment),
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
        let [old, new] =
            [&previous, &self.environment].map(|environment| &environment.all_node_addresses);
        let affected = self.store.services().iter().filter(|(_, service)| {
            affects_all
                || service.addresses().any(|address| {
                    old.contains(&address) != new.contains(&address)
                        || self.environment.has_api_server_at(address)
                })
        });
        self.changed.extend(affected.map(|(key, _)| key.clone()));
        Some(previous)
    }

    /// Replaces the steps of a job.
    fn compile(&mut self, key: &Key, job: &mut Job, changes: &mut Changes) {
        let service = self.store.services().get(key);
        let mut compiled = match service {
            Some(_) if self.budget.is_refused(key) => Compiled {
                problems: vec![ServiceProblem::OverBudget],
                ..Compiled::default()
            },
            Some(service) => {
                let slices: Vec<_> = self.store.slices_of(key).collect();
                frontends::compile(key, service, &slices, &self.environment)
            }
            None => Compiled::default(),
        };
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
        let claimed = job
            .steps
            .iter()
            .map(|(frontend, _)| frontend)
            .chain(&old.frontends);
        let removed: BTreeSet<Frontend> = claimed
            .filter(|frontend| !compiled.routes.contains_key(frontend))
            .copied()
            .collect();
        let routes = compiled
            .routes
            .into_iter()
            .map(|(frontend, route)| (frontend, Some(route)));
        // Removals precede the other steps, so that a Service never exceeds its size.
        job.steps = routes
            .chain(removed.into_iter().map(|frontend| (frontend, None)))
            .collect();
        job.is_compiled = true;
    }
}
