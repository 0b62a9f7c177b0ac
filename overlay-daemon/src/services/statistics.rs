//! Counts for the status and metrics. They are updated incrementally, so reading them needs neither
//! a scan nor the compiler's lock.

use std::time::Duration;

use node_api::status::ServicesState;
use prometheus_client::metrics::histogram::Histogram;
use services::{Changes, Compiler, FrontendKind, Route};

use crate::core::Metrics;

/// The buckets for the duration of an update, in seconds.
const UPDATE_BUCKETS: [f64; 9] = [0.000_3, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0];

#[derive(Debug)]
pub(super) struct Statistics {
    pub counts: ServicesState,
    pub deleted_flows: u64,
    durations: Histogram,
}

impl Default for Statistics {
    fn default() -> Self {
        Self {
            counts: ServicesState::default(),
            deleted_flows: 0,
            durations: Histogram::new(UPDATE_BUCKETS),
        }
    }
}

impl Statistics {
    /// Records an update. `duration` is how long it took to compile and write the changes.
    pub fn record(&mut self, compiler: &Compiler, changes: &Changes, duration: Duration) {
        if changes.has_new_inputs {
            self.durations.observe(duration.as_secs_f64());
        }
        let counts = &mut self.counts;
        counts.services = compiler.services().len();
        counts.problems = compiler.problem_count();
        for (_, [old, new]) in &changes.routes {
            let old = Contribution::of(old.as_ref());
            let new = Contribution::of(new.as_ref());
            counts.frontends = counts.frontends + new.frontends - old.frontends;
            counts.frontends_without_endpoints =
                counts.frontends_without_endpoints + new.without_endpoints - old.without_endpoints;
            counts.endpoints = counts.endpoints + new.endpoints - old.endpoints;
        }
    }

    pub fn add_metrics(&self, metrics: &mut Metrics) {
        let counts = &self.counts;
        let help = "Number of Services with a ClusterIP";
        metrics.gauge("services", help, counts.services);
        let empty = counts.frontends_without_endpoints;
        metrics.gauges(
            "service_frontends",
            "Number of served combinations of an address, a protocol and a port",
            ["state"],
            [
                (["served"], counts.frontends - empty),
                (["no_endpoints"], empty),
            ],
        );
        let help = "Number of serving endpoints of all ports of Services";
        metrics.gauge("service_endpoints", help, counts.endpoints);
        let help = "Number of parts of Services that cannot be served";
        metrics.gauge("service_problems", help, counts.problems);
        let help = "Time to compile a batch of changes of Services and write it to the kernel";
        metrics.add("service_update_seconds", help, self.durations.clone());
        let help = "UDP flows that were deleted because they led to no serving endpoint";
        metrics.counter("service_deleted_flows", help, self.deleted_flows);
    }
}

/// What one frontend adds to the counts.
#[derive(Default)]
struct Contribution {
    frontends: usize,
    without_endpoints: usize,
    endpoints: usize,
}

impl Contribution {
    /// The contribution of a frontend with this route. It is zero if there is no route.
    fn of(route: Option<&Route>) -> Self {
        let Some(route) = route else {
            return Self::default();
        };
        // All frontends for a port and family have the same endpoints, so count them only for the
        // ClusterIP.
        let is_counted = route.kind == FrontendKind::ClusterIp;
        Self {
            frontends: 1,
            without_endpoints: usize::from(route.endpoints.is_empty()),
            endpoints: if is_counted { route.serving.len() } else { 0 },
        }
    }
}
