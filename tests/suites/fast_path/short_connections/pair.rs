//! Plays the scripts of one pair, and logs what its sockets observe.
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use itertools::Itertools;
use lab::Result;
use lab::failure::Failure;
use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Socket, Type};

use super::connection::{Connection, Endpoint, Patience};
use super::plan::{Host, Pair};
use super::script::{Action, Course, Opening, Route, Slot};
use super::testbed::Hosts;

/// How long an action may wait: long enough for the first retransmission of a SYN, but not for the
/// second.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// The number of connections in one burst. A pair needs 64 connections per second to be eligible
/// for the fast path.
const BURST_LENGTH: usize = 48;
const BURST_GAP: Duration = Duration::from_millis(3);
const KEEP_WARM_INTERVAL: Duration = Duration::from_millis(15);
const FIRST_BURST_PORT: u16 = 33_000;
/// The connections of `keep_warm` have their own port range, because their number depends on
/// timing.
const FIRST_KEEP_WARM_PORT: u16 = 50_000;

/// The result of an action. It omits the client's port, because NAT picks a random one if ports
/// collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Accepted {
        by: Host,
        peer: IpAddr,
    },
    /// Only the client considers the connection established.
    NotAccepted,
    Failed(Failure),
    EarlyEof,
    WrongBytes,
}

pub struct Observation {
    step: usize,
    action: Action,
    /// The outcomes, run-length encoded as a count and an outcome. The count exceeds 1 only in a
    /// burst.
    pub outcome: Vec<(usize, Outcome)>,
    /// A lower bound on how long the network delayed the action.
    pub waited: Duration,
    /// An upper bound on the same delay.
    pub elapsed: Duration,
}

impl fmt::Display for Observation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "step {}, {:?}: {:?}, waited {:.1?} of {:.1?}",
            self.step, self.action, self.outcome, self.waited, self.elapsed
        )
    }
}

/// Plays the scripts of one pair. Its methods move the calling thread between network namespaces.
pub struct Player<'a> {
    pair: &'a Pair,
    hosts: &'a Hosts,
    listeners: Vec<(Host, Socket)>,
    /// Each slot's current connection, with the hosts of its two ends.
    connections: BTreeMap<Slot, ([Host; 2], Connection)>,
    /// The sockets of a slot's earlier connections, which may be half-open.
    leftovers: Vec<(Slot, Host, Endpoint)>,
    next_burst_port: u16,
    next_keep_warm_port: u16,
    pub log: Vec<Observation>,
}

impl<'a> Player<'a> {
    pub fn new(pair: &'a Pair, hosts: &'a Hosts) -> Result<Self> {
        let mut player = Self {
            pair,
            hosts,
            listeners: Vec::new(),
            connections: BTreeMap::new(),
            leftovers: Vec::new(),
            next_burst_port: FIRST_BURST_PORT,
            next_keep_warm_port: FIRST_KEEP_WARM_PORT,
            log: Vec::new(),
        };
        player.listen()?;
        Ok(player)
    }

    /// Plays the script for one step. After a timeout, the rest of the script is skipped, to limit
    /// how long a step can take.
    pub fn play(&mut self, step: usize, script: &[Action]) -> Result {
        for &action in script {
            let start = Instant::now();
            let mut patience = Patience::new(TIMEOUT);
            let outcome = self.act(action, &mut patience);
            let outcome = outcome.with_context(|| format!("{:?}, {action:?}", self.pair))?;
            let Some(&(_, last)) = outcome.last() else {
                continue;
            };
            self.log.push(Observation {
                step,
                action,
                outcome,
                waited: patience.waited,
                elapsed: start.elapsed(),
            });
            if matches!(
                last,
                Outcome::NotAccepted | Outcome::Failed(Failure::TimedOut)
            ) {
                self.connections.clear();
                break;
            }
        }

        Ok(())
    }

    /// Keeps the pair eligible for the fast path by opening connections until `deadline`. Their
    /// outcomes are not compared. The last round of connections starts after the deadline.
    pub fn keep_warm(&mut self, deadline: Instant) -> Result {
        loop {
            let is_last_round = Instant::now() >= deadline;
            for &route in &self.pair.routes {
                self.next_keep_warm_port += 1;
                let mut patience = Patience::new(KEEP_WARM_INTERVAL);
                // Ignore the outcome: connections may fail while a change is taking effect.
                let _ = self.short_connection(route, self.next_keep_warm_port, &mut patience);
            }
            if is_last_round {
                return Ok(());
            }
            sleep(KEEP_WARM_INTERVAL);
        }
    }

    fn act(&mut self, action: Action, patience: &mut Patience) -> Result<Vec<(usize, Outcome)>> {
        let outcome = match action {
            Action::Burst(route) => return self.burst(route, patience),
            Action::Open(slot, route, opening) => self.open(slot, route, opening, patience),
            Action::Use(slot, operation) => {
                let Some((_, connection)) = self.connections.get_mut(&slot) else {
                    return Ok(Vec::new());
                };
                let result = connection.perform(operation, patience);
                connection.acknowledge()?;
                if result.is_err() {
                    self.connections.remove(&slot);
                }
                result.map(|()| Outcome::Done)
            }
        };
        Ok(vec![(1, outcome.or_else(classify)?)])
    }

    /// Makes [`BURST_LENGTH`] short connections, but stops at the first failure.
    fn burst(&mut self, route: Route, patience: &mut Patience) -> Result<Vec<(usize, Outcome)>> {
        let mut outcomes = Vec::new();
        for _ in 0..BURST_LENGTH {
            self.next_burst_port += 1;
            let outcome = self.short_connection(route, self.next_burst_port, patience);
            let outcome = outcome.or_else(classify)?;
            outcomes.push(outcome);
            if !matches!(outcome, Outcome::Accepted { .. }) {
                break;
            }
        }
        sleep(BURST_GAP);
        Ok(outcomes.into_iter().dedup_with_count().collect())
    }

    fn short_connection(
        &self,
        route: Route,
        port: u16,
        patience: &mut Patience,
    ) -> io::Result<Outcome> {
        let client = self.connect(route, port, Opening::Normal, patience)?;
        let Ok((by, peer, server)) = patience.until(|| self.accept()) else {
            return Ok(Outcome::NotAccepted);
        };
        let mut connection = Connection::new(client, server);
        for operation in Course::short() {
            connection.perform(operation, patience)?;
        }
        Ok(Outcome::Accepted { by, peer })
    }

    fn open(
        &mut self,
        slot: Slot,
        route: Route,
        opening: Opening,
        patience: &mut Patience,
    ) -> io::Result<Outcome> {
        let source = self.pair.source(route);
        self.vacate(slot, source);
        let port = match route {
            Route::Direct | Route::Service => self.pair.client_port(slot),
            Route::Reverse => self.pair.port,
        };
        if opening == Opening::ClosedPort {
            for (_, listener) in self.listeners.drain(..) {
                listener.shutdown(Shutdown::Read)?;
            }
        }
        let client = self.connect(route, port, opening, patience);
        if opening == Opening::ClosedPort {
            self.listen()?;
        }
        let client = client?;
        let Ok((by, peer, server)) = patience.until(|| self.accept()) else {
            return Ok(Outcome::NotAccepted);
        };
        let connection = Connection::new(client, server);
        self.connections.insert(slot, ([source, by], connection));
        Ok(Outcome::Accepted { by, peer })
    }

    /// Frees the slot's port on `source`, the host that is about to connect, by closing the slot's
    /// earlier sockets there. The sockets on other hosts stay open.
    fn vacate(&mut self, slot: Slot, source: Host) {
        if let Some((hosts, connection)) = self.connections.remove(&slot) {
            let ends = hosts.into_iter().zip(connection.ends);
            self.leftovers
                .extend(ends.filter_map(|(host, end)| Some((slot, host, end?))));
        }
        self.leftovers
            .retain(|leftover| (leftover.0, leftover.1) != (slot, source));
    }

    fn connect(
        &self,
        route: Route,
        port: u16,
        opening: Opening,
        patience: &mut Patience,
    ) -> io::Result<Endpoint> {
        // Drain the listeners, because an abandoned connection attempt may have reached one.
        while self.accept().is_ok() {}
        let client = Endpoint(self.bind(self.pair.source(route), port)?);
        client.connect(self.pair.destination(route), opening, patience)?;
        Ok(client)
    }

    fn accept(&self) -> io::Result<(Host, IpAddr, Endpoint)> {
        for (host, listener) in &self.listeners {
            if let Ok((socket, peer)) = listener.accept() {
                socket.set_nonblocking(true)?;
                return Ok((*host, peer.as_socket().unwrap().ip(), Endpoint(socket)));
            }
        }
        Err(ErrorKind::WouldBlock.into())
    }

    fn listen(&mut self) -> io::Result<()> {
        let pair = self.pair;
        for (host, port) in [
            (pair.server, pair.port),
            (pair.second_endpoint, pair.port),
            (pair.client, pair.client_port(0)),
        ] {
            let listener = self.bind(host, port)?;
            listener.listen(128)?;
            self.listeners.push((host, listener));
        }
        Ok(())
    }

    fn bind(&self, host: Host, port: u16) -> io::Result<Socket> {
        // Enter the namespace directly, because `Space::run` would start a thread for each
        // connection.
        setns(self.hosts[&host].net(), CloneFlags::CLONE_NEWNET)?;
        let address = SocketAddr::new(host.address(self.pair.family), port);
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM.nonblocking(),
            None,
        )?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.set_tcp_nodelay(true)?;
        socket.bind(&address.into())?;
        Ok(socket)
    }
}

/// Converts a socket error to an outcome. Fails if the error is not one that the network can cause.
fn classify(error: io::Error) -> Result<Outcome> {
    Ok(match error.kind() {
        ErrorKind::UnexpectedEof => Outcome::EarlyEof,
        ErrorKind::InvalidData => Outcome::WrongBytes,
        kind => Outcome::Failed(Failure::of_kind(kind).ok_or(error)?),
    })
}
