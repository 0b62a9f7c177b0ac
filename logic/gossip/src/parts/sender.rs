//! A message's sender, and the stateless checks on a received record.

use std::net::SocketAddr;
use std::time::Duration;

use crate::interface::Time;
use crate::limits::{MAX_CLOCK_SKEW, is_plausible_session};
use crate::node::Reach;
use crate::record::Record;
use crate::signature::PublicKey;
use crate::transit::{self, Lane};

#[derive(Clone, Debug)]
pub struct Sender {
    /// Source address of the datagram.
    pub address: SocketAddr,
    pub name: String,
    pub session: u64,
    pub key: PublicKey,
}

/// Whether a received record may be stored. A record that describes its sender must contain the
/// address from which it was sent, so that a node cannot claim the address of another one.
pub fn is_accepted(record: &Record, sender: &Sender, now: Time) -> bool {
    let source = sender.address.ip();
    // A hidden node sends from its router's address, which it does not publish. It publishes the
    // transit address of its key.
    let is_hidden = record.reach() == Reach::Hidden;
    let is_own_address = is_hidden
        || record.is_at(source)
        || transit::split(source).is_some_and(|(_, id)| id == record.id());
    let is_well_formed = !is_hidden || record.address.ip() == record.id().address(Lane::ANY);
    let is_accepted = is_well_formed
        && is_plausible(record, now)
        && (record.node.name != sender.name || is_own_address);
    if !is_accepted {
        tracing::debug!(node = record.node.name, ?sender, "rejected a node's record");
    }
    is_accepted
}

/// Whether the record's session and generation aren't too far in the future. If they were, the node
/// could never publish a newer record.
pub fn is_plausible(record: &Record, now: Time) -> bool {
    is_plausible_session(record.session, now.wall)
        && is_plausible_session(record.generation, now.wall)
}

/// Whether this node can safely start a session later than the one in a record signed by another
/// key. Without this limit, a member could push this node's session so far ahead that peers reject
/// it.
pub fn is_moderately_ahead(record: &Record, now: Time) -> bool {
    let latest = now.wall.saturating_add(MAX_CLOCK_SKEW / 2);
    Duration::from_micros(record.session.max(record.generation)) <= latest
}
