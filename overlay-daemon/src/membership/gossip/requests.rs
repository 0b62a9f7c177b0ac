//! Validates the operator's requests against the gossip state and turns them into state machine
//! inputs.

use std::net::{IpAddr, SocketAddr};

use gossip::{
    AbsentNodes, Arrival, ClaimState, Electors, Gossip, Input, Key, Liveness, Member, PublicKey,
    Reach, Refusal, Time,
};
use node_api::Problem;
use node_api::socket::electors::{ChangeState, ElectorsStatus, ListedElector, Verb};

use super::api::{GossipRequest, Responder};
use crate::membership::source::KeyStatus;
use crate::system::random::random;

/// The response to a request, and the input that carries the request out, if anything is to change.
type Outcome<T> = Result<(T, Option<Input>), Problem>;

/// Responds to a request, and returns the input that carries it out; `None` if nothing changes.
/// `obstacle` is the reason why this node cannot store a change.
pub(super) fn input(
    request: GossipRequest,
    gossip: &Gossip,
    obstacle: Option<&Problem>,
    now: Time,
) -> Option<Input> {
    let can_store = obstacle.cloned().map_or(Ok(()), Err);
    match request {
        GossipRequest::ShowElectors(to) => respond(to, Ok((status(gossip, now), None))),
        GossipRequest::Resign(to) => respond(to, can_store.map(|()| ((), Some(Input::Resign)))),
        GossipRequest::Retire {
            is_alone,
            responder,
        } => {
            let outcome = match gossip.check_retirement(now) {
                Err(refusal) if !is_alone => Err(Problem::new("cannot leave", refusal)),
                _ => Ok(((), Some(Input::Retire))),
            };
            respond(responder, outcome)
        }
        GossipRequest::ShowRotation(to) => {
            respond(to, Ok((gossip.rotation_progress().clone(), None)))
        }
        GossipRequest::ChangeElectors(verb, nodes, to) => {
            let change = can_store.and_then(|()| change_electors(gossip, verb, &nodes, now));
            respond(to, change)
        }
        GossipRequest::RotateKey(absent, to) => {
            respond(to, can_store.and_then(|()| rotate_key(gossip, absent)))
        }
        GossipRequest::Expel(node, to) => respond(to, can_store.and_then(|()| expel(gossip, node))),
        GossipRequest::Identify(node, key, to) => {
            respond(to, Ok((identify(gossip, &node, key), None)))
        }
        GossipRequest::Examine(newcomer, to) => {
            respond(to, Ok(((), Some(Input::Examine(newcomer)))))
        }
        GossipRequest::ShowPredecessor(newcomer, to) => {
            respond(to, Ok((gossip.predecessor(&newcomer, now), None)))
        }
        GossipRequest::Admit(newcomer, to) => respond(to, Ok(((), Some(Input::Admit(newcomer))))),
    }
}

/// Sends the response. Returns no input if the request failed or its client has gone away.
fn respond<T>(to: Responder<T>, outcome: Outcome<T>) -> Option<Input> {
    let (response, input) = match outcome {
        Ok((value, input)) => (Ok(value), input),
        Err(problem) => (Err(problem), None),
    };
    to.send(response).ok()?;
    input
}

fn status(gossip: &Gossip, now: Time) -> ElectorsStatus {
    let electors = gossip.electors(now);
    let listed = |(address, node): &(SocketAddr, Option<String>)| ListedElector {
        address: *address,
        node: node.clone(),
        up: !electors.missing.contains(address),
    };
    ElectorsStatus {
        number: electors.list.number,
        change: if electors.is_proposing {
            ChangeState::Proposed
        } else if electors.is_handing_over {
            ChangeState::Handover
        } else {
            ChangeState::Complete
        },
        automatic: electors.are_automatic,
        electors: electors.nodes.iter().map(listed).collect(),
    }
}

/// Finds the member with this address. If several share it, prefers one that is not hidden, then
/// one that is not down.
fn member_at(gossip: &Gossip, ip: IpAddr) -> Option<&Member> {
    gossip
        .nodes()
        .filter(|member| member.address.ip() == ip || member.node.endpoints.contains(&ip))
        .min_by_key(|member| {
            [
                member.reach == Reach::Hidden,
                member.state == Liveness::Down,
            ]
        })
}

/// Checks a change of the electors. Returns the new list, and the input that proposes or forces it.
fn change_electors(
    gossip: &Gossip,
    verb: Verb,
    nodes: &[String],
    now: Time,
) -> Outcome<Vec<SocketAddr>> {
    let current = gossip.electors(now);
    let wanted = wanted_electors(gossip, &current, verb, nodes)?;
    let is_stuck = !current.have_majority() || current.is_handing_over;
    let input = match verb {
        Verb::Force if is_stuck => force(gossip, &wanted),
        // While an ordinary change is possible, `Force` acts like `Set`.
        Verb::Set | Verb::Force if may_be_automatic(&current) => {
            end_automatic_choice(gossip, &wanted, now)
        }
        _ if gossip.has_electors(&wanted) => Ok(None),
        _ => propose(gossip, &wanted, now),
    };
    match input {
        Ok(input) => Ok((wanted, input)),
        Err(refusal) => Err(Problem::new("cannot change the electors", refusal)),
    }
}

fn force(gossip: &Gossip, wanted: &[SocketAddr]) -> Result<Option<Input>, Refusal> {
    gossip.check_forced_electors(wanted)?;
    Ok(Some(Input::ForceElectors(wanted.to_vec())))
}

fn may_be_automatic(electors: &Electors) -> bool {
    if electors.are_automatic {
        return true;
    }
    // If a single elector is configured, only that elector knows whether it would add others.
    let is_single_configured = electors.list.number == 0 && electors.nodes.len() == 1;
    is_single_configured && !electors.includes_this_node
}

/// Proposes `wanted` even if it is the current list, because that ends the automatic choice.
fn end_automatic_choice(
    gossip: &Gossip,
    wanted: &[SocketAddr],
    now: Time,
) -> Result<Option<Input>, Refusal> {
    match propose(gossip, wanted, now) {
        // The change in progress may yet replace the current list.
        Err(Refusal::InProgress) => Err(Refusal::InProgress),
        // The electors are already the requested ones, even though the choice stays automatic.
        Err(_) if gossip.has_electors(wanted) => Ok(None),
        proposal => proposal,
    }
}

fn propose(gossip: &Gossip, wanted: &[SocketAddr], now: Time) -> Result<Option<Input>, Refusal> {
    gossip.check_electors(wanted, now)?;
    Ok(Some(Input::ChangeElectors(wanted.to_vec())))
}

/// The list that results from applying `verb` with these nodes to the current electors.
fn wanted_electors(
    gossip: &Gossip,
    current: &Electors,
    verb: Verb,
    nodes: &[String],
) -> Result<Vec<SocketAddr>, Problem> {
    let mut wanted = match verb {
        Verb::Set | Verb::Force => Vec::new(),
        Verb::Add | Verb::Remove => current.nodes.iter().map(|(address, _)| *address).collect(),
    };
    for node in nodes {
        let address = address_of(gossip, current, node)?;
        match verb {
            Verb::Remove => wanted.retain(|elector| *elector != address),
            Verb::Add if wanted.contains(&address) => {}
            Verb::Add | Verb::Set | Verb::Force => wanted.push(address),
        }
    }
    Ok(wanted)
}

/// The current gossip address of a node. `node` is its name or one of its addresses.
fn address_of(gossip: &Gossip, electors: &Electors, node: &str) -> Result<SocketAddr, Problem> {
    // Anything that does not parse as an address is a name.
    let with_port = node.parse::<SocketAddr>().ok();
    let ip = with_port
        .map(|written| written.ip())
        .or_else(|| node.parse().ok());
    let named = gossip.nodes().find(|member| member.node.name == node);
    let member = named.or_else(|| member_at(gossip, ip?));
    // An elector keeps its listed address, even if it is no longer a member.
    let elector = electors.nodes.iter().find(|(address, name)| match member {
        Some(member) => name.as_ref() == Some(&member.node.name),
        None => Some(address.ip()) == ip,
    });
    let address = elector
        .map(|(address, _)| *address)
        .or(member.map(|member| member.address));
    // If the operator gave a port, it must match the node's.
    let address =
        address.filter(|address| with_port.is_none_or(|written| written.port() == address.port()));
    address.ok_or_else(|| {
        let cause = format!("{node:?} is not a node of this cluster");
        Problem::new("cannot change the electors", cause)
            .with_remedy("use a name or an address that `heddle peers` lists")
    })
}

/// Checks that this node may remove `node`, and returns the input that does it.
fn expel(gossip: &Gossip, node: String) -> Outcome<()> {
    let refusal = |cause: &str| Problem::new(format!("cannot remove {node}"), cause);
    if gossip.is_removed(gossip.record().key) {
        return Err(refusal("this node is not a member anymore")
            .with_remedy("run the command on another one"));
    }
    if !gossip.knows(&node) {
        return Err(refusal("the cluster has no node with this name")
            .with_remedy("use a name that `heddle nodes` lists"));
    }
    Ok(((), Some(Input::Forget(node))))
}

fn identify(gossip: &Gossip, node: &str, key: PublicKey) -> KeyStatus {
    let is_member = |member: &Member| member.node.name == node && member.key == Some(key);
    if gossip.is_removed(key) {
        KeyStatus::Removed
    } else if gossip.nodes().any(is_member) {
        KeyStatus::Member
    } else {
        KeyStatus::Unknown
    }
}

/// Checks that a rotation can begin, and returns the input that begins it with a new random key.
fn rotate_key(gossip: &Gossip, absent: AbsentNodes) -> Outcome<()> {
    if is_outside_its_cluster(gossip) {
        let cause = "this node has not joined its cluster yet or has lost its state, so the other nodes would not get the new key";
        return Err(
            Problem::new("cannot replace the gossip key", cause).with_remedy(
                "wait until `heddle status` succeeds, or run the command on another node",
            ),
        );
    }
    let checked = gossip.check_rotation(absent);
    checked.map_err(|refusal| Problem::new("cannot replace the gossip key", refusal))?;
    let key = Key::from_random(random()?);
    Ok(((), Some(Input::RotateKey(key, absent))))
}

/// Whether this node has yet to join its cluster. A rotation would then reach only the nodes that
/// it happens to know.
fn is_outside_its_cluster(gossip: &Gossip) -> bool {
    let has_no_subnet = matches!(gossip.claim(), ClaimState::Searching { .. });
    let own_key = Some(gossip.record().key);
    let is_alone = gossip.nodes().all(|member| member.key == own_key);
    has_no_subnet && (is_alone || gossip.arrival() == Arrival::Lost)
}
