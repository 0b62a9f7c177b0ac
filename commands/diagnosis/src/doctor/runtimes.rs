//! Docker and podman: their versions, and whether they have the network.

use docker_driver::Engine;
use installer::Podman;
use node_api::config::{Config, MembershipKind};

use super::context::{Context, wait_for};
use super::problem::Problem;

/// These versions of dockerd panic when a container leaves the network of a plugin (moby 51554).
const CRASHING_DOCKERS: [&str; 3] = ["29.0.0", "29.0.1", "29.0.2"];

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    if context.config.membership == MembershipKind::Kubernetes {
        return None;
    }
    let mut problems = docker();
    problems.extend(podman(context.config));
    (!problems.is_empty()).then_some(problems)
}

fn docker() -> Vec<Problem> {
    match wait_for(docker_driver::engine()) {
        Ok(Ok(Some(engine))) => crash(&engine)
            .into_iter()
            .chain([driver(&engine)])
            .collect(),
        Ok(Ok(None)) => Vec::new(),
        Ok(Err(error)) => vec![Problem::unknown("Docker", error)],
        Err(error) => vec![Problem::unknown("Docker", error)],
    }
}

fn crash(engine: &Engine) -> Option<Problem> {
    // Distributions and release candidates add a suffix.
    let mut parts = engine
        .version
        .split(|c: char| !c.is_ascii_digit() && c != '.');
    let is_affected = parts
        .next()
        .is_some_and(|release| CRASHING_DOCKERS.contains(&release));
    let uses_heddle = engine.has_driver || engine.has_network;
    (is_affected && uses_heddle).then(|| {
        Problem::error(
            format!("Docker {}", engine.version),
            "versions 29.0.0 to 29.0.2 crash when a container leaves the network of any plugin (moby issue 51554)",
            "upgrade Docker to 29.0.3 or later",
        )
    })
}

fn driver(engine: &Engine) -> Problem {
    let subject = format!("Docker {}", engine.version);
    match (engine.has_driver, engine.has_network) {
        (true, true) => Problem::ok(subject, "it has the network \"heddle\""),
        (true, false) => Problem::error(
            subject,
            "the driver has not created the network \"heddle\"",
            "journalctl -u heddle-docker",
        ),
        (false, true) => Problem::error(
            subject,
            "the driver does not run, so containers in the network \"heddle\" cannot start",
            "systemctl start heddle-docker",
        ),
        (false, false) => Problem::ok(
            subject,
            "it does not use Heddle; `heddle install --daemon` adds the driver",
        ),
    }
}

fn podman(config: &Config) -> Option<Problem> {
    let podman = Podman::find().filter(Podman::needs_driver)?;
    let subject = format!("podman {}", podman.version);
    Some(if !podman.has_driver() {
        Problem::ok(
            subject,
            "it does not use Heddle; `heddle install` adds the driver",
        )
    } else if podman.has_network() {
        Problem::ok(subject, "it has the network \"heddle\"")
    } else {
        Problem::error(
            subject,
            "its network \"heddle\" is missing, as after `podman network prune` or `podman system reset`",
            format!(
                "podman network create --driver heddle --opt conflist={} heddle",
                config.conflist_path().display()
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
