//! All known nodes: their records, and the list of [`Member`]s derived from the records and from
//! failure detection.
//!
//! A change merely marks a member's entry as outdated. [`Roster::refresh`] rebuilds the outdated
//! entries at the end of each input.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use super::nat::Nat;
use super::sender::{Sender, is_plausible};
use crate::claim::Grant;
use crate::election::Holders;
use crate::interface::{Member, Time};
use crate::node::{Liveness, Node};
use crate::record::{Record, name_hash};
use crate::record_store::RecordStore;
use crate::swim::Swim;
use crate::wire::Message;

#[derive(Debug)]
pub struct Roster {
    records: RecordStore,
    /// Records from the state file that no peer has sent since the start. They are not gossiped.
    restored: BTreeMap<String, Record>,
    members: BTreeMap<String, Member>,
    /// Names whose entry in `members` is outdated.
    outdated: BTreeSet<String>,
    /// Node names by [`name_hash`].
    names: HashMap<u64, String>,
    /// See [`Member::down_since`].
    down_since: BTreeMap<String, u64>,
}

/// Queries.
impl Roster {
    pub fn own(&self) -> &Record {
        self.records.own()
    }

    /// The records that this node exchanges with its peers: all but the restored ones.
    pub fn gossiped(&self) -> &RecordStore {
        &self.records
    }

    /// The named node's record, even if it was only restored from the state file.
    pub fn known_record(&self, name: &str) -> Option<&Record> {
        self.records.get(name).or_else(|| self.restored.get(name))
    }

    /// The records of all other nodes, including restored ones and tombstones.
    pub fn other_records(&self) -> impl Iterator<Item = &Record> {
        self.records.others().chain(self.restored.values())
    }

    /// The records of all nodes that are not forgotten. This node's is the first.
    pub fn member_records(&self) -> impl Iterator<Item = &Record> {
        std::iter::once(self.own()).chain(self.peer_records())
    }

    /// The records of all other nodes that are not forgotten.
    pub fn peer_records(&self) -> impl Iterator<Item = &Record> {
        self.other_records().filter(|record| !record.forgotten)
    }

    /// All members as of the last refresh, sorted by name.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// The members other than this node.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members()
            .filter(|member| member.node.name != self.own().node.name)
    }

    /// Whether the node is a member that is not down. A suspect counts as running.
    pub fn is_running(&self, record: &Record) -> bool {
        self.members
            .get(&record.node.name)
            .is_some_and(|member| member.state != Liveness::Down)
    }

    pub fn has_been_down_for(&self, record: &Record, time: Duration, now: Time) -> bool {
        self.members.get(&record.node.name).is_some_and(|member| {
            member.state == Liveness::Down && now.monotonic.saturating_sub(member.since) >= time
        })
    }

    /// The member that can be dialed at this address. A running member may have taken over the
    /// address of one that is gone, so this prefers running members, and then members that use it
    /// as their gossip address.
    pub fn member_at(&self, address: SocketAddr) -> Option<&Record> {
        let members = self
            .member_records()
            .filter(|record| record.is_at(address.ip()));
        members.min_by_key(|record| {
            let is_down = !self.is_running(record);
            let has_other_gossip_address = record.address != address;
            (is_down, has_other_gossip_address)
        })
    }

    /// The holders for a new list with these addresses.
    pub fn holders_at(&self, addresses: &[SocketAddr]) -> Holders {
        let seat = |address: &SocketAddr| Some((*address, self.member_at(*address)?.id()));
        Holders {
            by_seat: addresses.iter().filter_map(seat).collect(),
            is_automatic: false,
        }
    }

    /// The address to reply to: the sender's authenticated address if known, otherwise the source.
    pub fn address_of(&self, sender: &Sender) -> SocketAddr {
        let record = self.records.get(&sender.name);
        record.map_or(sender.address, |record| record.address)
    }

    /// Whether another installation has taken over the name of the grant's owner. The instances are
    /// compared as well as the keys, because the grant's key may be unknown.
    pub fn has_lost_name(&self, grant: &Grant) -> bool {
        self.known_record(&grant.owner)
            .is_some_and(|record| record.key != grant.key && record.instance != grant.instance)
    }

    /// Whether the state file has a tombstone that is newer than this record.
    pub fn has_restored_tombstone_for(&self, record: &Record) -> bool {
        let restored = self.restored.get(&record.node.name);
        restored.is_some_and(|stored| stored.forgotten && stored.stamp() > record.stamp())
    }

    /// [`Member::down_since`] by node name, to be stored.
    pub fn outages(&self) -> BTreeMap<String, u64> {
        self.down_since.clone()
    }

    pub fn needs_refresh(&self) -> bool {
        !self.outdated.is_empty()
    }
}

/// Changes.
impl Roster {
    /// `known` and `down_since` are from the state file.
    pub fn new(
        records: RecordStore,
        known: Vec<Record>,
        mut down_since: BTreeMap<String, u64>,
        now: Time,
    ) -> Self {
        let own_name = &records.own().node.name;
        let restored: BTreeMap<String, Record> = known
            .into_iter()
            .filter(|record| is_plausible(record, now) && record.node.name != *own_name)
            .map(|record| (record.node.name.clone(), record))
            .collect();
        let outdated = restored.keys().chain([own_name]).cloned().collect();
        down_since.retain(|name, _| restored.contains_key(name));
        Self {
            records,
            restored,
            members: BTreeMap::new(),
            outdated,
            names: HashMap::new(),
            down_since,
        }
    }

    /// Changes this node's record and, if it differs afterwards, publishes the new version.
    pub fn change_own(&mut self, change: impl FnOnce(&mut Record)) {
        let has_changed = self.records.change_own(change);
        if has_changed {
            self.outdated.insert(self.own().node.name.clone());
        }
    }

    /// Replaces a peer's record. The caller must have verified the new one.
    pub fn insert(&mut self, record: Record) {
        let name = record.node.name.clone();
        self.restored.remove(&name);
        self.records.insert(record);
        self.names.insert(name_hash(&name), name.clone());
        self.outdated.insert(name);
    }

    /// Moves the restored records that no peer has confirmed into the record store. These nodes are
    /// down, but not forgotten.
    pub fn adopt_restored(&mut self) {
        for record in std::mem::take(&mut self.restored).into_values() {
            self.insert(record);
        }
    }

    /// See [`RecordStore::schedule_update`].
    pub fn schedule_update(&mut self, name: String) {
        self.records.schedule_update(name);
    }

    /// See [`RecordStore::take_updates`].
    pub fn take_updates(&mut self, receivers: u32) -> Option<Message> {
        self.records.take_updates(receivers)
    }

    /// Reads the results of failure detection, and marks the members whose state has changed as
    /// outdated.
    pub fn refresh_liveness(&mut self, swim: &mut Swim, now: Time) {
        for id in swim.refresh(now.monotonic) {
            if let Some(name) = self.names.get(&id) {
                self.outdated.insert(name.clone());
            }
        }
    }

    pub fn mark_outdated(&mut self, name: &str) {
        self.outdated.insert(name.to_owned());
    }

    pub fn mark_all_outdated(&mut self) {
        self.outdated.extend(self.members.keys().cloned());
    }

    /// Rebuilds the outdated members. Returns whether an outage has begun or ended.
    pub fn refresh(&mut self, swim: &Swim, nat: &Nat, now: Time) -> bool {
        let mut have_outages_changed = false;
        for name in std::mem::take(&mut self.outdated) {
            let mut member = self.build_member(&name, swim, nat, now);
            have_outages_changed |= self.track_outage(&name, member.as_mut(), now);
            match member {
                Some(member) => self.members.insert(name, member),
                None => self.members.remove(&name),
            };
        }
        have_outages_changed
    }

    /// `None` if the node is unknown or forgotten.
    fn build_member(&self, name: &str, swim: &Swim, nat: &Nat, now: Time) -> Option<Member> {
        let record = self.known_record(name)?;
        if record.forgotten {
            return None;
        }
        let (state, since) = self.liveness_since(name, swim, now);
        Some(Member {
            node: Node {
                is_trusting: record.is_trusting(),
                ..record.node.clone()
            },
            state,
            since,
            // `track_outage` fills this in.
            down_since: None,
            slot: record.slot,
            address: record.address,
            reach: record.reach(),
            is_in_site: nat.is_in_site(record.address),
            session: record.session,
            key: Some(record.key).filter(|key| key.is_known()),
        })
    }

    /// A known node's liveness, and when it entered that state on the monotonic clock.
    fn liveness_since(&self, name: &str, swim: &Swim, now: Time) -> (Liveness, Duration) {
        if name == self.own().node.name {
            return (Liveness::Alive, Duration::ZERO);
        }
        let Some(record) = self.records.get(name) else {
            // The node is only known from the state file.
            return (Liveness::Suspect, Duration::ZERO);
        };
        match swim.state(name_hash(name)) {
            // A peer that still gossips with an outdated node may report that node as running.
            // Treat the outdated node as down, so that it gets neither a seat nor a new encryption
            // key.
            Some((_, since)) if record.is_outdated() => (Liveness::Down, since),
            Some(detected) => detected,
            None => (Liveness::Down, now.monotonic),
        }
    }

    /// Tracks when a member went down, and returns whether that time changed. A restored member
    /// starts out as a suspect, which doesn't end its outage.
    fn track_outage(&mut self, name: &str, member: Option<&mut Member>, now: Time) -> bool {
        let before = self.down_since.get(name).copied();
        match member {
            Some(member) if member.state == Liveness::Down => {
                let since = before.unwrap_or(now.wall.as_secs());
                self.down_since.insert(name.to_owned(), since);
                member.down_since = Some(since);
            }
            Some(_) if self.restored.contains_key(name) => {}
            _ => {
                self.down_since.remove(name);
            }
        }
        self.down_since.get(name).copied() != before
    }
}
