//! `heddle doctor`: checks the node for known causes of lost pod connectivity.
//!
//! Each check is a function in a module of its own. It reads what it needs from the [`Context`] and returns the
//! [`Problem`]s that it finds. To add a check, write the function and add it to [`CHECKS`].

mod attachments;
mod conflist;
mod connections;
mod containers;
mod context;
mod daemon;
mod drops;
mod encryption;
mod forwarding;
mod heartbeats;
mod host;
mod kernel;
mod kube_proxy;
mod leases;
mod managers;
mod masquerade;
mod names;
mod networks;
mod paths;
mod plugins;
mod pods;
mod problem;
mod runtimes;
mod services;
mod source_validation;
mod sysctls;

use netlink::sysctl::Tree;
use node_api::Severity;
use node_api::config::Config;
use node_api::status::Status;
use serde::Serialize;

use self::context::Context;
use self::problem::Problem;
pub use self::problem::Sysctl;
use crate::client;

/// Name, function, and the text that is printed if the function finds no problem.
///
/// The function returns `None` if the check does not apply to this node: then nothing is printed.
type Check = (
    &'static str,
    fn(&mut Context) -> Option<Vec<Problem>>,
    &'static str,
);

/// All checks, in the order of the output: causes before their effects, so that the first problem is the one to solve first.
const CHECKS: &[Check] = &[
    ("kernel", kernel::check, "all required features are present"),
    ("host", host::check, "no conflicting routes or addresses"),
    ("sysctls", sysctls::check, "all values are correct"),
    ("forwarding", forwarding::check, "no FORWARD chain drops"),
    (
        "masquerade",
        masquerade::check,
        "no exemption is overridden",
    ),
    ("plugins", plugins::check_files, "as they were installed"),
    ("conflist", conflist::check, "the runtime uses Heddle"),
    PODS,
    (
        "connections",
        connections::check,
        "no pod has reached the limit",
    ),
    LEASES,
    ("managers", managers::check, "none manages our interfaces"),
    ("drops", drops::check, "no packets dropped in the last 10 s"),
    ("daemon", daemon::check, "running and ready"),
    ("ports", daemon::ports, "no other process holds our ports"),
    ("addresses", daemon::addresses, "as the cluster expects"),
    ("keys", daemon::keys, "all nodes use the same gossip keys"),
    (
        "gossip",
        daemon::gossip,
        "gossip arrives from all reachable peers",
    ),
    ("clock", daemon::clock, "the clocks of all nodes agree"),
    ("etcd", daemon::etcd, "all nodes are registered in etcd"),
    ("api", daemon::api, "the Kubernetes API is reachable"),
    ("policies", daemon::policies, "all are in force"),
    ("fast path", daemon::fast_path, "in use"),
    (
        "encryption",
        encryption::check,
        "packets to all peers are encrypted",
    ),
    (
        "services",
        services::check,
        "kube-proxy's rules are present",
    ),
    ("bgp", daemon::bgp, "all sessions are established"),
    (
        "multicast",
        daemon::multicast,
        "the daemon reports no problem",
    ),
    ("features", daemon::features, "none reports a problem"),
    ("paths", paths::check, "all peers respond"),
    RUNTIMES,
    (
        "names",
        names::check,
        "containers resolve the names of the cluster",
    ),
    (
        "networks",
        networks::check,
        "no other interface bypasses them",
    ),
    ATTACHMENTS,
    (
        "sources",
        source_validation::check,
        "all sources are validated",
    ),
];

/// The checks for a host without a daemon, which has only the plugins.
const PLUGIN_CHECKS: &[Check] = &[
    (
        "plugins",
        plugins::check,
        "installed; no daemon is set up, so pods reach no other host",
    ),
    PODS,
    LEASES,
    ATTACHMENTS,
    RUNTIMES,
];

const PODS: Check = ("pods", pods::check, "all pods have an address and a route");
const LEASES: Check = ("leases", leases::check, "every lease belongs to a pod");
const RUNTIMES: Check = ("runtimes", runtimes::check, "all have the network");
const ATTACHMENTS: Check = (
    "attachments",
    attachments::check,
    "all pods pass the CHECK of their plugins",
);

/// The result of a check: that there is no problem, or one of the problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The name of the check.
    pub check: &'static str,
    /// The severity.
    #[serde(rename = "verdict")]
    pub severity: Severity,
    /// The subject and the cause, in one sentence.
    pub text: String,
    /// The remedy, as a command where there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The sysctl that solves the problem and cannot cause another one.
    #[serde(skip)]
    pub fix: Option<Sysctl>,
}

/// Runs all checks. `status` is the status of the daemon, or why it cannot be read.
///
/// # Errors
/// If no netlink socket can be opened.
pub fn examine(
    config: &Config,
    status: Result<Status, client::Error>,
) -> netlink::Result<Vec<Finding>> {
    let mut context = Context::new(config, status)?;
    let checks = if context.expects_daemon() {
        CHECKS
    } else {
        PLUGIN_CHECKS
    };
    let mut findings = Vec::new();
    for (name, check, ok) in checks {
        match check(&mut context) {
            None => {}
            Some(problems) if problems.is_empty() => findings.push(Finding {
                check: name,
                severity: Severity::Ok,
                text: (*ok).to_owned(),
                remedy: None,
                fix: None,
            }),
            Some(problems) => findings.extend(problems.into_iter().map(|problem| Finding {
                check: name,
                text: problem.to_string(),
                severity: problem.severity,
                remedy: problem.remedy,
                fix: problem.fix,
            })),
        }
    }
    Ok(findings)
}

/// Sets the sysctls that solve problems, and returns them.
///
/// # Errors
/// If one cannot be set. Those after it are not set.
pub fn fix<'a>(config: &Config, findings: &'a [Finding]) -> netlink::Result<Vec<&'a Sysctl>> {
    let tree = Tree::new(&config.sysctl_dir);
    let wrong = findings.iter().filter_map(|finding| finding.fix.as_ref());
    wrong
        .map(|sysctl| {
            tree.set(&sysctl.key, sysctl.value)?;
            Ok(sysctl)
        })
        .collect()
}
