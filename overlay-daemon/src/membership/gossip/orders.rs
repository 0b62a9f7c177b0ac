//! Checks the operator's orders against the state of the protocol, and translates them into its inputs.

use std::net::{IpAddr, SocketAddr};

use gossip::{AbsentNodes, Gossip, Input, Key, Liveness, Member, Time};
use model::Problem;
use model::socket::electors::{ChangeState, ElectorsStatus, ListedElector, Verb};

use super::api::{Order, Responder};

/// Responds to an order. `obstacle` is the reason why this node cannot store a change.
pub(super) fn input(order: Order, gossip: &Gossip, obstacle: Option<&Problem>, now: Time) -> Input {
    let can_store = obstacle.cloned().map_or(Ok(()), Err);
    match order {
        Order::ShowElectors(to) => respond(to, Ok((status(gossip, now), Input::Tick))),
        Order::ShowRotation(to) => {
            respond(to, Ok((gossip.rotation_progress().clone(), Input::Tick)))
        }
        Order::ChangeElectors(verb, nodes, to) => {
            let change = can_store.and_then(|()| change_electors(gossip, verb, &nodes, now));
            respond(to, change)
        }
        Order::RotateKey(absent, to) => {
            respond(to, can_store.and_then(|()| rotate_key(gossip, absent)))
        }
    }
}

/// An order whose client has given up is not carried out.
fn respond<T>(to: Responder<T>, result: Result<(T, Input), Problem>) -> Input {
    let (response, input) = match result {
        Ok((value, input)) => (Ok(value), input),
        Err(problem) => (Err(problem), Input::Tick),
    };
    to.send(response).map_or(Input::Tick, |()| input)
}

fn status(gossip: &Gossip, now: Time) -> ElectorsStatus {
    let electors = gossip.electors(now);
    let listed = |address: &SocketAddr| ListedElector {
        address: *address,
        node: member_at(gossip, address.ip()).map(|member| member.node.name.clone()),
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
        electors: electors.list.addresses.iter().map(listed).collect(),
    }
}

/// A running member may have the address of one that is gone.
fn member_at(gossip: &Gossip, ip: IpAddr) -> Option<&Member> {
    let members = gossip.nodes().filter(|it| it.node.endpoints.contains(&ip));
    members.min_by_key(|member| member.state == Liveness::Down)
}

fn change_electors(
    gossip: &Gossip,
    verb: Verb,
    nodes: &[String],
    now: Time,
) -> Result<(Vec<SocketAddr>, Input), Problem> {
    let current = gossip.electors(now).list;
    let mut wanted = match verb {
        Verb::Set => Vec::new(),
        Verb::Add | Verb::Remove => current.addresses.clone(),
    };
    for node in nodes {
        let address = address_of(gossip, &current.addresses, node)?;
        match verb {
            Verb::Remove => wanted.retain(|elector| *elector != address),
            Verb::Add if wanted.contains(&address) => {}
            Verb::Add | Verb::Set => wanted.push(address),
        }
    }
    if current.distance(&wanted) == 0 && wanted.len() == current.addresses.len() {
        return Ok((wanted, Input::Tick));
    }
    let checked = gossip.check_electors(&wanted, now);
    checked.map_err(|refusal| Problem::new("cannot change the electors", refusal))?;
    Ok((wanted.clone(), Input::ChangeElectors(wanted)))
}

/// The address of a node as an elector. `node` is its name or one of its addresses.
fn address_of(gossip: &Gossip, electors: &[SocketAddr], node: &str) -> Result<SocketAddr, Problem> {
    let with_port = node.parse::<SocketAddr>().ok();
    let ip = with_port.map(|it| it.ip()).or_else(|| node.parse().ok());
    let named = gossip.nodes().find(|member| member.node.name == node);
    let member = named.or_else(|| member_at(gossip, ip?));
    let ips = member.map_or(ip.as_slice(), |member| &member.node.endpoints);
    let elector = electors.iter().find(|elector| ips.contains(&elector.ip()));
    let address = elector.copied().or(member.map(|member| member.address));
    let address = address.filter(|address| with_port.is_none_or(|it| it.port() == address.port()));
    address.ok_or_else(|| {
        let cause = format!("{node:?} is not a node of this cluster");
        Problem::new("cannot change the electors", cause)
            .with_remedy("write a name or an address that `heddle peers` lists")
    })
}

fn rotate_key(gossip: &Gossip, absent: AbsentNodes) -> Result<((), Input), Problem> {
    let checked = gossip.check_rotation(absent);
    checked.map_err(|refusal| Problem::new("cannot replace the gossip key", refusal))?;
    Ok(((), Input::RotateKey(Key::from_random(random()?), absent)))
}

/// Random bytes from the kernel.
pub(super) fn random() -> Result<[u8; 32], Problem> {
    let mut bytes = [0; 32];
    rand::TryRng::try_fill_bytes(&mut rand::rngs::SysRng, &mut bytes)
        .map_err(|error| Problem::new("kernel", format!("cannot read random numbers: {error}")))?;
    Ok(bytes)
}
