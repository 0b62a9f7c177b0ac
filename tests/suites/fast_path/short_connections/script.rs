//! The actions that a pair performs in a step, and the random operations on each connection.
use std::time::Duration;

use lab::Random;

/// A slot selects a connection's client port. Connections in the same slot reuse the same port.
pub type Slot = u16;

#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Opens a series of short connections, each from an unused port.
    Burst(Route),
    Open(Slot, Route, Opening),
    /// Skipped if the slot's connection has failed.
    Use(Slot, Operation),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    Service,
    /// The pair's server connects to the client, with the same two ports.
    Reverse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    Normal,
    ClosedPort,
    /// The SYN expires at the first router.
    HopLimitOne,
    LostSyn,
    LostSynAck,
}

/// An end of a connection. The client is the one that has sent the SYN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Server,
}

impl Side {
    pub fn peer(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// The fabric drops the packets, so only the sender's node sees them.
    InFabric,
    /// The receiving socket drops the packets, so both nodes see them.
    AtReceiver,
}

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Write(Side, usize),
    /// Reads all that the peer has written.
    Read(Side),
    Shutdown(Side),
    /// Waits for an EOF or a reset.
    ReadEnd(Side),
    /// Waits until the side's FIN is acknowledged.
    AwaitClosed(Side),
    Reset(Side),
    /// Removes the socket without a packet, as a crash of its host does.
    Vanish(Side),
    SetHopLimit(Side, u32),
    SetDscp(Side, u32),
    /// Drops the packets that this side sends, until `StopLoss`.
    StartLoss(Side, Loss),
    StopLoss,
    Pause(Duration),
}

use Operation::*;

/// The operations of a connection after its handshake.
pub struct Course {
    /// The first operations. None of them waits for a timer, so afterwards the connection is still
    /// young (less than a quarter of a second old).
    pub beginning: Vec<Operation>,
    pub rest: Vec<Operation>,
}

impl Course {
    pub fn draw(random: &mut Random) -> Self {
        let mut beginning = Vec::new();
        for _ in 0..random.below(3) {
            beginning.extend(transfer(draw_side(random), random.size(10)));
        }
        let closed = random.one_in(5).then(|| draw_side(random));
        if let Some(side) = closed {
            beginning.extend(half_close(side));
        }
        let mut rest = Vec::new();
        for _ in 0..random.below(4) {
            let sender = closed.map_or_else(|| draw_side(random), Side::peer);
            rest.extend(draw_exchange(random, sender));
        }
        rest.extend(match closed {
            Some(side) => draw_second_close(random, side.peer()),
            None => draw_end(random),
        });
        Self { beginning, rest }
    }

    /// A connection that both sides close with a FIN.
    pub fn draw_orderly(random: &mut Random) -> Vec<Operation> {
        let (sender, first) = (draw_side(random), draw_side(random));
        let mut operations = draw_exchange(random, sender);
        operations.extend(half_close(first));
        operations.extend(draw_last_fin(random, first.peer()));
        operations
    }

    /// One request and its answer. The client closes first.
    pub fn short() -> Vec<Operation> {
        let (client, server) = (Side::Client, Side::Server);
        let request_and_answer = [transfer(client, 64), transfer(server, 64)];
        let closing = [half_close(client), half_close(server)];
        [request_and_answer, closing].concat().concat()
    }
}

fn draw_exchange(random: &mut Random, sender: Side) -> Vec<Operation> {
    let mut operations = match random.below(16) {
        0 => vec![SetHopLimit(sender, 5 + random.below(250) as u32)],
        1 => vec![SetDscp(sender, random.below(48) as u32)],
        2 => vec![Pause(Duration::from_millis(random.size(9) as u64))],
        // The next segment overtakes the retransmission.
        3 | 4 => with_loss(sender, draw_loss(random), Write(sender, 100)),
        _ => Vec::new(),
    };
    let bits = if random.one_in(3) { 21 } else { 12 };
    operations.extend(transfer(sender, random.size(bits)));
    operations
}

fn draw_end(random: &mut Random) -> Vec<Operation> {
    let side = draw_side(random);
    let peer = side.peer();
    let late_segment = vec![Write(peer, 1), ReadEnd(peer)];
    match random.below(12) {
        0 | 1 => vec![Reset(side), ReadEnd(peer)],
        2 => [
            with_loss(side, draw_loss(random), Reset(side)),
            late_segment,
        ]
        .concat(),
        3 => [vec![Vanish(side)], late_segment].concat(),
        // The next three cases leave behind either a half-open connection or just its conntrack
        // entries.
        4 => with_loss(side, draw_loss(random), Reset(side)),
        5 => vec![Vanish(side)],
        6 => vec![Vanish(side), Vanish(peer)],
        7 => {
            let lost_fin = with_loss(side, draw_loss(random), Shutdown(side));
            [
                lost_fin,
                vec![ReadEnd(peer)],
                draw_second_close(random, peer),
            ]
            .concat()
        }
        _ => [half_close(side).to_vec(), draw_second_close(random, peer)].concat(),
    }
}

/// Generates the operations with which `side` ends a connection after its peer has half-closed it.
fn draw_second_close(random: &mut Random, side: Side) -> Vec<Operation> {
    if random.one_in(8) {
        vec![Reset(side), ReadEnd(side.peer())]
    } else {
        draw_last_fin(random, side)
    }
}

fn draw_last_fin(random: &mut Random, side: Side) -> Vec<Operation> {
    let mut operations = match random.below(8) {
        0 => with_loss(side, draw_loss(random), Shutdown(side)),
        // The last ACK is lost, so the FIN is repeated.
        1 => with_loss(side.peer(), Loss::AtReceiver, Shutdown(side)),

        _ => vec![Shutdown(side)],
    };
    operations.extend([ReadEnd(side.peer()), AwaitClosed(side)]);
    operations
}

fn transfer(sender: Side, bytes: usize) -> [Operation; 2] {
    [Write(sender, bytes), Read(sender.peer())]
}

fn half_close(side: Side) -> [Operation; 2] {
    [Shutdown(side), ReadEnd(side.peer())]
}

fn with_loss(sender: Side, loss: Loss, operation: Operation) -> Vec<Operation> {
    vec![StartLoss(sender, loss), operation, StopLoss]
}

fn draw_side(random: &mut Random) -> Side {
    [Side::Client, Side::Server][random.below(2)]
}

fn draw_loss(random: &mut Random) -> Loss {
    [Loss::InFabric, Loss::AtReceiver][random.below(2)]
}
