//! The task that connects one session to its socket.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bgp::{BfdState, Failure, Routes, Session, State};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Announced, BgpState, socket};
use crate::config::BgpPeer;

/// How long the connection remains open until the peer has received the reason for the end of the session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// In bytes: the maximum length of a message.
const BUFFER_SIZE: usize = 4096;

/// A session and everything that changes it.
pub(super) struct SessionTask {
    pub session: Session,
    pub peer: BgpPeer,
    /// The position in [`BgpState::sessions`].
    pub index: usize,
    pub announced: watch::Receiver<Announced>,
    /// Connections that the peer has opened.
    pub incoming: mpsc::Receiver<TcpStream>,
    /// Whether peers can connect to this node, by IPv4 and IPv6.
    pub listening: watch::Receiver<Vec<bgp::Family>>,
    /// The path to the peer; `None` without BFD.
    pub path: watch::Receiver<Option<BfdState>>,
    pub state: watch::Sender<BgpState>,
}

impl SessionTask {
    pub async fn run(mut self) -> Infallible {
        loop {
            if let Some(stream) = self.next_connection().await {
                self.communicate(stream).await;
            }
            self.publish();
        }
    }

    /// Opens or accepts a connection. `None` if that requires another attempt.
    async fn next_connection(&mut self) -> Option<TcpStream> {
        let is_listening = self
            .listening
            .borrow_and_update()
            .contains(&socket::family(&self.peer));
        let connects = match self.session.state() {
            State::Connect => true,
            // Another process holds the port.
            State::Active => !is_listening,
            _ => false,
        };
        tokio::select! {
            Some(stream) = self.incoming.recv() => Some(stream),
            result = socket::connect(&self.peer), if connects => match result {
                Ok(stream) => Some(stream),
                Err(error) => {
                    self.session.disconnected(Failure::NotConnected(Arc::new(error)), now());
                    None
                }
            },
            () = wait_for_timer(&self.session) => {
                self.session.advance(now());
                None
            }
            Ok(()) = self.listening.changed() => None,
            Ok(()) = self.path.changed() => None,
        }
    }

    /// Exchanges messages until the session ends.
    async fn communicate(&mut self, mut stream: TcpStream) {
        self.session.connected(now());
        self.set_routes(&stream);
        let mut path = *self.path.borrow_and_update();
        let mut buffer = [0; BUFFER_SIZE];
        while self.session.state().is_connected() {
            self.publish();
            // A peer that does not receive must not cause further output.
            let has_output = !self.session.output().is_empty();
            tokio::select! {
                _ = stream.writable(), if has_output => {
                    let sent = stream.try_write(self.session.output());
                    self.handle_result(sent, |session, sent| session.record_sent(sent));
                }
                _ = stream.readable(), if !has_output => {
                    let received = stream.try_read(&mut buffer);
                    self.handle_result(received, |session, length| match length {
                        0 => session.disconnected(Failure::Closed, now()),
                        _ => session.receive(&buffer[..length], now()),
                    });
                }
                () = wait_for_timer(&self.session) => self.session.advance(now()),
                Ok(()) = self.announced.changed() => self.set_routes(&stream),
                Ok(()) = self.path.changed() => {
                    let previous = std::mem::replace(&mut path, *self.path.borrow_and_update());
                    if (previous, path) == (Some(BfdState::Up), Some(BfdState::Down)) {
                        self.session.lose_path(now());
                    }
                }
                Some(new) = self.incoming.recv() => {
                    stream = new;
                    self.session.connected(now());
                    self.set_routes(&stream);
                }
            }
        }
        let _ = timeout(CLOSE_TIMEOUT, self.send_rest(&stream)).await;
    }

    fn handle_result(
        &mut self,
        result: io::Result<usize>,
        handle: impl FnOnce(&mut Session, usize),
    ) {
        match result {
            Ok(length) => handle(&mut self.session, length),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self
                .session
                .disconnected(Failure::Lost(Arc::new(error)), now()),
        }
    }

    /// Sends the reason for the end of the session.
    async fn send_rest(&mut self, stream: &TcpStream) -> io::Result<()> {
        while !self.session.output().is_empty() {
            stream.writable().await?;
            match stream.try_write(self.session.output()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => self.session.record_sent(result?),
            }
        }
        Ok(())
    }

    /// The next hop is the address of this node that the peer knows to be reachable, or else the underlay address.
    fn set_routes(&mut self, stream: &TcpStream) {
        let local = stream.local_addr().map(|address| address.ip()).ok();
        let announced = self.announced.borrow_and_update().clone();
        let next_hops: Vec<IpAddr> = local.into_iter().chain(announced.next_hops).collect();
        let route = |prefix: &ipnetwork::IpNetwork| {
            let mut next_hops = next_hops.iter();
            let next_hop = next_hops.find(|ip| ip.is_ipv4() == prefix.is_ipv4())?;
            Some((*prefix, *next_hop))
        };
        let routes: Routes = announced.prefixes.iter().filter_map(route).collect();
        self.session.set_routes(routes);
    }

    fn publish(&self) {
        let path = *self.path.borrow();
        self.state.send_if_modified(|state| {
            state.sessions[self.index].update(&self.peer, &self.session, path)
        });
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

async fn wait_for_timer(session: &Session) {
    match session.next_timer() {
        Some(timer) => sleep_until(timer.into()).await,
        None => std::future::pending().await,
    }
}
