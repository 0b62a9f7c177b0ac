//! The figures for the status and the metrics. They follow the changes, so reading them needs neither a walk nor the compiler's lock.

use std::time::Duration;

use node_api::status::ServicesState;
use prometheus_client::metrics::histogram::Histogram;
use services::{Changes, Compiler, FrontendKind};

use crate::core::Metrics;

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
    /// `duration` is the time for compiling and writing the changes.
    pub fn record(&mut self, compiler: &Compiler, changes: &Changes, duration: Duration) {
        if changes.has_new_inputs {
            self.durations.observe(duration.as_secs_f64());
        }
        let counts = &mut self.counts;
        counts.services = compiler.services().len();
        counts.problems = compiler.problem_count();
        for (_, routes) in &changes.routes {
            let [old, new] = routes.each_ref().map(|route| {
                route.as_ref().map_or([0; 3], |route| {
                    let is_counted = route.kind == FrontendKind::ClusterIp;
                    let endpoints = if is_counted { route.serving.len() } else { 0 };
                    [1, usize::from(route.endpoints.is_empty()), endpoints]
                })
            });
            let totals = [
                &mut counts.frontends,
                &mut counts.frontends_without_endpoints,
                &mut counts.endpoints,
            ];
            for ((total, old), new) in totals.into_iter().zip(old).zip(new) {
                *total = *total + new - old;
            }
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
