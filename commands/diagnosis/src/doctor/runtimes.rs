//! Docker and podman: their versions, and whether they have the network.

use installer::Podman;
use node_api::config::{Config, MembershipKind};

use super::context::{Context, wait_for};
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    if context.config.membership == MembershipKind::Kubernetes {
        return None;
    }
    let problems: Vec<_> = [docker(), podman(context.config)]
        .into_iter()
        .flatten()
        .collect();
    (!problems.is_empty()).then_some(problems)
}

fn docker() -> Option<Problem> {
    let engine = match wait_for(docker_driver::engine()) {
        Ok(Ok(engine)) => engine?,
        Ok(Err(error)) => return Some(Problem::unknown("Docker", error)),
        Err(error) => return Some(Problem::unknown("Docker", error)),
    };
    let subject = format!("Docker {}", engine.version);
    Some(match (engine.has_driver, engine.has_network) {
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
    })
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
