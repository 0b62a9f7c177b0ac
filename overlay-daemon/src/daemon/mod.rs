//! `heddle daemon` and `heddle cleanup`. They know the features only by their entry points.

pub mod cleanup;
#[cfg(test)]
mod event_tests;
mod lock;
#[cfg(test)]
mod metrics_tests;
mod paths;
mod reload;
mod service_manager;

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node_api::config::Config;
use node_api::{Problem, Severity};
use tokio::signal::unix::{SignalKind, signal};
use tracing::info;

use crate::core::events::{EventDetails, EventKind, EventLog};
use crate::core::{Context, Error, Exit, Feature};

/// More warnings about the configuration would displace the other events. `heddle config check` prints all.
const MAX_WARNINGS: usize = 10;

/// In the order of their start, and of their problems in the status: causes before effects. Cleanup uses the reverse order.
pub(crate) const FEATURES: &[&dyn Feature] = &[
    &crate::fast_path::FastPathFeature,
    &crate::load_balancer::LoadBalancerFeature,
    &crate::membership::MembershipFeature,
    &crate::multicast::Multicast,
    &crate::overlay::Overlay,
    &crate::cni::Cni,
    &crate::policy::Policy,
    &crate::services::Services,
    &crate::bgp::BgpFeature,
    &crate::diagnostics::Diagnostics,
    &crate::reachability::Reachability,
    &crate::relay::Relays,
    &crate::names::NamesFeature,
    &crate::networks::NetworksFeature,
    &crate::dns::Dns,
    &crate::join::Join,
    &crate::flows::Flows,
    &reload::Reload,
    &crate::api::Api,
];

/// Runs the daemon until SIGTERM or SIGINT, or until `load` reads a changed configuration from `file` after SIGHUP. The kernel objects, the conflist
/// and the claim stay in place. After [`Exit::Reload`], the caller has to replace the process.
///
/// # Errors
/// If the daemon cannot start or continue.
pub async fn run(
    config: Config,
    file: &Path,
    load: impl Fn() -> Result<Config, Problem>,
) -> Result<Exit, Error> {
    // The memory contains keys. Lowering this limit does not fail.
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    // Each waiting plugin, each forwarded DNS query and each port of a health check needs a descriptor, and the usual soft limit is 1,024.
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    paths::check_directories(&config)?;
    paths::check_credentials(&config)?;
    let _lock = lock::lock(&config)?;
    let load = || load().and_then(|new| paths::check_credentials(&new).map(|()| new));
    let mut context = Context::new(config.clone(), FEATURES);
    crate::peers::start(&mut context);
    crate::kube::start(&mut context);
    for feature in FEATURES {
        feature.start(&mut context)?;
    }
    record_start(&context.config, &context.state.events());
    context.spawn_endless(service_manager::report_health(context.state.watch()));
    let state = context.state.clone();
    let reload = reload::requested(&config, file, load, &state);
    let result = tokio::select! {
        () = state.reload_requested() => Ok(Exit::Reload),
        problem = state.missing_producer() => Err(problem),
        problem = context.failure() => Err(problem),
        result = termination() => result.map(|()| Exit::Stop).map_err(signal_problem),
        result = reload => result.map(|()| Exit::Reload).map_err(signal_problem),
    };
    context.exit(result.clone().unwrap_or(Exit::Stop)).await;
    if result == Ok(Exit::Reload) {
        reload::block_signal();
        service_manager::report_reload();
    }
    Ok(result?)
}

async fn termination() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let signal = tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    info!(signal, "exiting: pods keep their connectivity");
    Ok(())
}

fn signal_problem(error: std::io::Error) -> Problem {
    Problem::new("signal handler", error)
}

fn record_start(config: &Config, events: &EventLog) {
    events.record(EventDetails {
        kind: EventKind::Daemon,
        severity: Severity::Ok,
        object: config.node_name.clone(),
        text: format!("heddle {} started", env!("CARGO_PKG_VERSION")),
        remedy: None,
    });
    let mistake = config.check_mistakes().err();
    for mistake in mistake
        .into_iter()
        .chain(config.warnings.iter().take(MAX_WARNINGS).cloned())
    {
        events.record(EventDetails {
            kind: EventKind::Daemon,
            severity: Severity::Warning,
            object: mistake.subject,
            text: mistake.cause,
            remedy: mistake.remedy,
        });
    }
    if let Some(file) = &config.exposed {
        let file = file.display().to_string();
        events.record(EventDetails {
            kind: EventKind::Daemon,
            severity: Severity::Error,
            text: "it contains secrets, but other users can read or change it".into(),
            remedy: Some(format!(
                "chown root {file} && chmod 600 {file}, and replace the secrets in it if others use this host"
            )),
            object: file,
        });
    }
}
