//! The task that maintains the session with one peer.
//!
//! The task opens or accepts a connection, and then feeds the protocol's [`Session`] with the bytes
//! from the socket, the routes to announce, the host's addresses and the state of BFD. After each
//! step it publishes the session's status, and its record for the next daemon.
//!
//! A connected session is *settling* until the peer has processed its first routes. If the
//! connection ended earlier, the peer would remove the routes that it has kept from the previous
//! one (RFC 4724, section 4.2).

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bgp::{BfdState, Failure, Notification, Session, SessionState, Settings};
use netlink::Address;
use node_api::config::BgpPeer;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::debug;

use super::connection::{self, now};
use super::next_hops::PeerLink;
use super::records::{RecordStore, SessionRecord};
use super::shutdown::Shutdown;
use super::state::{missing_routes, update_status};
use super::{Announced, BgpState, socket};
use crate::core::{ExitGuard, publish};

/// How long a session that is still settling may delay the daemon's exit.
const SETTLING_TIMEOUT: Duration = Duration::from_millis(1800);

/// A session and everything that changes it.
pub(super) struct SessionTask {
    pub session: Session,
    pub peer: BgpPeer,
    /// The AS number of this node, unless the peer has `local_asn`.
    pub asn: u32,
    pub router_id: Ipv4Addr,
    /// The position of the peer in the configuration.
    pub index: usize,
    pub announced: watch::Receiver<Announced>,
    /// The addresses of this host.
    pub addresses: watch::Receiver<Vec<Address>>,
    /// Connections that the peer has opened.
    pub incoming: mpsc::Receiver<TcpStream>,
    /// The address families in which peers can connect to this node.
    pub listening: watch::Receiver<Vec<base::IpFamily>>,
    /// The state of the BFD session with the peer; `None` without BFD.
    pub path: watch::Receiver<Option<BfdState>>,
    /// This node's end of the last connection, without the port.
    pub local: watch::Sender<Option<SocketAddr>>,
    pub state: watch::Sender<BgpState>,
    pub records: Arc<RecordStore>,
}

/// Builds the protocol settings for `peer`. `record` describes the previous session with that peer.
pub(super) fn settings(
    asn: u32,
    router_id: Ipv4Addr,
    peer: &BgpPeer,
    record: Option<&SessionRecord>,
) -> Settings {
    Settings {
        asn: peer.local_asn.unwrap_or(asn),
        peer_asn: peer.asn,
        router_id,
        hold_time: peer.hold_seconds,
        restart_time: peer.restart_seconds,
        is_passive: peer.passive,
        has_extended_next_hop: peer.address.ip.is_ipv6(),
        has_extended_parameters: record.is_some_and(|record| record.has_extended_parameters),
        local_preference: peer.local_preference,
        med: peer.med,
        communities: peer.communities.clone(),
    }
}

impl SessionTask {
    /// Maintains the session until the daemon exits. Closes it if the node is shutting down, but
    /// leaves the routes with the peer if only the daemon is restarting.
    pub async fn run(mut self, mut exit: ExitGuard, shutdown: Shutdown) {
        let mut stream = None;
        tokio::select! {
            () = self.maintain(&mut stream) => {}
            _ = exit.requested() => {}
        }
        let Some(stream) = stream else { return };
        let settled = connection::settle(&mut self.session, &stream);
        // After the timeout the daemon exits anyway, whatever the peer has processed.
        let _ = timeout(SETTLING_TIMEOUT, settled).await;
        self.publish();
        // Without a NOTIFICATION, the peer keeps the routes.
        if shutdown.is_under_way() {
            self.session.end(Notification::SHUTDOWN, now());
            self.records.set(self.index, None);
            connection::close(&mut self.session, stream).await;
        }
    }

    /// Connects and reconnects forever. The stream lives in `current` so that it stays open when
    /// this future is cancelled.
    async fn maintain(&mut self, current: &mut Option<TcpStream>) {
        loop {
            if let Some(stream) = self.next_connection().await {
                self.communicate(current.insert(stream)).await;
            }
            self.publish();
            if let Some(stream) = current.take() {
                connection::close(&mut self.session, stream).await;
            }
        }
    }

    /// Opens or accepts a connection. Returns `None` if the caller should try again.
    async fn next_connection(&mut self) -> Option<TcpStream> {
        let is_listening = self
            .listening
            .borrow_and_update()
            .contains(&socket::family(&self.peer));
        let connects = match self.session.state() {
            SessionState::Connect => true,
            // A passive session waits for the peer, unless we aren't listening, for example because
            // another process holds the port.
            SessionState::Active => !is_listening,
            _ => false,
        };
        let peer = self.peer.clone();
        let uplink = self.announced.borrow().uplink.clone();
        let mut connecting = pin!(socket::connect(&peer, uplink.as_deref()));
        loop {
            tokio::select! {
                Some(stream) = self.incoming.recv() => return Some(stream),
                result = &mut connecting, if connects => match result {
                    Ok(stream) => return Some(stream),
                    Err(error) => self.session.record_disconnection(Failure::NotConnected(Arc::new(error)), now()),
                },
                () = connection::wait_for_timer(&self.session) => self.session.advance(now()),
                Ok(()) = self.listening.changed(), if self.session.state() == SessionState::Active => {}
                Ok(()) = self.path.changed() => {
                    self.publish();
                    continue;
                }
            }
            return None;
        }
    }

    /// Exchanges messages until the session ends.
    async fn communicate(&mut self, stream: &mut TcpStream) {
        let previous = *self.local.borrow();
        let mut has_address = self.start(stream);
        // If the local address changed, the old BFD state says nothing about this connection.
        let has_moved = previous.is_some() && previous != *self.local.borrow();
        let mut path = self.path.borrow_and_update().filter(|_| !has_moved);
        while self.session.state().is_connected() {
            self.publish();
            let had_extended_next_hop = self.session.has_extended_next_hop();
            tokio::select! {
                () = connection::step(&mut self.session, stream) => {
                    // The peer's OPEN message decides whether IPv4 routes can have an IPv6 next
                    // hop.
                    if self.session.has_extended_next_hop() != had_extended_next_hop {
                        self.set_routes();
                    }
                }
                Ok(()) = self.announced.changed() => self.set_routes(),
                Ok(()) = self.addresses.changed() => has_address = self.follow_addresses(stream, has_address),
                Ok(()) = self.path.changed() => {
                    let previous = std::mem::replace(&mut path, *self.path.borrow_and_update());
                    let is_lost = (previous, path) == (Some(BfdState::Up), Some(BfdState::Down));
                    // Without `bfd_milliseconds`, the BFD session is only left over from a previous
                    // daemon, so losing it says nothing about the path.
                    if is_lost && self.peer.bfd_milliseconds.is_some() {
                        self.session.end(Notification::PATH_DOWN, now());
                    }
                }
                Some(new) = self.incoming.recv() => {
                    // If both sides connect at once, keep the connection that we opened. Only an
                    // accepted connection has the BGP port as its local port. If the address can't
                    // be read, the connection is broken, so replace it.
                    let is_own = stream.local_addr().is_ok_and(|local| local.port() != socket::PORT);
                    if !(is_own && self.session.is_settling()) {
                        *stream = new;
                        has_address = self.start(stream);
                    }
                }
            }
        }
    }

    /// Starts the session on a new connection. Returns whether the local address is in the host's
    /// address list, which can lag behind.
    fn start(&mut self, stream: &TcpStream) -> bool {
        let local = match stream.local_addr() {
            Ok(mut local) => {
                local.set_port(0);
                Some(local)
            }
            Err(error) => {
                debug!(%error, "cannot read the address of a BGP connection");
                None
            }
        };
        publish(&self.local, local);
        // A NOTIFICATION must not wait for the ACK of an earlier message, because no ACK arrives
        // once our address is removed.
        if let Err(error) = stream.set_nodelay(true) {
            debug!(%error, "cannot set TCP_NODELAY on a BGP connection");
        }
        self.session.record_connection(now());
        let had_address = false;
        self.follow_addresses(stream, had_address)
    }

    /// Updates the next hops, or ends the session if its address is gone. Returns whether the
    /// address is in the list of the host's addresses. That list can lag behind a new connection,
    /// so an address counts as gone only if `had_address`, the result of the previous call, is
    /// true.
    fn follow_addresses(&mut self, stream: &TcpStream, had_address: bool) -> bool {
        let has_address = self.evaluate_link(|link| link.own_address().is_some()) == Some(true);
        let local = *self.local.borrow();
        match local {
            Some(local) if had_address && !has_address => {
                // Unless the NOTIFICATION arrives, the peer keeps the routes to the old address for
                // the hold time.
                if let Err(error) = socket::allow_foreign_source(stream) {
                    debug!(%error, "cannot send from the removed address of a BGP session");
                }
                self.session.lose_address(local.ip(), now());
            }
            _ => self.set_routes(),
        }
        has_address
    }

    /// Gives the session the current prefixes, with the next hops of its connection.
    fn set_routes(&mut self) {
        let announced = self.announced.borrow_and_update().clone();
        let routes = self.evaluate_link(|link| link.routes(&announced));
        self.session.set_routes(routes.unwrap_or_default());
    }

    /// Calls `evaluate` with the link to the peer. `None` if the local address of the connection is
    /// unknown.
    fn evaluate_link<T>(&self, evaluate: impl FnOnce(PeerLink) -> T) -> Option<T> {
        Some(evaluate(PeerLink {
            local: (*self.local.borrow())?,
            peer: self.peer.address.ip,
            is_external: self.peer.local_asn.unwrap_or(self.asn) != self.peer.asn,
            has_extended_next_hop: self.session.has_extended_next_hop(),
            addresses: &self.addresses.borrow(),
        }))
    }

    /// Publishes the status of the session, and stores its record.
    fn publish(&self) {
        let path = *self.path.borrow();
        // Omit a BFD session that is only left over from a previous daemon: it detects nothing.
        let bfd = path.filter(|_| self.peer.bfd_milliseconds.is_some());
        let missing = missing_routes(&self.peer, &self.session, &self.announced.borrow().prefixes);
        self.state.send_if_modified(|state| {
            update_status(
                &mut state.sessions[self.index],
                &self.peer,
                &self.session,
                bfd,
                missing,
            )
        });
        if let Some(record) = self.record(path) {
            self.records.set(self.index, Some(record));
        }
    }

    /// What the next daemon needs to continue the session; `None` until routes have been announced.
    fn record(&self, path: Option<BfdState>) -> Option<SessionRecord> {
        if !self.session.has_announced() {
            return None;
        }
        let had_bfd = || self.records.watch().borrow().has_bfd(&self.peer);
        Some(SessionRecord {
            peer_router_id: self.session.peer_router_id()?,
            peer: self.peer.clone(),
            asn: self.asn,
            router_id: self.router_id,
            local: (*self.local.borrow())?,
            has_extended_parameters: self.session.has_extended_parameters(),
            // Once the peer has had a BFD session, the flag stays while that session is down.
            has_bfd: path.is_some_and(|state| state == BfdState::Up || had_bfd()),
        })
    }
}
