//! `heddle forget`: removes another node from the cluster. Forgetting a node that is still in use
//! interrupts its traffic, so that needs `--force`.

use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use hyper::{Method, StatusCode};
use itertools::Itertools;
use local_node::{api, client};
use node_api::config::{Config, EncryptionLevel, MembershipKind};
use node_api::status::{PeerState, Status};
use node_api::view::printable_name;

use crate::gossip_key;

/// `heddle forget`: releases the node CIDRs of another node.
pub async fn forget(config: &Config, node: &str, force: bool) -> Result {
    let status = api::status(config).await?;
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
    gossip_key::expel(config, node).await?;
    let status = api::status(config).await?;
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
    if config.encryption_level() == EncryptionLevel::Off {
        print(
            "warning: traffic within trusted networks is not encrypted, so a host there that can forge the address of a node can still send packets to containers",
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
        for (name, state) in [
            ("n2", PeerState::Established),
            ("n3", PeerState::Unreachable),
        ] {
            let peer = Peer {
                state,
                ..Peer::default()
            };
            status.peers.insert(name.into(), peer);
        }
        let is_refused = |node, force| obstacle(&status, node, force).is_some();
        assert!(!is_refused("n3", false));
        assert!(is_refused("n2", false) && !is_refused("n2", true));
        assert!(is_refused("typo", false) && !is_refused("typo", true));
        assert!(is_refused("n1", false) && is_refused("n1", true));
    }
}
