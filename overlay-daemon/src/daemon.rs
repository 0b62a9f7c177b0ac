//! Implements `heddle daemon` and `heddle cleanup`. Both only use the features through the entry
//! points in [`FEATURES`].

pub mod cleanup;
#[cfg(test)]
mod event_tests;
pub(crate) mod free_ports;
mod kept_config;
mod lock;
#[cfg(test)]
mod metrics_tests;
mod paths;
pub(crate) mod reload;
mod service_manager;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node_api::config::Config;
use node_api::{Problem, Severity};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

pub use self::kept_config::ConfigFile;
use self::reload::{Hangups, NextConfig};
use crate::core::events::{EventDetails, EventKind, EventLog};
use crate::core::{Context, Error, Exit, Feature, State};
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
    &crate::gate::GateFeature,
    &crate::dns::Dns,
    &crate::join::Join,
    &crate::flows::Flows,
    &reload::Reload,
    &crate::api::Api,
];

/// Runs the daemon until SIGTERM or SIGINT, or until it has to reload. The kernel objects, the
/// conflist and the pod CIDR claim stay in place. After [`Exit::Reload`], the caller must
/// re-execute the process.
///
/// `config` is what `parse` has made of `file.text`.
pub async fn run(
    config: Config,
    file: &ConfigFile,
    parse: impl Fn(&str) -> Result<Config, Problem>,
) -> Result<Exit, Error> {
    set_resource_limits();
    paths::check_directories(&config)?;
    paths::check_credentials(&config)?;
    let _lock = lock::lock(&config)?;
    let parse_checked = |text: &str| -> Result<Config, Problem> {
        let new = parse(text)?;
        paths::check_credentials(&new)?;
        Ok(new)
    };
    let state = State::with_encryption(&config, demand::decide(&config), FEATURES);
    let mut context = Context::with_state(config.clone(), state.clone());
    crate::peers::start(&mut context);
    crate::kube::start(&mut context);
    for feature in FEATURES {
        feature.start(&mut context)?;
    }
    record_start(&context.config, &context.state.events());
    context.spawn_endless(service_manager::report_health(context.state.watch()));
    let mut hangups = Hangups::listen().map_err(signal_problem)?;
    let reload = reload::requested(&config, file, parse_checked, &state, &mut hangups);
    let result = tokio::select! {
        problem = state.missing_producer() => Err(problem),
        problem = context.failure() => Err(problem),
        result = termination() => result.map(|()| None).map_err(signal_problem),
        source = reload => Ok(Some(source)),
    };
    let Ok(Some(source)) = result else {
        // On an error, shut the features down first, and then return it.
        context.exit(Exit::Stop).await;
        return Ok(result.map(|_| Exit::Stop)?);
    };
    context.exit(Exit::Reload).await;
    hangups.pass_on().await;
    if source == NextConfig::InForce {
        file.keep_for_next_process();
    }
    service_manager::report_reload();
    Ok(Exit::Reload)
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
