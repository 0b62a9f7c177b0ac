//! Translates the state of the gossip protocol into the membership.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip::keyring::RotationPhase;
use gossip::{Arrival, ClaimState, Electors, Gossip, Liveness, Member, NameConflict, Reach, Time};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use node_api::config::Config;
use node_api::status::Warning;
use node_api::tunnels::EncryptionMode;
use node_api::view::InvalidNode;
use node_api::{Node, Problem, Severity};

use super::edited_ranges::{contradiction, ungranted_cidr};
use super::state_file::GossipFile;
use super::warnings::{
    ignored_edit, missing_electors, no_gossip, outdated_peers, scarce_cidrs, warnings,
};
use super::{evidence, nat};
use crate::membership::ABOUT_GOSSIP;
use crate::membership::reachability::AnsweringPeers;
use crate::membership::source::{AbsentNodes, Membership, Outage, PeerLiveness};
use crate::system::name_conflict;

/// Time for a node to learn about all others. In simulation, 1,000 nodes that start at once need
/// half of this.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Builds the membership as of `now`.
pub(super) fn membership(
    gossip: &Gossip,
    state_file: &GossipFile,
    config: &Config,
    mode: EncryptionMode,
    reachability: &AnsweringPeers,
    now: Time,
) -> Membership {
    let name = &config.node_name;
    let peers = || gossip.nodes().filter(|member| member.node.name != *name);
    match gossip.name_conflict() {
        _ if gossip.is_removed(gossip.record().key) => return excluded(removed()),
        Some(NameConflict::CloneOf(at)) => return excluded(name_conflict::clone_of(name, at.ip())),
        Some(NameConflict::LostTo(at)) => return excluded(name_conflict::duplicate(name, at)),
        // The default membership is "not known yet", which leaves the paths alone while the
        // original node may still be running.
        _ if gossip.may_be_clone() => {
            return Membership {
                absent_nodes: absent_nodes(peers().map(|peer| (&peer.node, peer.slot)), config),
                ..Membership::default()
            };
        }
        _ => {}
    }
    // Only nodes with the same ranges can read each other's gossip.
    if peers().all(|peer| peer.state != Liveness::Alive)
        && let Some(problem) = contradiction(peers().map(|peer| (&peer.node, peer.slot)), config)
    {
        return excluded(problem);
    }
    let mut membership = Membership {
        is_known: true,
        is_settled: now.monotonic > SETTLE_TIME,
        own_cidrs: own_cidrs(gossip, config),
        own_tunnel_keys: gossip.record().node.tunnel_keys,
        may_assign_addresses: gossip.may_assign_addresses(now) && state_file.is_claim_stored(),
        warnings: warnings(gossip, now),
        ..Membership::default()
    };
    membership.problems.extend(state_file.problem().cloned());
    let translation = nat::unexpected_translation(gossip, config, mode, now);
    membership
        .problems
        .extend(claim_problem(gossip, config, translation.as_ref(), now));
    membership.warnings.extend(translation);
    membership.warnings.extend(scarce_cidrs(gossip, config));
    membership.notes.extend(nat::note(gossip, config));
    let electors = gossip.electors(now);
    // Before the membership settles, we may simply not have heard from a running elector yet.
    if membership.is_settled && matches!(gossip.claim(), ClaimState::Held { .. }) {
        let warning = missing_electors(&electors, config);
        membership.warnings.extend(warning);
    }
    if electors.is_edit_ignored {
        membership.warnings.push(ignored_edit());
    }
    membership.notes.extend(hints(gossip, &electors));
    add_peers(
        gossip,
        &electors,
        config,
        reachability,
        now,
        &mut membership,
    );
    // `relayed_port` is only set on a node that can use relays. This step comes last because it
    // reads the peers in `membership`.
    membership.transit = mode
        .relayed_port(config)
        .map(|_| Arc::new(nat::transit(gossip, &electors, &membership)));
    membership
}

/// Lists `peers`, given with their slots, as absent. Skips those whose subnets were not granted.
pub(super) fn absent_nodes<'a>(
    peers: impl Iterator<Item = (&'a Node, Option<u32>)>,
    config: &Config,
) -> AbsentNodes {
    peers
        .filter(|(node, slot)| ungranted_cidr(node, *slot, config).is_none())
        .map(|(node, _)| (node.name.clone(), node.pod_cidrs.clone()))
        .collect()
}

/// Notes about having a single elector, and about an unfinished key rotation.
fn hints(gossip: &Gossip, electors: &Electors) -> Vec<String> {
    let mut hints = Vec::new();
    let dialable = gossip
        .nodes()
        .filter(|member| member.reach != Reach::Hidden);
    if electors.list.addresses.len() == 1 && dialable.count() >= 3 {
        let hint = "no node can join while the only elector is down; `heddle electors set` with three nodes avoids that";
        hints.push(hint.to_owned());
    }
    let rotation = gossip.keyring().step();
    if rotation.is_some_and(|step| step.phase != RotationPhase::Complete) {
        let hint = "the gossip key is being replaced; if this was interrupted, `heddle gossip-key rotate` finishes it";
        hints.push(hint.to_owned());
    }
    hints
}

/// The membership of a node that was removed, or whose name belongs to another node. It has no
/// CIDRs or peers, because its BGP announcements and WireGuard handshakes would divert the other
/// node's traffic.
fn excluded(problem: Problem) -> Membership {
    Membership {
        is_known: true,
        is_settled: true,
        problems: vec![problem],
        ..Membership::default()
    }
}

fn removed() -> Problem {
    Problem::new("this node", "it was removed from the cluster").with_remedy(
        "run `heddle join TOKEN` to return, or `heddle leave --force` to clean this host",
    )
}

/// Adds the other members to `membership`, with their keys, states and outages, and the warnings
/// about them. A member that is down stays a peer for the grace period, or while it answers probes
/// or may relay, unless another node has its address.
fn add_peers(
    gossip: &Gossip,
    electors: &Electors,
    config: &Config,
    reachability: &AnsweringPeers,
    now: Time,
    membership: &mut Membership,
) {
    let grace = Duration::from_secs(config.grace_seconds);
    let live = gossip
        .nodes()
        .filter(|member| member.state == Liveness::Alive);
    // Addresses in use by live nodes. Leave out our own if we are behind NAT, where they are not
    // unique.
    let live_endpoints: HashSet<IpAddr> = live
        .filter(|member| member.reach == Reach::Local || member.node.name != config.node_name)
        .flat_map(|member| nat::dialed_endpoints(member, gossip))
        .collect();
    let outdated = gossip.outdated_peers(now);
    let has_hidden_nodes = gossip.nodes().any(|member| member.reach == Reach::Hidden);
    let mut known = 0;
    // The peers that answer probes although their gossip doesn't arrive, for an unknown reason.
    let mut silent = Vec::new();
    let keys = Arc::make_mut(&mut membership.keys);
    for member in gossip
        .nodes()
        .filter(|member| member.node.name != config.node_name)
    {
        let name = &member.node.name;
        known += 1;
        if let Some(cidr) = ungranted_cidr(&member.node, member.slot, config) {
            let reason = InvalidNode::NotGranted(cidr);
            membership.rejected.insert(name.clone(), reason);
            continue;
        }
        let endpoints = nat::dialed_endpoints(member, gossip);
        // For a member that is not alive: whether its address belongs to a live node.
        let is_replaced = || endpoints.iter().any(|ip| live_endpoints.contains(ip));
        let mut state = liveness(member);
        if state == PeerLiveness::Down {
            let last_answer = reachability.last_answer(name, now.monotonic);
            let silence = now
                .monotonic
                .saturating_sub(member.since.max(last_answer.unwrap_or_default()));
            // A relay's kernel keeps forwarding even when its daemon is down.
            let may_relay = has_hidden_nodes && electors.includes(name);
            // If another node took over the address, that node is the one answering the probes.
            if !reachability.is_answering(name) || is_replaced() {
                let endpoint = endpoints.first().copied().filter(|_| !is_replaced());
                let outage = outage(member, endpoint, now);
                membership.outages.insert(name.clone(), outage);
            }
            if is_replaced() || (silence > grace && !may_relay) {
                let subnets = member.node.pod_cidrs.clone();
                membership.absent_nodes.insert(name.clone(), subnets);
                continue;
            }
            if reachability.is_answering(name) {
                state = PeerLiveness::Up;
                if !outdated.contains(&name.as_str()) {
                    silent.push(name.as_str());
                }
            }
        }
        if let Some(key) = member.key {
            keys.insert(name.clone(), key);
        }
        membership.states.insert(name.clone(), state);
        membership.translated.extend(member.reach.public());
        let node = Node {
            endpoints,
            ..member.node.clone()
        };
        membership.nodes.push(node.into());
    }
    if !silent.is_empty() {
        let remedy = evidence::no_gossip_remedy(gossip, config.gossip_port, now);
        membership.warnings.push(no_gossip(&silent, remedy));
    }
    if !outdated.is_empty() {
        membership.warnings.push(outdated_peers(&outdated));
    }
    if known > 0 && membership.nodes.is_empty() {
        // Only a warning: the others may have failed, and this node still works.
        membership.warnings.push(Warning::new(
            ABOUT_GOSSIP,
            Severity::Error,
            format!("none of the {known} known peers is reachable"),
            "check the underlay; if the others work without this node, run `heddle join TOKEN`",
        ));
    }
}

/// The liveness of a member according to gossip.
fn liveness(member: &Member) -> PeerLiveness {
    match member.state {
        Liveness::Alive => PeerLiveness::Up,
        Liveness::Suspect => PeerLiveness::Suspect,
        Liveness::Down => PeerLiveness::Down,
    }
}

fn outage(member: &Member, endpoint: Option<IpAddr>, now: Time) -> Outage {
    let seconds = i64::try_from(member.down_since.unwrap_or(now.wall.as_secs()));
    // The time is only displayed, so one that is out of range becomes 1970.
    let since = seconds
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok());
    Outage {
        since: since.unwrap_or_default(),
        endpoint,
        pod_cidrs: member.node.pod_cidrs.clone(),
    }
}

/// The node CIDRs that correspond to the owned slot.
pub(super) fn own_cidrs(gossip: &Gossip, config: &Config) -> Vec<IpNetwork> {
    match gossip.claim() {
        ClaimState::Held { slot } | ClaimState::Fenced { slot, .. } => config.cidrs_of_slot(slot),
        ClaimState::Searching { .. } | ClaimState::Exhausted => Vec::new(),
    }
}

/// Why this node has no pod CIDR, or may not assign its addresses. `translation` is the warning
/// about unexpected NAT, which is then the likely cause.
fn claim_problem(
    gossip: &Gossip,
    config: &Config,
    translation: Option<&Warning>,
    now: Time,
) -> Option<Problem> {
    match gossip.claim() {
        ClaimState::Held { .. } => None,
        ClaimState::Searching { .. } if gossip.arrival() == Arrival::Lost => {
            let cause = format!(
                "it has lost its state in {}, and the electors have not taken it back",
                config.state_dir.display()
            );
            let remedy = format!(
                "if this persists, run `heddle join TOKEN` with a token from another node, or restore a backup; only if the cluster has no other node, run `heddle electors set --force {}`",
                config.node_name
            );
            Some(Problem::new("this node", cause).with_remedy(remedy))
        }
        ClaimState::Searching { tried, .. } => {
            if let Some(Warning { text, remedy, .. }) = translation {
                return Some(
                    Problem::new("this node", format!("it has no subnet: {text}"))
                        .with_remedy(remedy),
                );
            }
            let cause = format!(
                "it has no subnet yet: no majority of the electors has granted one ({tried} of {} were denied)",
                config.slots()
            );
            let remedy = evidence::searching_remedy(gossip, now);
            Some(Problem::new("this node", cause).with_remedy(remedy))
        }
        ClaimState::Fenced { reason, .. } => {
            let cause = format!("it assigns no new addresses: {reason}");
            Some(Problem::new("this node", cause))
        }
        ClaimState::Exhausted => {
            let cause = format!("all {} subnets are owned by other nodes", config.slots());
            let remedy = "widen the range, or run `heddle forget` for nodes that will never return";
            Some(Problem::new("\"cluster_cidrs\"", cause).with_remedy(remedy))
        }
    }
}
