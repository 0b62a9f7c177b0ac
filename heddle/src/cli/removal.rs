//! `heddle forget` and `heddle cleanup`. Both interrupt traffic if the node is still in use, and
//! then need `--force`.

use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use diagnosis::client;
use hyper::{Method, StatusCode};
use itertools::Itertools;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::status::{PeerState, Status};
use node_api::view::printable_name;
use overlay_daemon::commands::CleanupReport;

use super::{Settings, electors, firewall, status, systemd};

/// `heddle forget`: releases the node CIDRs of another node.
pub async fn forget(config: &Config, node: &str, force: bool) -> Result {
    let status = status::request(config).await?;
    let obstacle = match config.membership {
        MembershipKind::Gossip | MembershipKind::Etcd => obstacle(&status, node, force),
        MembershipKind::Static => {
            Some("the nodes file defines the cluster: remove the node there".to_owned())
        }
        MembershipKind::Kubernetes => Some(format!(
            "Kubernetes defines the cluster: kubectl delete node {node}"
        )),
    };
    if let Some(obstacle) = obstacle {
        return Err(Failure::new(format!("cannot forget {node}: {obstacle}")));
    }
    let path = format!("/forget/{node}");
    let response = client::request(&config.run_dir, Method::POST, &path).await;
    match response.map_err(Failure::unavailable)? {
        (StatusCode::ACCEPTED, _) => {
            print(&format!("released the subnets of {node}"))?;
            Ok(ExitCode::SUCCESS)
        }
        (status, _) => Err(Failure::new(format!(
            "cannot forget {node}: the daemon responded {status}"
        ))),
    }
}

/// `heddle forget --stolen`: expels a node, replaces the gossip key, and prints which nodes have
/// the new key.
pub async fn forget_stolen(config: &Config, node: &str) -> Result {
    let obstacle = if config.membership != MembershipKind::Gossip {
        Some(
            "--stolen requires \"membership\" = \"gossip\": revoke the node's credentials at the membership source",
        )
    } else if node == config.node_name {
        Some("this is the node itself: run the command on another node")
    } else if node.is_empty() || printable_name(node) != node {
        Some("this is not a node name: use one that `heddle nodes` lists")
    } else {
        None
    };
    if let Some(obstacle) = obstacle {
        return Err(Failure::new(format!("cannot forget {node:?}: {obstacle}")));
    }
    electors::expel(config, node).await?;
    let status = status::request(config).await?;
    let (down, running): (Vec<_>, Vec<_>) = status
        .peers
        .keys()
        .partition(|name| status.peers[*name].state == PeerState::Down);
    print(&format!(
        "the gossip key is replaced, and all tokens are revoked; these nodes have the new key: {}",
        [&status.node].into_iter().chain(running).join(", ")
    ))?;
    for name in down {
        print(&format!(
            "{name} is down, and still trusts {node}: if the two can reach each other, run `heddle forget {name}` now, and `heddle join` on {name} when it returns; otherwise it gets the key automatically"
        ))?;
    }
    if config.encryption != Encryption::Required {
        print(
            "warning: this cluster does not require encryption, so a host that can forge the address of a node can still send packets to containers",
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Why a node must not be forgotten; `None` if it may be.
fn obstacle(status: &Status, node: &str, force: bool) -> Option<String> {
    if node == status.node {
        return Some("this is the node itself: stop its daemon, run heddle cleanup, then forget it on another node".into());
    }
    if force {
        return None;
    }
    match status.peers.get(node).map(|peer| peer.state) {
        Some(PeerState::Unreachable | PeerState::Down) => None,
        Some(state) => Some(format!(
            "its state is {state}, and its containers would lose their connectivity: stop its daemon first, or use --force"
        )),
        None => Some(
            "heddle peers does not list this node: check the name; if it was removed and its subnet is still in use, use --force"
                .into(),
        ),
    }
}

pub fn check_cleanup(config: &Config) -> Result {
    overlay_daemon::commands::check_cleanup(config)?;
    Ok(ExitCode::SUCCESS)
}

pub async fn cleanup(settings: &Settings, force: bool) -> Result {
    let config = &settings.load()?;
    if !force && let Err(failure) = check_daemon_stopped(config).await {
        return Err(Failure::new(format!("{failure}, or use --force")));
    }
    stop_unused_driver(settings, config).await;
    let CleanupReport { removed, restored } = clean_node(config)?;
    if removed.is_empty() && restored.is_empty() {
        print("nothing to remove")?;
    }
    if !removed.is_empty() {
        print(&format!("removed: {}", removed.join(", ")))?;
    }
    if !restored.is_empty() {
        print(&format!("restored: {}", restored.join(", ")))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Stops the Docker driver if the daemon is stopped and no containers are left. The driver outlives
/// the daemon, and would undo a removal.
pub async fn stop_unused_driver(settings: &Settings, config: &Config) {
    if !status::is_daemon_running(config).await && check_cleanup(config).is_ok() {
        systemd::stop_docker_driver(settings);
    }
}

/// Fails if the daemon runs, since it would undo a cleanup.
pub async fn check_daemon_stopped(config: &Config) -> Result<()> {
    if status::is_daemon_running(config).await {
        return Err(Failure::new(
            "the daemon is running and would restore what is removed: stop it first (systemctl stop heddle, or in your service manager)",
        ));
    }
    Ok(())
}

/// Removes everything that the daemon created, and our rules in the host's firewall. Returns what
/// was removed or restored.
pub fn clean_node(config: &Config) -> Result<CleanupReport> {
    let mut report = overlay_daemon::commands::cleanup(config).map_err(Failure::new)?;
    report.removed.extend(firewall::close(config)?);
    Ok(report)
}

#[cfg(test)]
mod tests {
    use node_api::status::Peer;

    use super::*;

    #[test]
    fn only_unreachable_peers_are_forgotten_without_force() {
        let mut status = Status {
            node: "n1".into(),
            ..Status::default()
        };
        for (name, state) in [("n2", "established"), ("n3", "unreachable")] {
            let peer = serde_json::json!({"state": state, "path": "vxlan", "pod_cidrs": []});
            let peer: Peer = serde_json::from_value(peer).unwrap();
            status.peers.insert(name.into(), peer);
        }
        let is_refused = |node, force| obstacle(&status, node, force).is_some();
        assert!(!is_refused("n3", false));
        assert!(is_refused("n2", false) && !is_refused("n2", true));
        assert!(is_refused("typo", false) && !is_refused("typo", true));
        assert!(is_refused("n1", false) && is_refused("n1", true));
    }
}
