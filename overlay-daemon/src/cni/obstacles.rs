//! Detects what can break pods even though the conflist and the overlay are correct: a kernel that
//! can't do the source check and, on Kubernetes, [leftovers] from another pod network. Also
//! publishes the [`PodNetwork`].

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use netlink::features::{self, BRIDGE_FILTER};
use netlink::{Event, Monitor};
use node_api::config::{Config, MembershipKind};
use node_api::names::PROTOCOL;
use node_api::status::{About, Warning};
use node_api::{Problem, Severity};
use node_host::pod_network::PodNetwork;
use tokio::task::spawn_blocking;
use tracing::{debug, warn};

use super::leftovers::{self, ForeignRoute};
use crate::core::{Context, State, publish};
use crate::membership::Membership;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Caps the findings, since another network leaves one route per node and they share a few
/// remedies.
const MAX_REPORTED: usize = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Obstacles {
    /// Whether the first check is still running.
    pub is_pending: bool,
    pub problems: Vec<Problem>,
    pub warnings: Vec<Warning>,
}

pub(super) fn start(context: &mut Context) -> Result<(), Problem> {
    let config = Arc::new(context.config.clone());
    let is_on_kubernetes = config.membership == MembershipKind::Kubernetes;
    let is_pending = is_on_kubernetes || config.source_check_required_by().is_some();
    publish(
        &context.state.output(),
        Obstacles {
            is_pending,
            ..Obstacles::default()
        },
    );
    // Publish this before any task runs, so that no feature acts on the default value.
    publish(&context.state.output(), PodNetwork::detect(&config));
    let monitor = is_on_kubernetes.then(Monitor::route).transpose()?;
    let state = context.state.clone();
    context.spawn_endless(async move {
        wait_for_kernel(&config, &state).await;
        match monitor {
            Some(monitor) => follow_leftovers(&config, &state, monitor).await,
            None => {
                publish(&state.output(), Obstacles::default());
                pending().await
            }
        }
    });
    Ok(())
}

/// Reports a problem for as long as a setting requires the source check, and the kernel lacks it.
async fn wait_for_kernel(config: &Config, state: &State) {
    let mut interval = ticks::every(CHECK_INTERVAL);
    while config.source_check && lacks_bridge_filter().await {
        let Some(key) = config.source_check_required_by() else {
            // Log this here, because runtimes discard plugins' warnings.
            warn!(
                "the source check is off, because the kernel has no {}",
                BRIDGE_FILTER.name
            );
            return;
        };
        let problems = vec![kernel_problem(key)];
        publish(
            &state.output(),
            Obstacles {
                problems,
                ..Obstacles::default()
            },
        );
        interval.tick().await;
        publish(&state.output(), PodNetwork::detect(config));
    }
}

async fn lacks_bridge_filter() -> bool {
    // The probe blocks for an RCU grace period.
    match spawn_blocking(features::has_bridge_filter).await {
        Ok(Ok(is_present)) => !is_present,
        failure => {
            debug!(
                ?failure,
                "cannot find out whether the kernel supports the source check"
            );
            false
        }
    }
}

fn kernel_problem(key: &str) -> Problem {
    let setting = match key {
        "network_policy" => "network_policy = false (Helm: networkPolicy=false)",
        "ingress_policy" => "ingress_policy = \"open\"",
        _ => "encryption = \"preferred\"",
    };
    let cause = format!(
        "it has no {}, so no pod can start: \"{key}\" needs the source check",
        BRIDGE_FILTER.name
    );
    let remedy = format!(
        "use a kernel with CONFIG_NF_TABLES_BRIDGE, or give up that protection with {setting}"
    );
    Problem::new("kernel", cause).with_remedy(remedy)
}

async fn follow_leftovers(config: &Arc<Config>, state: &State, mut monitor: Monitor) -> Infallible {
    let mut membership = state.watch::<Membership>();
    let mut interval = ticks::every(CHECK_INTERVAL);
    let mut routes = read_routes(config).await;
    let mut network = PodNetwork::detect(config);
    loop {
        let mut obstacles = of_routes(&routes, &membership.borrow_and_update());
        obstacles
            .problems
            .extend(leftovers::preceding_conflist(&network, config));
        publish(&state.output(), obstacles);
        if *state.output::<PodNetwork>().borrow() != network {
            // Update the health first, so that the Node condition doesn't report a conflist that
            // was just removed.
            state.update_health();
            publish(&state.output(), network.clone());
        }
        // The kernel sends no event when it deletes a link's IPv4 routes, so keep polling as long
        // as any foreign routes exist.
        let is_clean = routes.as_ref().is_ok_and(Vec::is_empty);
        tokio::select! {
            Ok(()) = membership.changed(), if !is_clean => continue,
            _ = interval.tick() => {}
        }
        network = PodNetwork::detect(config);
        if has_foreign_event(&mut monitor) || !is_clean {
            routes = read_routes(config).await;
        }
    }
}

async fn read_routes(config: &Arc<Config>) -> Result<Vec<ForeignRoute>, Problem> {
    let config = Arc::clone(config);
    let read = spawn_blocking(move || leftovers::routes(&config)).await;
    Ok(read.map_err(|panic| Problem::new("routes", panic))??)
}

fn has_foreign_event(monitor: &mut Monitor) -> bool {
    let mut has_event = false;
    let drained = monitor.drain(|event| match event {
        Event::Route { protocol, .. } => has_event |= protocol != PROTOCOL,
        Event::Overrun => has_event = true,
        _ => {}
    });
    has_event || drained.is_err()
}

fn of_routes(routes: &Result<Vec<ForeignRoute>, Problem>, membership: &Membership) -> Obstacles {
    let mut obstacles = Obstacles::default();
    let mut warnings = Vec::new();
    match routes {
        Err(problem) => warnings.push(problem.clone()),
        Ok(routes) => {
            let findings = routes.iter().filter_map(|route| route.effect(membership));
            for (severity, problem) in findings {
                let list = if severity == Severity::Error {
                    &mut obstacles.problems
                } else {
                    &mut warnings
                };
                if list.len() < MAX_REPORTED
                    && list.iter().all(|known| known.remedy != problem.remedy)
                {
                    list.push(problem);
                }
            }
        }
    }
    for Problem {
        subject,
        cause,
        remedy,
    } in warnings
    {
        let text = format!("{subject}: {cause}");
        obstacles.warnings.push(Warning::new(
            About::ADDRESSES,
            Severity::Warning,
            text,
            remedy.unwrap_or_default(),
        ));
    }
    obstacles
}
