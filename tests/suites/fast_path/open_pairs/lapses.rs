//! When the lease lapses, conntrack meets the connections of open pairs in mid-stream. None may
//! hang, although the hosts drop invalid packets.
use std::io::Read;
use std::net::{Shutdown, SocketAddr};

use anyhow::{Context, ensure};
use itertools::iproduct;
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::overlay::{Cluster, Member, Placed};

use super::pair::Pair;
use crate::fast_path::traffic::{Streams, with_open_pairs};

const CLIENT: usize = 0;
const SERVER: usize = 1;
/// More than the window that conntrack has last seen.
static DATA: [u8; 100_000] = [7; 100_000];

type Transition = fn(&mut Member) -> Result;

/// The changes of the first host's daemon. The lease is in force after every second one.
const TRANSITIONS: [(&str, Transition); 7] = [
    ("SIGTERM", |member| member.stop(false)),
    ("a start after SIGTERM", Member::start),
    ("SIGKILL", |member| member.stop(true)),
    ("a start after SIGKILL", Member::start),
    ("SIGSTOP", |member| member.pause(true)),
    ("SIGCONT", |member| member.pause(false)),
    ("another SIGTERM", |member| member.stop(false)),
];
/// The numbers of transitions that a connection outlives.
const LIFETIMES: [usize; 3] = [1, 2, 3];

/// The last packets of a connection, and the end that sends the first of them.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Speaks(usize),
    Closes(usize),
    Aborts(usize),
    /// The client has closed its direction right after the handshake.
    HalfClosed,
}

const ENDINGS: [Ending; 7] = [
    Ending::Speaks(CLIENT),
    Ending::Speaks(SERVER),
    Ending::Closes(CLIENT),
    Ending::Closes(SERVER),
    Ending::Aborts(CLIENT),
    Ending::Aborts(SERVER),
    Ending::HalfClosed,
];

#[derive(Clone, Copy, Debug)]
struct Plan {
    server: SocketAddr,
    ending: Ending,
    /// Whether it carries data after each transition, or is idle until its end.
    is_used: bool,
    /// The index of the transition after which it ends.
    last_transition: usize,
}

pub fn connections_survive_without_the_daemon() -> Result {
    let (mut cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let member = &mut cluster.members[0];
    let near = member.add_pod("near")?;
    let (client, servers) = (&pods[0], [&near, &pods[1], &pods[2]]);
    let witness = Pair::between(client, &near)?;
    witness.wait_until_open(member)?;
    let mut connections = Vec::new();
    for (index, (name, transition)) in TRANSITIONS.into_iter().enumerate() {
        let plans = iproduct!(servers, ENDINGS, [false, true], LIFETIMES);
        for (number, (server, ending, is_used, lifetime)) in plans.enumerate() {
            let port = u16::try_from(10_000 + 1000 * index + number)?;
            let plan = Plan {
                server: (server.addresses[(index / 2 + number) % 2], port).into(),
                ending,
                is_used,
                last_transition: (index + lifetime).min(TRANSITIONS.len()) - 1,
            };
            connections.push((plan, plan.open(client, server)?));
        }

        transition(member)?;
        if index % 2 == 0 {
            witness.wait_until_tracked(&member.node)?;
        } else {
            witness.wait_until_open(member)?;
        }

        let describe = |plan: &Plan| format!("after {name}: {plan:?}");
        for (plan, streams) in connections.extract_if(.., |it| it.0.last_transition == index) {
            plan.end(streams).with_context(|| describe(&plan))?;
        }
        for (plan, streams) in connections.iter().filter(|(plan, _)| plan.is_used) {
            plan.send_data(streams).with_context(|| describe(plan))?;
        }
    }
    Ok(())
}

impl Plan {
    fn open(&self, client: &Placed, server: &Placed) -> Result<Streams> {
        let streams = Streams::open(&client.pod, self.server, &server.pod, self.server)?;
        if let Ending::HalfClosed = self.ending {
            close(&streams, CLIENT)?;
        }
        Ok(streams)
    }

    fn send_data(&self, streams: &Streams) -> Result {
        streams.transfer(SERVER, &DATA, 1)?;
        match self.ending {
            Ending::HalfClosed => Ok(()),
            _ => streams.transfer(CLIENT, &DATA, 1),
        }
    }

    fn end(&self, streams: Streams) -> Result {
        match self.ending {
            Ending::Speaks(side) => {
                streams.transfer(side, b"question", 1)?;
                streams.transfer(1 - side, b"answer", 1)
            }
            Ending::Closes(side) => {
                close(&streams, side)?;
                close(&streams, 1 - side)
            }
            Ending::Aborts(side) => {
                let mut other_end = streams.reset(side)?;
                ensure_fails(other_end.read_to_end(&mut Vec::new()), Failure::Closed)
            }
            Ending::HalfClosed => {
                streams.transfer(SERVER, b"answer", 1)?;
                close(&streams, SERVER)
            }
        }
    }
}

/// Closes one direction, and waits until the other end has noticed it.
fn close(streams: &Streams, side: usize) -> Result {
    streams.0[side].shutdown(Shutdown::Write)?;
    let length = (&streams.0[1 - side]).read_to_end(&mut Vec::new())?;
    ensure!(length == 0, "{length} unexpected bytes");
    Ok(())
}
