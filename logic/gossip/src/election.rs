//! The current list of electors, and how a command changes it.
//!
//! 1. A majority of list n accepts list n+1, using Paxos. The handover begins.
//! 2. A majority of list n+1 has copied the grants. The handover is complete.
//!
//! An elector that knows list n+1 grants nothing under n. `docs/develop/gossip.md` shows why no
//! slot gets two owners.
//!
//! [`proposer`] drives the choice of the next list, [`Election`] is an elector's side of that
//! choice, and [`handover`] copies the grants.

pub mod handover;
mod holders;
pub mod proposer;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use feature_types::members::{NUMBER_PART_BITS, count_changes};
use serde::{Deserialize, Serialize};

use crate::claim::Grant;
use crate::limits::MAX_ELECTORS;
use crate::transit::Lane;
pub use holders::Holders;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectorList {
    /// 0 for the configured list; each change by command adds one. The number consists of three
    /// fields of [`NUMBER_PART_BITS`] bits each: the count of forced changes, a random value drawn
    /// for the last forced change, and the count of changes since then. The first two fields are
    /// the *origin*.
    pub number: u64,
    /// The seats: the gossip addresses that the electors had when the list was made.
    pub addresses: Vec<SocketAddr>,
    /// The seats of the previous list, whose electors hand over their grants. Empty after a forced
    /// change.
    pub previous: Vec<SocketAddr>,
    /// The holders of the seats in `addresses` and `previous`.
    #[serde(default, with = "crate::appended")]
    pub holders: Holders,
}

impl ElectorList {
    /// Builds the next list. The current seats and their holders are carried over as `previous`,
    /// for the handover.
    #[must_use]
    pub fn followed_by(&self, addresses: Vec<SocketAddr>, mut holders: Holders) -> Self {
        let mut previous = self.addresses.clone();
        for seat in &mut previous {
            let Some(holder) = self.holders.of(*seat) else {
                continue;
            };
            // If the new list gives this address to another node, rename the previous seat to its
            // holder's transit address. That address is derived from the key, so each holder gets
            // its own entry in `by_seat`.
            if !holders.admits(*seat, holder) {
                seat.set_ip(holder.address(Lane::ANY));
            }
            holders.by_seat.insert(*seat, holder);
        }
        Self {
            number: self.number.saturating_add(1),
            addresses,
            previous,
            holders,
        }
    }

    /// Builds a list that overrides this one and any successors that its electors may have chosen.
    /// `random` breaks ties between concurrent forced lists.
    #[must_use]
    pub fn overridden_by(&self, addresses: Vec<SocketAddr>, holders: Holders, random: u64) -> Self {
        let (forced_changes, _) = count_changes(self.number);
        let random_part = random >> (u64::BITS - NUMBER_PART_BITS);
        let origin = ((forced_changes + 1) << NUMBER_PART_BITS) | random_part;
        Self {
            number: origin << NUMBER_PART_BITS,
            addresses,
            previous: Vec::new(),
            holders,
        }
    }

    /// Whether this is the configured list and it has exactly one elector.
    pub fn is_single_configured(&self) -> bool {
        self.number == 0 && self.addresses.len() == 1
    }

    /// Whether the nodes chose this list or may extend it. With a single configured elector, only
    /// that elector knows whether it would add others, so the other nodes assume that it would.
    pub fn may_be_automatic(&self) -> bool {
        self.holders.is_automatic || self.is_single_configured()
    }

    /// Whether the list was forced. There is no handover in that case, so its electors have to
    /// rebuild the grants.
    pub fn is_forced(&self) -> bool {
        self.number > 0 && self.previous.is_empty()
    }

    /// Whether there is no forced change between the two lists.
    pub fn has_same_origin(&self, other: &Self) -> bool {
        self.number >> NUMBER_PART_BITS == other.number >> NUMBER_PART_BITS
    }

    /// Whether `seats` refer to the same nodes as this list's seats.
    pub fn has_electors(&self, seats: &[SocketAddr], holders: &Holders) -> bool {
        // Seats are compared by their holders if both are known, and otherwise by their addresses.
        let is_same =
            |own: SocketAddr, other: SocketAddr| match (self.holders.of(own), holders.of(other)) {
                (Some(own_holder), Some(other_holder)) => own_holder == other_holder,
                _ => own == other,
            };
        seats.len() == self.addresses.len()
            && self
                .addresses
                .iter()
                .all(|own| seats.iter().any(|other| is_same(*own, *other)))
    }

    /// Replaces the seats. Seats that remain keep their holders.
    pub fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        self.addresses = addresses.to_vec();
        self.holders
            .by_seat
            .retain(|seat, _| addresses.contains(seat) || self.previous.contains(seat));
    }

    pub fn majority(&self) -> usize {
        self.addresses.len() / 2 + 1
    }

    /// The number of addresses that are only in this list or only in `other`.
    pub fn distance(&self, other: &[SocketAddr]) -> usize {
        let own: BTreeSet<_> = self.addresses.iter().collect();
        own.symmetric_difference(&other.iter().collect()).count()
    }
}

/// Whether `addresses` holds between 1 and `MAX_ELECTORS` entries, with no duplicates.
pub fn is_valid_list(addresses: &[SocketAddr]) -> bool {
    let different = addresses.iter().collect::<BTreeSet<_>>().len();
    (1..=MAX_ELECTORS).contains(&different) && different == addresses.len()
}

/// Orders the attempts to choose the next list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than any round that the proposer has seen.
    pub round: u64,
    /// Random, so that no two attempts share a ballot, even across restarts.
    pub nonce: u64,
}

/// A candidate for the next list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub ballot: Ballot,
    pub addresses: Vec<SocketAddr>,
    #[serde(default, with = "crate::appended")]
    pub holders: Holders,
}

/// A request to an elector. The order of the variants is part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Promise to accept no lower ballot (phase 1 of Paxos).
    Prepare(Ballot),
    /// Accept this proposal (phase 2).
    Accept(Proposal),
    /// Send the grants, starting at this slot.
    Grants(u32),
    /// Reply if the handover is complete.
    Progress,
    /// Reply unconditionally. Checks that a proposed elector is running.
    Presence,
}

/// An elector's reply. The order of the variants is part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The elector promised this ballot. Includes the proposal it last accepted, if any.
    Promised(Ballot, Option<Proposal>),
    /// The elector has accepted the proposal with this ballot.
    Accepted(Ballot),
    /// The elector has promised this higher ballot.
    Outbid(Ballot),
    /// A part of the elector's grants.
    Grants(Page),
    /// The elector grants slots under the list.
    Serving,
    /// The proposed elector is running and its state is on disk.
    Present,
}

/// The grants of a range of slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// See [`Election::serves`].
    pub serves: u64,
    /// First slot of the range.
    pub from: u32,
    /// First slot of the next page, if there is one.
    pub next: Option<u32>,
    pub grants: Vec<Grant>,
}

/// What a node stores about the electors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Election {
    /// The newest known list.
    pub list: ElectorList,
    /// The configured electors, as written, that this list replaced. If the configuration's text
    /// differs, it has been edited since.
    pub written: Vec<String>,
    /// The number of the last list for which this node had all the grants.
    pub serves: u64,
    /// True until a majority of the list is known to have the grants.
    pub is_handing_over: bool,
    /// The highest ballot for the next list that this node has seen as an elector.
    pub promised: Ballot,
    /// The last proposal that this node has accepted.
    pub accepted: Option<Proposal>,
}

impl Election {
    /// Whether the configured addresses matter: no command has replaced them, or they were edited
    /// since.
    pub fn depends_on(&self, written: &[String]) -> bool {
        self.list.number == 0 || self.written != written
    }

    /// Applies the configured electors at startup. `written` is their text in the configuration,
    /// and `addresses` are their seats. An edit made after a command counts as one step of a manual
    /// change. It is ignored if it adds or removes more than one elector, because the old and new
    /// majorities could then be disjoint.
    pub fn configure(&mut self, written: &[String], addresses: &[SocketAddr]) {
        if !self.depends_on(written) {
            return;
        }
        // List 0 comes from the configuration, so it follows any edit.
        if self.list.number == 0 {
            self.list.set_addresses(addresses);
        } else {
            match self.list.distance(addresses) {
                // The edit has only caught up with the command.
                0 => {}
                // A single step needs no handover.
                1 => {
                    self.list.set_addresses(addresses);
                    self.list.holders.is_automatic = false;
                    self.serves = self.list.number;
                    self.is_handing_over = false;
                }
                _ => return,
            }
        }
        self.written = written.to_vec();
    }

    /// Switches to `list` if it is newer and valid, and returns whether it did. This resets the
    /// votes for the next list. `written` is the configuration's current text.
    pub fn adopt(&mut self, list: &ElectorList, written: &[String]) -> bool {
        // The list comes from a peer, so check its size too. `by_seat` covers two lists: the new
        // one and its predecessor.
        let is_newer = list.number > self.list.number
            && is_valid_list(&list.addresses)
            && list.previous.len() <= MAX_ELECTORS
            && list.holders.by_seat.len() <= 2 * MAX_ELECTORS;
        if is_newer {
            *self = Self {
                list: list.clone(),
                written: written.to_vec(),
                serves: self.serves,
                is_handing_over: true,
                ..Self::default()
            };
        }
        is_newer
    }

    /// Whether this node has all grants that an elector of the list needs.
    pub fn has_grants(&self) -> bool {
        self.serves == self.list.number
    }

    /// Phase 1 of Paxos at an elector: promises to accept no lower ballot. The state must be stored
    /// before the reply is sent.
    pub fn prepare(&mut self, ballot: Ballot) -> Reply {
        if ballot < self.promised {
            return Reply::Outbid(self.promised);
        }
        self.promised = ballot;
        Reply::Promised(ballot, self.accepted.clone())
    }

    /// Phase 2 of Paxos at an elector: accepts the proposal unless a higher ballot is promised. The
    /// state must be stored before the reply is sent.
    pub fn accept(&mut self, proposal: Proposal) -> Reply {
        if proposal.ballot < self.promised {
            return Reply::Outbid(self.promised);
        }
        self.promised = proposal.ballot;
        self.accepted = Some(proposal);
        Reply::Accepted(self.promised)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(nodes: &[u8]) -> Vec<SocketAddr> {
        let address = |node: &u8| SocketAddr::from(([10, 0, 0, *node], 1));
        nodes.iter().map(address).collect()
    }

    fn start(election: &mut Election, file: &[u8]) -> Vec<SocketAddr> {
        election.configure(&[format!("{file:?}")], &addresses(file));
        election.list.addresses.clone()
    }

    #[test]
    fn edited_electors_override_a_command_only_if_one_elector_changes() {
        let mut election = Election::default();
        assert_eq!(start(&mut election, &[7, 8]), addresses(&[7, 8]));
        assert_eq!(start(&mut election, &[1]), addresses(&[1]));
        let list = ElectorList {
            number: 1,
            addresses: addresses(&[1, 2]),
            previous: addresses(&[1]),
            holders: Holders::default(),
        };
        assert!(election.adopt(&list, &election.written.clone()));
        for unchanged_or_too_far in [&[1][..], &[1, 3], &[2, 1]] {
            assert_eq!(start(&mut election, unchanged_or_too_far), list.addresses);
            assert!(!election.has_grants());
        }
        assert_eq!(start(&mut election, &[2]), addresses(&[2]));
        assert!(election.has_grants() && election.list.number == 1);
    }
}
