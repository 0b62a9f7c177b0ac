//! Ends existing connections that the rules of policies or networks no longer allow.
//!
//! netfilter checks every packet in the original direction against the rules. This module handles
//! the rest:
//!
//! - packets that the fast path forwards: their cached paths are removed
//! - replies: a UDP server can send without ever receiving a packet. The conntrack entry is
//!   deleted, so that the next packet is the first one of a new connection. TCP does not need this,
//!   because its acknowledgements are refused.
//!
//! A connection with a pending verdict continues. Once the pod list is complete, its chain is
//! replaced and it is evaluated again.
//!
//! A conntrack dump takes several milliseconds, so it runs on a separate thread.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use base::IpFamily;
use netlink::conntrack::{Connection, Handle, Tuple};
use policy::{Changes, Protocol, RuleSet};
use tracing::warn;

use super::answer_store::SharedAnswerStore;

/// The minimum interval between conntrack dumps, so that a burst of changes does not hog the CPU.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// The fast path's cached paths, on which packets bypass netfilter.
pub trait Bypass: Send {
    /// Removes the paths of the packets that `is_refused` selects by protocol number, addresses and
    /// ports.
    fn remove_refused(&self, is_refused: &mut dyn FnMut(u8, &Tuple) -> bool);
}

/// Ends the connections that changed rules refuse. The owner calls [`Self::end_refused`] after each
/// change, and passes each reported dump to [`Self::end_refused_udp`].
pub struct ConnectionEnforcer {
    paths: Box<dyn Bypass>,
    conntrack: Handle,
    answer_store: SharedAnswerStore,
    /// Requests a dump of the UDP connections.
    requests: SyncSender<()>,
    /// The addresses of pods that have gone away since the last dump.
    ended: BTreeSet<IpAddr>,
}

impl ConnectionEnforcer {
    /// Starts the thread. It calls `report` with each dump of the UDP connections. Rules with
    /// domain names are evaluated with the DNS answers in `answer_store`.
    ///
    /// # Errors
    /// If the socket or the thread cannot be created.
    pub fn start(
        paths: impl Bypass + 'static,
        answer_store: SharedAnswerStore,
        report: impl Fn(Vec<Connection>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (requests, receiver) = sync_channel(1);
        let conntrack = Handle::new().map_err(std::io::Error::other)?;
        base::spawn_thread("policy-udp", move || report_on_request(&receiver, &report))?;
        Ok(Self {
            paths: Box::new(paths),
            conntrack,
            requests,
            ended: BTreeSet::new(),
            answer_store,
        })
    }

    /// Must be called after each committed change of the rules; `changes` is `None` if the whole
    /// table was replaced.
    pub fn end_refused(&mut self, changes: Option<&Changes>, rules: &RuleSet) {
        if let Some(changes) = changes {
            if !changes.may_end_connections(rules) {
                return;
            }
            // A rule set's known addresses are the local pods' addresses.
            self.ended.extend(&changes.removed_known);
        }
        self.remove_paths(rules);
        // If the channel is full, a request is already pending, and its dump will cover this change
        // too.
        let _ = self.requests.try_send(());
    }

    /// Deletes the listed UDP connections that are refused. Also deletes those whose pod has gone
    /// away, because its address will be reused.
    pub fn end_refused_udp(&mut self, connections: &[Connection], rules: &RuleSet) {
        let ended = std::mem::take(&mut self.ended);
        // An address that is known again has since been assigned to a new local pod.
        let has_ended = |address| ended.contains(&address) && !rules.known.contains(&address);
        let refused: Vec<Connection> = connections
            .iter()
            .filter(|connection| {
                let source = connection.original.source;
                // The source of the replies is the destination after NAT, which the rules see.
                let destination = connection.reply.source;
                if has_ended(source) || has_ended(destination) {
                    return true;
                }
                let port = connection.reply.source_port;
                refuses(
                    rules,
                    &self.answer_store,
                    Protocol::Udp,
                    source,
                    destination,
                    port,
                )
            })
            .copied()
            .collect();
        if refused.is_empty() {
            return;
        }
        if let Err(error) = self.conntrack.delete(&refused) {
            warn!(%error, "cannot end UDP connections that are no longer allowed");
        }
        // The fast path may have cached reply paths again before the entries were deleted.
        self.remove_paths(rules);
    }

    /// Removes the cached paths of the packets that `rules` refuse.
    fn remove_paths(&mut self, rules: &RuleSet) {
        let conntrack = &mut self.conntrack;
        self.paths.remove_refused(&mut |protocol, packet| {
            let Some(protocol) = Protocol::from_number(protocol) else {
                return false;
            };
            is_refused(conntrack, rules, &self.answer_store, protocol, packet)
        });
    }
}

/// Whether a packet belongs to a connection that is refused. Only conntrack knows whether the
/// packet is a reply.
fn is_refused(
    conntrack: &mut Handle,
    rules: &RuleSet,
    answer_store: &SharedAnswerStore,
    protocol: Protocol,
    packet: &Tuple,
) -> bool {
    let as_original = refuses(
        rules,
        answer_store,
        protocol,
        packet.source,
        packet.destination,
        packet.destination_port,
    );
    let as_reply = refuses(
        rules,
        answer_store,
        protocol,
        packet.destination,
        packet.source,
        packet.source_port,
    );
    // If both directions have the same verdict, conntrack need not be asked.
    if as_original == as_reply {
        return as_original;
    }
    match conntrack.connection(protocol.number(), packet) {
        Ok(Some(connection)) if connection.original == *packet => as_original,
        Ok(Some(_)) => as_reply,
        // The connection was deleted, or had other addresses before NAT. Removing the path just
        // lets netfilter evaluate the next packet, so it is also harmless after an error.
        Ok(None) | Err(_) => true,
    }
}

/// Whether the rules refuse a connection from `source` to this port of `destination`.
fn refuses(
    rules: &RuleSet,
    answer_store: &SharedAnswerStore,
    protocol: Protocol,
    source: IpAddr,
    destination: IpAddr,
    port: u16,
) -> bool {
    let answer_store = answer_store.lock();
    let names = answer_store.names(source, destination);
    rules
        .decide_named(source, destination, &names, Some(protocol), Some(port))
        .is_refused()
}

/// Reports the UDP connections after each request, until the sender is dropped.
fn report_on_request(requests: &Receiver<()>, report: &dyn Fn(Vec<Connection>)) {
    for () in requests {
        match udp_connections() {
            Ok(connections) => report(connections),
            Err(error) => {
                warn!(%error, "cannot list UDP connections: those that are no longer allowed continue if only the server sends")
            }
        }
        thread::sleep(LIST_INTERVAL);
    }
}

/// Lists the UDP connections, except those opened by this host, which are always allowed.
fn udp_connections() -> netlink::Result<Vec<Connection>> {
    let mut conntrack = Handle::new()?;
    let mut connections = Vec::new();
    for family in IpFamily::ALL {
        connections.extend(conntrack.connections(family, Protocol::Udp.number(), None)?);
    }
    let own: BTreeSet<IpAddr> = netlink::Handle::new()?
        .addresses(None)?
        .iter()
        .map(|address| address.network.ip())
        .collect();
    connections.retain(|connection| !own.contains(&connection.original.source));
    Ok(connections)
}
