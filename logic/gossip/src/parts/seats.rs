//! Who holds the seats in the current list, and at which addresses.
//!
//! A seat is *bound* once the key of its holder is known; from then on, the holder keeps it at any
//! address. An unbound seat, as in list 0, belongs to whoever has the address. A seat is *vacant*
//! if its holder is known not to return; a running member with the holder's name or address is its
//! *successor*.

mod next_list;

use std::net::SocketAddr;

use super::roster::Roster;
use crate::election::{ElectorList, Holders};
use crate::elector::Elector;
use crate::node::Reach;
use crate::record::{Record, name_hash};
use crate::removals::Removals;
use crate::transit::NodeId;

/// A read-only view of the list, together with all sources of information about its holders.
#[derive(Debug)]
pub struct Seats<'a> {
    list: &'a ElectorList,
    roster: &'a Roster,
    removals: &'a Removals,
    elector: &'a Elector,
}

impl<'a> Seats<'a> {
    pub fn new(
        list: &'a ElectorList,
        roster: &'a Roster,
        removals: &'a Removals,
        elector: &'a Elector,
    ) -> Self {
        Self {
            list,
            roster,
            removals,
            elector,
        }
    }

    pub fn has_seat(&self, node: NodeId) -> bool {
        let list = self.list;
        list.addresses
            .iter()
            .any(|seat| list.holders.of(*seat) == Some(node))
    }

    /// The member that holds a seat. For an unbound seat, this is the member at the seat's address.
    pub fn holder(&self, seat: SocketAddr) -> Option<&'a Record> {
        match self.list.holders.of(seat) {
            Some(id) => self
                .roster
                .member_records()
                .find(|record| record.id() == id),
            None => self.roster.member_at(seat),
        }
    }

    /// Whether the holder of a seat is known not to come back to it.
    pub fn is_vacant(&self, seat: SocketAddr) -> bool {
        let Some(id) = self.list.holders.of(seat) else {
            return false;
        };
        match self.holder(seat) {
            // A holder that is only down may return, unless another node has taken its place.
            Some(holder) => !self.roster.is_running(holder) && self.successor(seat).is_some(),
            // A holder without a record may just be unknown so far. It is gone only if there is a
            // trace of its membership.
            None => self.former_name(id).is_some(),
        }
    }

    /// The holders of the seats that are not vacant.
    pub fn seated(&self) -> impl Iterator<Item = &Record> {
        self.list
            .addresses
            .iter()
            .filter(|seat| !self.is_vacant(**seat))
            .filter_map(|seat| self.holder(*seat))
    }

    /// Whether a configured seat at this node's address belongs to an earlier installation. If that
    /// seat was never bound, the other nodes can't tell that it is vacant, so this node has to
    /// propose the change.
    pub fn awaits_seat_of_predecessor(&self) -> bool {
        let list = self.list;
        let mut holders = list.holders.by_seat.values();
        list.number == 0 && holders.any(|holder| *holder == Holders::PREDECESSOR)
    }

    /// Whether the seats that are neither vacant nor held by the lost elector are a majority.
    pub fn has_majority_without(&self, lost: NodeId) -> bool {
        let list = self.list;
        let seats = list.addresses.iter().copied();
        let remaining =
            seats.filter(|seat| list.holders.of(*seat) != Some(lost) && !self.is_vacant(*seat));
        remaining.count() >= list.majority()
    }

    /// The running member that has the name or the address of a seat's holder. A hidden member does
    /// not count, because the other nodes could not dial it as an elector.
    fn successor(&self, seat: SocketAddr) -> Option<&Record> {
        let id = self.list.holders.of(seat)?;
        let candidates = || {
            self.roster.member_records().filter(|record| {
                record.id() != id
                    && record.reach() != Reach::Hidden
                    && self.roster.is_running(record)
            })
        };
        // A holder that is still a member still owns its name, so only its address can have changed
        // hands.
        if let Some(holder) = self.holder(seat) {
            return candidates().find(|record| record.address == holder.address);
        }
        let name = self.former_name(id)?;
        candidates()
            .find(|record| name_hash(&record.node.name) == name)
            .or_else(|| candidates().find(|record| record.is_at(seat.ip())))
    }

    /// The name hash of a former member.
    fn former_name(&self, id: NodeId) -> Option<u64> {
        if id == Holders::PREDECESSOR {
            return Some(name_hash(&self.roster.own().node.name));
        }
        if let Some(removal) = self.removals.of_id(id) {
            return Some(removal.name);
        }
        let mut records = self.roster.gossiped().others();
        if let Some(tombstone) = records.find(|record| record.forgotten && record.id() == id) {
            return Some(name_hash(&tombstone.node.name));
        }
        // If another node has taken the name, the grant is the only place that still records it.
        let mut grants = self.elector.grants();
        let grant =
            grants.find(|grant| NodeId::of(grant.key) == id && self.roster.has_lost_name(grant))?;
        Some(name_hash(&grant.owner))
    }
}
