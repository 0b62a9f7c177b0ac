//! What follows from the problems of all Services: Kubernetes Events, and the stored owners of contested frontends.

use std::collections::BTreeSet;
use std::time::Duration;

use node_api::config::Config;
use services::{Compiler, Frontend, Key, ServiceProblem};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::kube::notices::Notice;
use crate::membership::NodeFacts;

/// A review reads all frontends, so it covers the changes of this time.
const REVIEW_DELAY: Duration = Duration::from_secs(1);
const MAX_EVENTS_PER_SERVICE: usize = 5;

pub(super) struct Conflicts {
    cache: Cache<Vec<(Frontend, Key)>>,
    /// The content of the file.
    pub owners: Vec<(Frontend, Key)>,
    notices: watch::Sender<BTreeSet<Notice>>,
    pub review_at: Option<Instant>,
}

impl Conflicts {
    pub fn new(config: &Config, state: &State, notices: watch::Sender<BTreeSet<Notice>>) -> Self {
        let consequence =
            "after a restart, an address that two Services claim can change its owner";
        let cache = Cache::new(
            state,
            node_api::state_files::PROXY_OWNERS.path(&config.state_dir),
            consequence,
        );
        Self {
            owners: cache.load().unwrap_or_default(),
            cache,
            notices,
            review_at: None,
        }
    }

    /// After an update.
    pub fn schedule_review(&mut self, compiler: &Compiler) {
        if compiler.problem_count() > 0
            || !self.owners.is_empty()
            || !self.notices.borrow().is_empty()
        {
            self.review_at
                .get_or_insert_with(|| Instant::now() + REVIEW_DELAY);
        }
    }

    /// Does nothing unless a review is scheduled.
    pub fn review(&mut self, compiler: &Compiler, nodes: &NodeFacts) {
        if self.review_at.take().is_none() {
            return;
        }
        let owners = compiler.contested_frontends();
        if owners != self.owners {
            self.owners.clone_from(&owners);
            self.cache.store(owners);
        }
        let services = nodes.is_reporter.then(|| compiler.services_with_problems());
        let notices = services.into_iter().flatten().flat_map(|key| {
            let problems = compiler
                .problems_of(key)
                .into_iter()
                .take(MAX_EVENTS_PER_SERVICE);
            problems.filter_map(move |problem| {
                Some(Notice {
                    object: key.clone(),
                    uid: compiler.services().get(key)?.uid.clone(),
                    reason: reason(&problem),
                    message: format!("{problem}: {}", problem.remedy()),
                })
            })
        });
        publish(&self.notices, notices.collect());
    }
}

fn reason(problem: &ServiceProblem) -> &'static str {
    match problem {
        ServiceProblem::FrontendInUse { .. }
        | ServiceProblem::NodeAddress(_)
        | ServiceProblem::ApiServer(_) => "AddressConflict",
        _ => "NotServed",
    }
}
