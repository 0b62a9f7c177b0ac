//! `heddle daemon` and `heddle cleanup`. Both know the features only by their entry points, in
//! [`FEATURES`].

pub mod cleanup;
#[cfg(test)]
mod event_tests;
pub(crate) mod free_ports;
mod lock;
#[cfg(test)]
mod metrics_tests;
mod paths;
pub(crate) mod reload;
mod service_manager;

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node_api::config::Config;
use node_api::{Problem, Severity};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use crate::core::events::{EventDetails, EventKind, EventLog};
use crate::core::{Context, Error, Exit, Feature};

/// More warnings about the configuration would displace the other events. `heddle config check`
/// prints all.
const MAX_WARNINGS: usize = 10;

/// All features, in the order of their start and of their problems in the status: causes before
/// effects. Cleanup uses the reverse order.
pub(crate) const FEATURES: &[&dyn Feature] = &[
    &crate::fast_path::FastPathFeature,
    &crate::load_balancer::LoadBalancerFeature,
    &crate::membership::MembershipFeature,
    &crate::multicast::Multicast,
    &crate::overlay::Overlay,
    &crate::cni::Cni,
    &crate::policy::Policy,
    &crate::egress::EgressFeature,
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

/// Runs the daemon until SIGTERM or SIGINT, or until `load` reads a changed configuration from
/// `file` after SIGHUP. The kernel objects, the conflist and the claim stay in place. After
/// [`Exit::Reload`], the caller has to replace the process. Given a text, `load` reads that in
/// place of the file.
pub async fn run(
    config: Config,
    file: &Path,
    load: impl Fn(Option<&str>) -> Result<Config, Problem>,
) -> Result<Exit, Error> {
    set_resource_limits();
    paths::check_directories(&config)?;
    paths::check_credentials(&config)?;
    let _lock = lock::lock(&config)?;
    let load_checked = |text: Option<&str>| -> Result<Config, Problem> {
        let new = load(text)?;
        paths::check_credentials(&new)?;
        Ok(new)
    };
    let mut context = Context::new(config.clone(), FEATURES);
    crate::peers::start(&mut context);
    crate::kube::start(&mut context);
    for feature in FEATURES {
        feature.start(&mut context)?;
    }
    record_start(&context.config, &context.state.events());
    context.spawn_endless(service_manager::report_health(context.state.watch()));
    let state = context.state.clone();
    let reload = reload::requested(&config, file, load_checked, &state);
    let result = tokio::select! {
        () = state.reload_requested() => Ok(Exit::Reload),
        problem = state.missing_producer() => Err(problem),
        problem = context.failure() => Err(problem),
        result = termination() => result.map(|()| Exit::Stop).map_err(signal_problem),
        result = reload => result.map(|()| Exit::Reload).map_err(signal_problem),
    };
    // A problem stops the daemon, and is returned after the features have finished.
    context.exit(result.clone().unwrap_or(Exit::Stop)).await;
    if result == Ok(Exit::Reload) {
        // A further SIGHUP would otherwise terminate the new program before it has installed its
        // handler.
        reload::block_signal();
        service_manager::report_reload();
    }
    Ok(result?)
}

/// Forbids core dumps, and raises the limit of open files. The daemon can run without both.
fn set_resource_limits() {
    // The memory contains keys.
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 0, 0) {
        warn!(%error, "cannot disable core dumps");
    }
    // Each waiting plugin, each forwarded DNS query and each port of a health check needs a
    // descriptor, and the usual soft limit is 1,024.
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        warn!(%error, "cannot raise the limit of open files");
    }
}

/// Returns when the process has received SIGTERM or SIGINT.
async fn termination() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let signal = tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    };
    info!(
        signal,
        "the daemon is exiting; containers keep their connectivity"
    );
    Ok(())
}

fn signal_problem(error: std::io::Error) -> Problem {
    Problem::new("signal handler", error)
}

/// Records the start as an event, followed by what is wrong with the configuration.
fn record_start(config: &Config, events: &EventLog) {
    events.record(EventDetails {
        kind: EventKind::Daemon,
        severity: Severity::Ok,
        object: config.node_name.clone(),
        text: format!("heddle {} started", env!("CARGO_PKG_VERSION")),
        remedy: None,
    });
    let first_mistake = config.check_mistakes().err();
    let warnings = config.warnings.iter().take(MAX_WARNINGS).cloned();
    for mistake in first_mistake.into_iter().chain(warnings) {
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
