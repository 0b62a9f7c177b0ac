//! Acts on Service problems: creates Kubernetes Events, and saves the owners of contested
//! frontends.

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

/// The delay between a change and its review. A review reads all frontends, so a single one covers
/// every change made during the delay.
const REVIEW_DELAY: Duration = Duration::from_secs(1);
const MAX_EVENTS_PER_SERVICE: usize = 5;

pub(super) struct Conflicts {
    cache: Cache<Vec<(Frontend, Key)>>,
    /// The contested frontends and their owners, mirroring `cache`.
    pub owners: Vec<(Frontend, Key)>,
    notices: watch::Sender<BTreeSet<Notice>>,
    /// When [`Self::review`] is due.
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
            // Without a usable file, which `load` has logged, no Service is preferred.
            owners: cache.load().unwrap_or_default(),
            cache,
            notices,
            review_at: None,
        }
    }

    /// Schedules a review after an update, if there are problems or the last review found any.
    pub fn schedule_review(&mut self, compiler: &Compiler) {
        let has_problems = compiler.problem_count() > 0;
        let had_problems = !self.owners.is_empty() || !self.notices.borrow().is_empty();
        if self.review_at.is_none() && (has_problems || had_problems) {
            self.review_at = Some(Instant::now() + REVIEW_DELAY);
        }
    }

    /// Stores the owners of contested frontends, and publishes the notices. Does nothing unless a
    /// review is scheduled.
    pub fn review(&mut self, compiler: &Compiler, nodes: &NodeFacts) {
        if self.review_at.is_none() {
            return;
        }
        self.review_at = None;
        let owners = compiler.contested_frontends();
        if owners != self.owners {
            self.owners.clone_from(&owners);
            self.cache.store(owners);
        }
        // All nodes find the same problems, so only a few of them, the reporters, create the
        // Events.
        let notices = if nodes.is_reporter {
            notices_of(compiler)
        } else {
            BTreeSet::new()
        };
        publish(&self.notices, notices);
    }
}

/// Creates notices for the first few problems of each Service.
fn notices_of(compiler: &Compiler) -> BTreeSet<Notice> {
    let mut notices = BTreeSet::new();
    for key in compiler.services_with_problems() {
        let Some(service) = compiler.services().get(key) else {
            continue;
        };
        for problem in compiler
            .problems_of(key)
            .iter()
            .take(MAX_EVENTS_PER_SERVICE)
        {
            notices.insert(Notice {
                object: key.clone(),
                uid: service.uid.clone(),
                reason: reason(problem),
                message: format!("{problem}: {}", problem.remedy()),
            });
        }
    }
    notices
}

/// The `reason` of the Kubernetes Event.
fn reason(problem: &ServiceProblem) -> &'static str {
    match problem {
        ServiceProblem::FrontendInUse { .. } | ServiceProblem::ApiServer(_) => "AddressConflict",
        _ => "NotServed",
    }
}
