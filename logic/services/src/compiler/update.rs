//! Applies the recorded changes, all at once or in portions.
//!
//! 1. Each changed Service gets a job in the backlog.
//! 2. A job is compiled to steps, each of which sets or removes the claim for one frontend. Steps
//!    are taken until the portion is full.
//! 3. Each touched frontend gets its owner, and the differences of the routes become the
//!    [`Changes`].

use std::collections::{BTreeMap, BTreeSet};

use super::{Changes, Compiler, ServiceResult};
use crate::backlog::Job;
use crate::element::Element;
use crate::frontends::{self, Compiled};
use crate::model::{Environment, Key, replace};
use crate::problem::ServiceProblem;
use crate::route::{Frontend, Route};

/// The owner and the route of each frontend before its first change in an update.
type FormerRoutes = BTreeMap<Frontend, Option<(Key, Route)>>;

impl Compiler {
    /// Applies all changes.
    pub fn update(&mut self) -> Changes {
        self.update_portion(usize::MAX)
    }

    /// Applies about `limit` elements' worth of changes, so that a small change never waits for a
    /// large one. Each frontend changes atomically, and so does each Service that fits within the
    /// limit.
    pub fn update_portion(&mut self, limit: usize) -> Changes {
        let mut changes = Changes::default();
        let previous_environment = self.apply_environment();
        self.schedule_changes();
        changes.has_new_inputs = previous_environment.is_some() || self.has_backlog();
        // Every route's shared elements depend on the pod CIDRs. If those changed, recount all
        // routes in this portion, because the next portion won't know the previous CIDRs.
        let has_new_cidrs = previous_environment
            .as_ref()
            .is_some_and(|previous| previous.pod_cidrs != self.environment.pod_cidrs);
        let limit = if has_new_cidrs { usize::MAX } else { limit };
        let mut before = FormerRoutes::new();
        let mut work = 0;
        while work < limit {
            let Some((key, mut job)) = self.backlog.pop() else {
                break;
            };
            if !job.is_compiled {
                self.compile(&key, &mut job, &mut changes);
                // An unchanged route needs no step, unless its shared elements must be counted
                // again.
                job.steps.retain(|(frontend, route)| {
                    has_new_cidrs || self.claims.route_of(frontend, &key) != route.as_ref()
                });
                work += job.size;
            }
            work += self.take_steps(&key, &mut job, limit, &mut before);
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

    /// Updates the budget for the changed Services. Queues a job for each of them, and for each
    /// Service that the budget newly refuses or admits.
    fn schedule_changes(&mut self) {
        for key in std::mem::take(&mut self.changed) {
            let size = self.store.services().get(&key).map(|service| {
                frontends::size(service, self.store.slices_of(&key), &self.environment)
            });
            // Removing the old elements is work too.
            let larger = self.budget.size(&key).max(size.unwrap_or_default());
            self.budget.set_size(&key, size);
            self.backlog.invalidate(key, larger);
        }
        for key in self.budget.settle() {
            self.backlog.invalidate(key.clone(), self.budget.size(&key));
        }
    }

    /// Takes steps from a job until they reach `limit` elements, and returns how many elements they
    /// covered. Records each touched frontend's previous owner in `before`.
    fn take_steps(
        &mut self,
        key: &Key,
        job: &mut Job,
        limit: usize,
        before: &mut FormerRoutes,
    ) -> usize {
        let mut work = 0;
        while work < limit {
            let Some((frontend, route)) = job.steps.pop() else {
                break;
            };
            let owner = self.claims.owner(&frontend);
            let old_size = owner.map_or(0, |claim| claim.route.size());
            let new_size = route.as_ref().map_or(0, Route::size);
            work += old_size.max(new_size);
            before
                .entry(frontend)
                .or_insert_with(|| owner.map(|claim| (claim.service.clone(), claim.route.clone())));
            self.claims.set(frontend, key, route);
        }
        work
    }

    /// Chooses the owners of the changed frontends, counts the users of the shared elements, and
    /// adds the differences to `changes`.
    fn settle(
        &mut self,
        before: FormerRoutes,
        previous_environment: Option<&Environment>,
        changes: &mut Changes,
    ) {
        // For each shared element whose count changes: whether it existed before.
        let mut touched = BTreeMap::new();
        let owners_before_restart = std::mem::take(&mut self.former_owners);
        for (frontend, former) in before {
            let (former_owner, old_route) = former.unzip();
            let incumbent = former_owner
                .as_ref()
                .or_else(|| owners_before_restart.get(&frontend));
            let new_route = self.choose_owner(frontend, incumbent, changes);
            // Release the old route's shared elements, which were counted under the previous
            // environment.
            if let Some(route) = &old_route {
                let environment = previous_environment.unwrap_or(&self.environment);
                for element in route.shared_elements(frontend, environment) {
                    let users = self.shared.entry(element).or_default();
                    touched.entry(element).or_insert(*users > 0);
                    *users = users.saturating_sub(1);
                }
            }
            if let Some(route) = &new_route {
                for element in route.shared_elements(frontend, &self.environment) {
                    let users = self.shared.entry(element).or_default();
                    touched.entry(element).or_insert(*users > 0);
                    *users = users.saturating_add(1);
                }
            }
            if old_route != new_route {
                changes.routes.push((frontend, [old_route, new_route]));
            }
        }
        self.report_shared_elements(touched, changes);
    }

    /// Chooses the owner of a frontend, and returns its route. Each Service that has newly lost the
    /// frontend gets a problem.
    fn choose_owner(
        &mut self,
        frontend: Frontend,
        incumbent: Option<&Key>,
        changes: &mut Changes,
    ) -> Option<Route> {
        // A removed Service can still have claims while its job is in the backlog.
        let created = |key: &Key| {
            self.store
                .services()
                .get(key)
                .map_or("", |service| &service.created)
        };
        let losers = self.claims.settle(&frontend, incumbent, created);
        let owner = self.claims.owner(&frontend)?;
        for loser in losers {
            let problem = ServiceProblem::FrontendInUse {
                frontend,
                owner: owner.service.clone(),
            };
            changes.problems.push((loser, problem));
        }
        Some(owner.route.clone())
    }

    /// Reports the shared elements that gained their first user or lost their last, and forgets the
    /// unused ones. `touched` records whether each element existed before.
    fn report_shared_elements(&mut self, touched: BTreeMap<Element, bool>, changes: &mut Changes) {
        for (element, existed) in touched {
            let exists = self.shared[&element] > 0;
            if !exists {
                self.shared.remove(&element);
            }
            if exists && !existed {
                changes.added_shared.push(element);
            } else if existed && !exists {
                changes.deleted_shared.push(element);
            }
        }
    }

    /// Switches to the next environment and marks the affected Services as changed. Returns the
    /// previous environment, or `None` if nothing changed.
    fn apply_environment(&mut self) -> Option<Environment> {
        if self.next_environment == self.environment {
            return None;
        }
        let previous = std::mem::replace(&mut self.environment, self.next_environment.clone());
        // A change of the nodes' addresses affects few Services. Any other change may affect all.
        let with_new_nodes = Environment {
            all_node_addresses: self.environment.all_node_addresses.clone(),
            ..previous.clone()
        };
        let affects_all = with_new_nodes != self.environment;
        let old_nodes = &previous.all_node_addresses;
        let new_nodes = &self.environment.all_node_addresses;
        // Whether a Service may have the address of an API server also depends on the addresses of
        // the nodes.
        let affected = self.store.services().iter().filter(|(_, service)| {
            affects_all
                || service.addresses().any(|address| {
                    old_nodes.contains(&address) != new_nodes.contains(&address)
                        || self.environment.has_api_server_at(address)
                })
        });
        self.changed.extend(affected.map(|(key, _)| key.clone()));
        Some(previous)
    }

    /// Compiles a Service: stores its result, reports its new problems, and replaces the steps of
    /// its job.
    fn compile(&mut self, key: &Key, job: &mut Job, changes: &mut Changes) {
        let service = self.store.services().get(key);
        let compiled = match service {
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
        let health_check_port = service.and_then(|service| service.health_check_port);
        let new = service.map(|_| ServiceResult {
            frontends: compiled.routes.keys().copied().collect(),
            health_check_port,
            problems: compiled.problems.as_slice().into(),
        });
        // A new Service had no frontends and no problems.
        let old = replace(&mut self.results, key.clone(), new).unwrap_or_default();

        self.problem_count = self.problem_count + compiled.problems.len() - old.problems.len();
        for problem in compiled.problems {
            if !old.problems.contains(&problem) {
                changes.problems.push((key.clone(), problem));
            }
        }

        if let Some(port) = old.health_check_port {
            self.health_checks.remove(&(port, key.clone()));
            changes.has_health_checks = true;
        }
        if let Some(port) = health_check_port {
            self.health_checks
                .insert((port, key.clone()), compiled.local_pods);
            changes.has_health_checks = true;
        }

        replace_steps(job, &old.frontends, compiled.routes);
    }
}

/// Replaces a job's steps with those that lead to `routes`. The Service may still hold claims on
/// its previous frontends and on the frontends of the job's pending steps, so obsolete ones get a
/// removal step.
fn replace_steps(job: &mut Job, old_frontends: &[Frontend], routes: BTreeMap<Frontend, Route>) {
    let unfinished = job.steps.iter().map(|(frontend, _)| frontend);
    let removed: BTreeSet<Frontend> = unfinished
        .chain(old_frontends)
        .filter(|frontend| !routes.contains_key(frontend))
        .copied()
        .collect();
    let new_claims = routes
        .into_iter()
        .map(|(frontend, route)| (frontend, Some(route)));
    let removals = removed.into_iter().map(|frontend| (frontend, None));
    // Steps are taken from the end, so the removals come first, and a Service never exceeds its
    // size.
    job.steps = new_claims.chain(removals).collect();
    job.is_compiled = true;
}
