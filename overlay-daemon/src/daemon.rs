//! Implements `heddle daemon` and `heddle cleanup`. Both only use the features through the entry
//! points in [`FEATURES`].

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
use crate::overlay::wireguard::demand;

/// Caps the configuration warnings recorded as events, so that they don't push out other events.
/// `heddle config check` prints them all.
const MAX_WARNINGS: usize = 10;

/// All features, in startup order. The status lists their problems in the same order, so that
/// causes come before effects. Cleanup runs in reverse order.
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

/// Runs the daemon until SIGTERM or SIGINT, or until a SIGHUP finds a changed configuration. The
/// kernel objects, the conflist and the pod CIDR claim stay in place. After [`Exit::Reload`], the
/// caller must re-execute the process.
///
/// `load` parses the configuration from the given text, or from `file` if passed `None`.
pub async fn run(
    mut config: Config,
    file: &Path,
    load: impl Fn(Option<&str>) -> Result<Config, Problem>,
) -> Result<Exit, Error> {
    set_resource_limits();
    paths::check_directories(&config)?;
    paths::check_credentials(&config)?;
    let _lock = lock::lock(&config)?;
    demand::decide(&mut config);
    let load_checked = |text: Option<&str>| -> Result<Config, Problem> {
        let mut new = load(text)?;
        // `has_automatic_tunnels` is decided at startup, not read from the file. Copy it, or the
        // new configuration could differ from the running one although the file is unchanged.
        new.has_automatic_tunnels = config.has_automatic_tunnels;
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
    // On an error, shut the features down first, and then return it.
    context.exit(result.clone().unwrap_or(Exit::Stop)).await;
    if result == Ok(Exit::Reload) {
        // Otherwise a second SIGHUP could kill the new process before it installs its handler.
        reload::block_signal();
        service_manager::report_reload();
    }
    Ok(result?)
}

/// Disables core dumps and raises the open-file limit. Failure of either isn't fatal.
fn set_resource_limits() {
    // A core dump would contain private keys.
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 0, 0) {
        warn!(%error, "cannot disable core dumps");
    }
    // Each waiting plugin, forwarded DNS query and health check port needs a file descriptor, and
    // the soft limit is usually only 1,024.
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        warn!(%error, "cannot raise the limit of open files");
    }
}

/// Waits for SIGTERM or SIGINT.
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

/// Records a startup event, followed by any warnings about the configuration.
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
    if let Some(further @ 1..) = config.warnings.len().checked_sub(MAX_WARNINGS) {
        warn!("the configuration has {further} more warnings: `heddle config check` prints all");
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
