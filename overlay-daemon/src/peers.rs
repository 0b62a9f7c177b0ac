//! The UDP channel to other nodes on `probe_port`, and authentication of incoming datagrams.
//!
//! ```text
//! socket ──▶ kind ──▶ proof of the sender ──▶ queue of the feature that has registered the kind
//!                           ▲
//!                        Roster, from the overlay
//! ```
//!
//! [`Kind`] lists all message types. Each feature [registers](Channel::register) its kinds and
//! defines their payloads.
//!
//! The *roster* knows which addresses belong to peers. Nodes use *transit addresses* inside
//! WireGuard tunnels to reach each other through relays.

mod roster;
mod signed;
mod sockets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use node_api::channel::{Kind, MAX_MESSAGE};
use parking_lot::Mutex;
use tokio::sync::{SetOnce, mpsc};
use tokio::task::yield_now;
use tracing::debug;

pub use self::roster::{Roster, Signer};
pub use self::signed::{SignedInbox, SignedMessage, sign};
pub use self::sockets::{Sockets, send_from};
use crate::core::Context;
use crate::core::SharedLayer;
use crate::core::ports::{Binding, UnavailablePorts};
use crate::core::produces;

produces!(SharedLayer: Channel);

/// Upper bound on the size of a UDP payload.
const MAX_DATAGRAM: usize = 65_536;

/// Spawns the task that binds the port and dispatches incoming datagrams.
pub fn start(context: &mut Context) {
    let channel = context.state.shared::<Channel>();
    context.spawn_endless(channel.run(context.config.probe_port, context.state.ports()));
}

/// A handle to the channel. Clones share the same sockets and queues.
#[derive(Clone, Debug, Default)]
pub struct Channel(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    sockets: SetOnce<Sockets>,
    roster: OnceLock<Box<dyn Roster>>,
    registrations: Mutex<BTreeMap<Kind, Registration>>,
}

#[derive(Debug)]
struct Registration {
    queue: mpsc::Sender<Datagram>,
    rejected: u64,
}

#[derive(Debug)]
pub struct Datagram {
    pub kind: Kind,
    pub from: SocketAddr,
    /// The payload, including the magic number.
    pub bytes: Vec<u8>,
}

/// How a datagram's sender is authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// Not authenticated, because probes also go to nodes that may not know the sender yet. A reply
    /// is never larger than its request, and echoes the request's random id.
    None,
    /// The source must be a peer's address. The guards stop pods from spoofing one.
    PeerAddress,
    /// The source must be a transit address, which can only arrive through WireGuard.
    TransitAddress,
    /// A signature, which [`SignedInbox`] verifies.
    Signature,
}

impl Proof {
    fn required_for(kind: Kind) -> Self {
        match kind {
            Kind::ProbeRequest | Kind::ProbeReply | Kind::OneWayProbe | Kind::DirectTest => {
                Self::None
            }
            Kind::PathQuery
            | Kind::PathReply
            | Kind::SummaryQuery
            | Kind::SummaryReply
            | Kind::KeyReply
            | Kind::Groups
            | Kind::Names => Self::PeerAddress,
            Kind::PodAddresses => Self::Signature,
            Kind::LaneProbe | Kind::LaneReply => Self::TransitAddress,
        }
    }
}

impl Channel {
    /// Returns a queue that receives datagrams of these kinds. Datagrams are dropped while it holds
    /// `capacity` entries. Signed kinds are ignored: use [`Self::register_signed`] for them.
    pub fn register(&self, kinds: &[Kind], capacity: usize) -> mpsc::Receiver<Datagram> {
        let unsigned = kinds
            .iter()
            .copied()
            .filter(|kind| Proof::required_for(*kind) != Proof::Signature);
        self.open_queue(unsigned, capacity)
    }

    /// Like [`Self::register`], but for a signed message type.
    pub fn register_signed<M: SignedMessage>(&self, capacity: usize) -> SignedInbox<M> {
        SignedInbox::new(self.clone(), self.open_queue([M::KIND], capacity))
    }

    /// Installs the roster. Until this is called, the channel recognises no peers.
    pub fn set_roster(&self, roster: impl Roster + 'static) {
        self.0.roster.get_or_init(|| Box::new(roster));
    }

    /// Waits until the port is bound, which can take a while if another process holds it.
    pub async fn opened(&self) {
        self.0.sockets.wait().await;
    }

    /// Sends a datagram with [`Sockets::send`], or drops it if the port is not bound yet.
    pub async fn send(&self, source: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) {
        if let Some(sockets) = self.0.sockets.get() {
            sockets.send(source, to, bytes).await;
        }
    }

    /// Sends a datagram with [`Sockets::send_unfragmented`], or drops it if the port is not bound
    /// yet.
    pub async fn send_unfragmented(&self, source: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) {
        if let Some(sockets) = self.0.sockets.get() {
            sockets.send_unfragmented(source, to, bytes).await;
        }
    }

    /// The address by which peers recognise this node in the overlay, in the family of `to`.
    pub fn overlay_address(&self, to: IpAddr) -> Option<IpAddr> {
        self.roster()?.overlay_address(to)
    }

    /// The number of datagrams of a registered kind that were too long, or did not come from a
    /// peer.
    pub fn rejected(&self, kind: Kind) -> u64 {
        self.0
            .registrations
            .lock()
            .get(&kind)
            .map_or(0, |registration| registration.rejected)
    }

    /// Binds the port, and dispatches each datagram that arrives.
    async fn run(self, number: u16, ports: UnavailablePorts) -> Infallible {
        let port = Binding::new(
            node_api::ports::CHANNEL,
            number,
            "peers are not probed, and report this node as unreachable",
        );
        let bound = ports.bind(port, async || Sockets::bind(number)).await;
        // Only this task sets the sockets, so this cannot fail.
        let _ = self.0.sockets.set(bound);
        let sockets = self.0.sockets.wait().await;
        let mut buffer = vec![0; MAX_DATAGRAM];
        loop {
            match sockets.receive(&mut buffer).await {
                Ok((length, from)) => self.dispatch(&buffer[..length], from).await,
                Err(error) => debug!(%error, "cannot receive a datagram of a peer"),
            }
        }
    }

    /// Queues a datagram for the receiver of its kind. Drops it if [`Self::admit`] rejects it or
    /// the queue stays full.
    async fn dispatch(&self, bytes: &[u8], from: SocketAddr) {
        let Some((kind, queue)) = self.admit(bytes, from.ip()) else {
            return;
        };
        if queue.capacity() == 0 {
            // Most receivers run on this thread, so give them a chance to drain the burst.
            yield_now().await;
        }
        // Drop the datagram if the queue is still full. Every protocol tolerates loss.
        if let Ok(slot) = queue.try_reserve() {
            slot.send(Datagram {
                kind,
                from,
                bytes: bytes.to_vec(),
            });
        }
    }

    /// Checks the length and the source of a datagram, and counts it if it is rejected. Returns its
    /// kind and its queue if it may be delivered. A datagram of an unknown or unregistered kind is
    /// dropped without being counted.
    fn admit(&self, bytes: &[u8], from: IpAddr) -> Option<(Kind, mpsc::Sender<Datagram>)> {
        let kind = Kind::of(bytes)?;
        let mut registrations = self.0.registrations.lock();
        let registration = registrations.get_mut(&kind)?;
        // The limit does not apply to probes, which test paths with large packets.
        let fits = bytes.len() <= MAX_MESSAGE;
        let is_admitted = match Proof::required_for(kind) {
            Proof::None => true,
            Proof::PeerAddress => {
                fits && self
                    .roster()
                    .is_some_and(|roster| roster.is_peer_address(from))
            }
            Proof::TransitAddress => gossip::transit::PREFIX.contains(from),
            Proof::Signature => fits,
        };
        if !is_admitted {
            registration.rejected += 1;
            return None;
        }
        Some((kind, registration.queue.clone()))
    }

    /// Registers one new queue for all of these kinds.
    fn open_queue(
        &self,
        kinds: impl IntoIterator<Item = Kind>,
        capacity: usize,
    ) -> mpsc::Receiver<Datagram> {
        let (queue, receiver) = mpsc::channel(capacity);
        for kind in kinds {
            let registration = Registration {
                queue: queue.clone(),
                rejected: 0,
            };
            self.0.registrations.lock().insert(kind, registration);
        }
        receiver
    }

    fn roster(&self) -> Option<&dyn Roster> {
        self.0.roster.get().map(Box::as_ref)
    }
}
