//! Checks Docker's and podman's versions, and whether they have our network.

use std::path::Path;

use docker_driver::Engine;
use installer::Podman;
use installer::platform::{DOCKER_SNAP, DOCKER_SNAP_REMEDY, uses_docker_snap};
use node_api::config::MembershipKind;
use node_api::socket::networks::{self, ListedNetwork};

use super::containers::fetch;
use super::context::{Context, wait_for};
use super::problem::NodeProblem;

/// The dockerd versions that panic when a container leaves a plugin's network (moby 51554).
const CRASHING_DOCKERS: [&str; 3] = ["29.0.0", "29.0.1", "29.0.2"];
/// If this unit exists, Heddle came from a package, and `heddle install --daemon` would add a
/// second copy of the binary.
const PACKAGED_UNIT: &str = "/usr/lib/systemd/system/heddle-docker.service";
const RUN_DRIVER: &str = "run `heddle docker` under this host's service manager";
const UNUSED: &str = "it does not use Heddle";

/// The state of Docker and podman. `None` if the host has neither, and on Kubernetes, whose pods
/// use no driver.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if context.config.membership == MembershipKind::Kubernetes {
        return None;
    }
    let mut problems = docker(context);
    problems.extend(podman(context));
    (!problems.is_empty()).then_some(problems)
}

/// Docker's state. Empty if Docker isn't running.
fn docker(context: &Context) -> Vec<NodeProblem> {
    if uses_docker_snap() && context.expects_daemon() {
        // Not an error: the host's containers may all run in podman or Nomad.
        return vec![NodeProblem::warning(
            "dockerd",
            DOCKER_SNAP,
            DOCKER_SNAP_REMEDY,
        )];
    }
    let response = match wait_for(docker_driver::engine()) {
        Ok(response) => response,
        Err(error) => return vec![NodeProblem::unknown("Docker", error)],
    };
    let engine = match response {
        Ok(Some(engine)) => engine,
        Ok(None) => return Vec::new(),
        Err(error) => return vec![NodeProblem::unknown("Docker", error)],
    };
    let mut problems = Vec::new();
    problems.extend(crash(&engine));
    problems.push(driver(context, &engine));
    problems.extend(namesakes(context, &engine));
    if engine.has_driver && !engine.gwbridge_harms.is_empty() {
        problems.push(NodeProblem::warning(
            "docker_gwbridge",
            engine.gwbridge_harms.join("; "),
            "unless Swarm uses it, stop the containers with ports and run `docker network rm docker_gwbridge`; the driver creates a new one",
        ));
    }
    problems
}

/// Warns about Docker networks that have the name of a cluster network but use another driver.
fn namesakes(context: &Context, engine: &Engine) -> Vec<NodeProblem> {
    if !engine.has_driver || engine.foreign_networks.is_empty() {
        return Vec::new();
    }
    // Ignore errors: the `networks` check reports a daemon that doesn't answer.
    let networks: Vec<ListedNetwork> = fetch(context.config, networks::PATH).unwrap_or_default();
    let is_known = |name: &&String| networks.iter().any(|it| it.name.eq_ignore_ascii_case(name));
    let warn = |name: &String| {
        NodeProblem::warning(
            format!("network {name}"),
            "it has another driver on this host, so its containers do not reach those of Heddle's network with this name",
            format!(
                "if they should, replace it with `docker network create -d heddle --ipam-driver heddle {name}`"
            ),
        )
    };
    engine
        .foreign_networks
        .iter()
        .filter(is_known)
        .map(warn)
        .collect()
}

/// An error if Docker uses Heddle and has one of the [`CRASHING_DOCKERS`].
fn crash(engine: &Engine) -> Option<NodeProblem> {
    // Distributions and release candidates add a suffix.
    let mut parts = engine
        .version
        .split(|character: char| !character.is_ascii_digit() && character != '.');
    let is_affected = parts
        .next()
        .is_some_and(|release| CRASHING_DOCKERS.contains(&release));
    let uses_heddle = engine.has_driver || engine.has_network;
    (is_affected && uses_heddle).then(|| {
        NodeProblem::error(
            format!("Docker {}", engine.version),
            "versions 29.0.0 to 29.0.2 crash when a container leaves the network of any plugin (moby issue 51554)",
            "upgrade Docker to 29.0.3 or later",
        )
    })
}

/// Reports whether Docker has our driver and our network. Having one without the other is an error.
fn driver(context: &Context, engine: &Engine) -> NodeProblem {
    let subject = format!("Docker {}", engine.version);
    match (engine.has_driver, engine.has_network) {
        (true, true) => NodeProblem::ok(subject, "it has the network \"heddle\""),
        (true, false) => NodeProblem::error(
            subject,
            "the driver has not created the network \"heddle\"",
            "journalctl -u heddle-docker",
        ),
        (false, true) => NodeProblem::error(
            subject,
            "the driver is not running, so containers in the network \"heddle\" cannot start",
            if installer::has_systemd() {
                "systemctl start heddle-docker"
            } else {
                RUN_DRIVER
            },
        ),
        (false, false) if !installer::has_systemd() && context.expects_daemon() => {
            NodeProblem::warning(
                subject,
                "the driver is not running, so there is no network \"heddle\"",
                RUN_DRIVER,
            )
        }
        // The administrator has masked the unit.
        (false, false) if installer::has_docker_driver() => NodeProblem::ok(subject, UNUSED),
        (false, false) if Path::new(PACKAGED_UNIT).exists() => {
            missing_driver(context, subject, "heddle install")
        }
        (false, false) => missing_driver(context, subject, "heddle install --daemon"),
    }
}

/// Reports a runtime that lacks the driver. On a node, the runtime was probably installed after
/// Heddle.
fn missing_driver(context: &Context, subject: String, command: &str) -> NodeProblem {
    if context.expects_daemon() {
        NodeProblem::warning(subject, "Heddle's driver is not installed", "heddle init")
    } else {
        NodeProblem::ok(subject, format!("{UNUSED}; `{command}` adds the driver"))
    }
}

/// Whether podman has our driver and our network; `None` if there is no podman that needs a driver.
fn podman(context: &Context) -> Option<NodeProblem> {
    let podman = Podman::find().filter(Podman::needs_driver)?;
    let subject = format!("podman {}", podman.version);
    Some(if !podman.has_driver() {
        missing_driver(context, subject, "heddle install")
    } else if podman.has_network() {
        NodeProblem::ok(subject, "it has the network \"heddle\"")
    } else {
        NodeProblem::error(
            subject,
            "its network \"heddle\" is missing, as after `podman network prune` or `podman system reset`",
            format!(
                "podman network create --driver heddle --opt conflist={} heddle",
                context.config.conflist_path().display()
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_crashing_versions_of_docker_are_named() {
        let is_named = |version: &str, has_driver| {
            let engine = Engine {
                version: version.to_owned(),
                has_network: false,
                has_driver,
                gwbridge_harms: Vec::new(),
                foreign_networks: Vec::new(),
            };
            crash(&engine).is_some()
        };
        for version in ["29.0.0", "29.0.1+dfsg1", "29.0.2", "29.0.0-rc.2"] {
            assert!(is_named(version, true), "{version}");
            assert!(!is_named(version, false), "{version}");
        }
        for version in ["28.5.2", "29.0.3", "29.0.10", "29.1.0", "129.0.0", "dev"] {
            assert!(!is_named(version, true), "{version}");
        }
    }
}
