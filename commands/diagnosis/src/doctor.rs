//! `heddle doctor`: checks the node for known causes of lost pod connectivity.
//!
//! Each check is a function in a module of its own. It reads what it needs from the `Context` and
//! returns the `NodeProblem`s that it finds. To add a check, write the function and add it to
//! `CHECKS`.

mod access;
mod addresses;
mod attachments;
mod conflist;
mod connections;
mod containers;
mod context;
mod daemon;
mod disks;
mod drops;
mod encryption;
mod forward_policy;
mod forwarding;
mod heartbeats;
mod host;
mod host_ports;
mod kernel;
mod kube_proxy;
mod leases;
mod managers;
mod masquerade;
mod names;
mod neighbour_tables;
mod networks;
mod paths;
mod plugins;
mod podman_names;
mod pods;
mod problem;
mod runtimes;
mod selinux;
mod services;
mod source_validation;
mod sysctls;
mod versions;
mod vpn;

use local_node::client;
use netlink::sysctl::Tree;
use node_api::Severity;
use node_api::config::Config;
use node_api::status::Status;
use serde::Serialize;

use self::context::Context;
use self::problem::NodeProblem;
pub use self::problem::Sysctl;

struct Check {
    name: &'static str,
    /// Returns the problems found, or `None` if the check doesn't apply to this node, in which case
    /// nothing is printed.
    run: fn(&mut Context) -> Option<Vec<NodeProblem>>,
    /// The text that is printed if the check finds no problem.
    ok_text: &'static str,
}

/// All checks, in output order. Causes come before their effects, so the first problem shown is the
/// one to fix first.
const CHECKS: &[Check] = &[
    Check {
        name: "kernel",
        run: kernel::check,
        ok_text: "all required features are present",
    },
    Check {
        name: "selinux",
        run: selinux::check,
        ok_text: "systemd may execute the binary",
    },
    Check {
        name: "host",
        run: host::check,
        ok_text: "no conflicting routes or addresses",
    },
    Check {
        name: "sysctls",
        run: sysctls::check,
        ok_text: "all values are correct",
    },
    Check {
        name: "forwarding",
        run: forwarding::check,
        ok_text: "no FORWARD chain drops",
    },
    Check {
        name: "masquerade",
        run: masquerade::check,
        ok_text: "no NAT exemption is overridden",
    },
    Check {
        name: "plugins",
        run: plugins::check_files,
        ok_text: "unchanged since installation",
    },
    Check {
        name: "conflist",
        run: conflist::check,
        ok_text: "the runtime uses Heddle",
    },
    PODS,
    Check {
        name: "connections",
        run: connections::check,
        ok_text: "the connection limit is not reached",
    },
    LEASES,
    DISKS,
    NEIGHBOURS,
    Check {
        name: "managers",
        run: managers::check,
        ok_text: "no network manager controls Heddle's interfaces",
    },
    Check {
        name: "drops",
        run: drops::check,
        ok_text: "no packets dropped in the last 10 s",
    },
    Check {
        name: "daemon",
        run: daemon::check,
        ok_text: "running and ready",
    },
    Check {
        name: "versions",
        run: versions::check,
        ok_text: "no node runs an unsupported release",
    },
    Check {
        name: "ports",
        run: daemon::ports,
        ok_text: "no other process uses Heddle's ports",
    },
    Check {
        name: "addresses",
        run: addresses::check,
        ok_text: "this node has the addresses that the cluster expects",
    },
    Check {
        name: "keys",
        run: daemon::keys,
        ok_text: "all nodes use the same gossip keys",
    },
    Check {
        name: "gossip",
        run: daemon::gossip,
        ok_text: "gossip arrives from all reachable peers",
    },
    Check {
        name: "clock",
        run: daemon::clock,
        ok_text: "the clocks of all nodes agree",
    },
    Check {
        name: "etcd",
        run: daemon::etcd,
        ok_text: "all nodes are registered in etcd",
    },
    Check {
        name: "api",
        run: daemon::api,
        ok_text: "the Kubernetes API is reachable",
    },
    Check {
        name: "admission",
        run: daemon::admission,
        ok_text: "the daemon can change only its own Node",
    },
    Check {
        name: "policies",
        run: daemon::policies,
        ok_text: "all policies are enforced",
    },
    Check {
        name: "fast path",
        run: daemon::fast_path,
        ok_text: "in use",
    },
    Check {
        name: "encryption",
        run: encryption::check,
        ok_text: "no unencrypted packet leaves the trusted networks",
    },
    Check {
        name: "vpn",
        run: vpn::check,
        ok_text: "traffic does not fall back to another interface if the VPN stops",
    },
    Check {
        name: "services",
        run: services::check,
        ok_text: "kube-proxy's rules are present",
    },
    Check {
        name: "bgp",
        run: daemon::bgp,
        ok_text: "all sessions are established",
    },
    Check {
        name: "multicast",
        run: daemon::multicast,
        ok_text: "the daemon reports no problem",
    },
    Check {
        name: "features",
        run: daemon::features,
        ok_text: "no feature reports a problem",
    },
    Check {
        name: "paths",
        run: paths::check,
        ok_text: "all peers respond",
    },
    RUNTIMES,
    Check {
        name: "names",
        run: names::check,
        ok_text: "containers can resolve the cluster's names",
    },
    Check {
        name: "podman",
        run: podman_names::check,
        ok_text: "no container has two DNS servers",
    },
    Check {
        name: "networks",
        run: networks::check,
        ok_text: "no other interface bypasses network isolation",
    },
    ATTACHMENTS,
    HOST_PORTS,
    Check {
        name: "access",
        run: access::check,
        ok_text: "the firewall matches \"direct_access\"",
    },
    Check {
        name: "sources",
        run: source_validation::check,
        ok_text: "all sources are validated",
    },
];

/// The checks for a host that has only the plugins and no daemon.
const PLUGIN_CHECKS: &[Check] = &[
    Check {
        name: "plugins",
        run: plugins::check,
        ok_text: "installed; no daemon is set up, so there is no network between hosts",
    },
    Check {
        name: "forwarding",
        run: forward_policy::check,
        ok_text: "no FORWARD policy blocks pods or containers",
    },
    PODS,
    LEASES,
    DISKS,
    NEIGHBOURS,
    ATTACHMENTS,
    HOST_PORTS,
    RUNTIMES,
];

const PODS: Check = Check {
    name: "pods",
    run: pods::check,
    ok_text: "all have an address and a route",
};
const LEASES: Check = Check {
    name: "leases",
    run: leases::check,
    ok_text: "every lease is in use",
};
const HOST_PORTS: Check = Check {
    name: "host ports",
    run: host_ports::check,
    ok_text: "no other NAT rule competes with a host port",
};
const DISKS: Check = Check {
    name: "disks",
    run: disks::check,
    ok_text: "writable and not full",
};
const NEIGHBOURS: Check = Check {
    name: "neighbours",
    run: neighbour_tables::check,
    ok_text: "the ARP and NDP tables have room",
};
const RUNTIMES: Check = Check {
    name: "runtimes",
    run: runtimes::check,
    ok_text: "all runtimes have Heddle's network",
};
const ATTACHMENTS: Check = Check {
    name: "attachments",
    run: attachments::check,
    ok_text: "all pass the plugins' CHECK",
};

/// One result of a check: either a pass, or one problem that the check found.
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

/// Runs all checks. `status` is the daemon's status, or the error from requesting it.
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
    for check in checks {
        let Some(problems) = (check.run)(&mut context) else {
            continue;
        };
        if problems.is_empty() {
            findings.push(Finding {
                check: check.name,
                severity: Severity::Ok,
                text: check.ok_text.to_owned(),
                remedy: None,
                fix: None,
            });
        }
        for problem in problems {
            findings.push(Finding {
                check: check.name,
                text: problem.to_string(),
                severity: problem.severity,
                remedy: problem.remedy,
                fix: problem.fix,
            });
        }
    }
    Ok(findings)
}

/// Applies the sysctl fixes in `findings` and returns them.
///
/// # Errors
/// Stops at the first sysctl that cannot be set.
pub fn fix<'a>(config: &Config, findings: &'a [Finding]) -> netlink::Result<Vec<&'a Sysctl>> {
    let tree = Tree::new(&config.sysctl_dir);
    let mut fixed = Vec::new();
    for sysctl in findings.iter().filter_map(|finding| finding.fix.as_ref()) {
        tree.set(&sysctl.key, sysctl.value)?;
        fixed.push(sysctl);
    }
    Ok(fixed)
}
