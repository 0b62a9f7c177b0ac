//! The sessions whose routes the peers have, for the next daemon. It continues them, or ends those that its configuration no longer has.

use std::net::{Ipv4Addr, SocketAddr};

use node_api::config::{BgpPeer, Config, Secret};
use node_api::state_files::StateFile;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::core::State;
use crate::core::cache::Cache;

const FILE: StateFile = node_api::state_files::BGP;
const CONSEQUENCE: &str =
    "a BGP peer that is removed from the configuration keeps the routes for \"restart_seconds\"";

/// A session that has announced routes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub peer: BgpPeer,
    /// The AS number of this node.
    pub asn: u32,
    pub router_id: Ipv4Addr,
    pub peer_router_id: Ipv4Addr,
    /// This node's end of the connection, without the port.
    pub local: SocketAddr,
    /// Whether the peer uses the extended format of OPEN messages.
    pub has_extended_parameters: bool,
    /// Whether the peer has a BFD session.
    pub has_bfd: bool,
}

impl Record {
    /// Whether the session with this peer of the configuration is the same one.
    fn is_continued_by(&self, peer: &BgpPeer) -> bool {
        self.peer.address == peer.address && self.peer.source_address == peer.source_address
    }
}

/// The records of all sessions.
#[derive(Debug)]
pub(super) struct Records {
    /// For each peer of the configuration.
    pub current: Vec<Option<Record>>,
    /// Sessions that have yet to be ended.
    pub former: Vec<Record>,
}

impl Records {
    /// Whether a BFD session with this peer can be up.
    pub fn has_bfd(&self, peer: &BgpPeer) -> bool {
        self.all()
            .any(|record| record.has_bfd && record.peer.address.ip == peer.address.ip)
    }

    fn all(&self) -> impl Iterator<Item = &Record> {
        self.current.iter().flatten().chain(&self.former)
    }
}

/// An entry of the files.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// Its password is redacted.
    record: Record,
    password: Option<String>,
}

/// The records with their two files: one in `run_dir`, and one without passwords in `state_dir`, which survives a reboot.
pub(super) struct RecordStore {
    records: watch::Sender<Records>,
    volatile: Cache<Vec<Entry>>,
    persistent: Cache<Vec<Entry>>,
}

impl RecordStore {
    /// Reads the records of an earlier daemon, and assigns them to the peers.
    pub fn load(config: &Config, daemon: &State, peers: &[&BgpPeer]) -> Self {
        let volatile = Cache::new(daemon, config.run_dir.join(FILE.name), CONSEQUENCE);
        let persistent = Cache::new(daemon, FILE.path(&config.state_dir), CONSEQUENCE);
        let entries: Option<Vec<Entry>> = volatile.load().or_else(|| persistent.load());
        let record = |mut entry: Entry| {
            entry.record.peer.password =
                serde_json::from_value(entry.password.into()).unwrap_or_default();
            entry.record
        };
        let mut former: Vec<Record> = entries.into_iter().flatten().map(record).collect();
        let take = |peer: &&BgpPeer| {
            let position = former
                .iter()
                .position(|record| record.is_continued_by(peer));
            position.map(|position| former.remove(position))
        };
        let current = peers.iter().map(take).collect();
        Self {
            records: watch::Sender::new(Records { current, former }),
            volatile,
            persistent,
        }
    }

    pub fn watch(&self) -> watch::Receiver<Records> {
        self.records.subscribe()
    }

    /// The record of the peer with this position in the configuration.
    pub fn get(&self, index: usize) -> Option<Record> {
        self.records.borrow().current[index].clone()
    }

    pub fn set(&self, index: usize, record: Option<Record>) {
        if self.records.borrow().current[index] != record {
            self.change(|records| records.current[index] = record);
        }
    }

    /// Whether a current session has the same router and the same address of this node. The router then has one session for both.
    pub fn is_replaced(&self, former: &Record) -> bool {
        let ends = |record: &Record| (record.local, record.peer_router_id);
        let records = self.records.borrow();
        records
            .current
            .iter()
            .flatten()
            .any(|current| ends(current) == ends(former))
    }

    /// A former session has ended.
    pub fn forget(&self, ended: &Record) {
        self.change(|records| records.former.retain(|record| record != ended));
    }

    fn change(&self, change: impl FnOnce(&mut Records)) {
        self.records.send_modify(change);
        let records = self.records.borrow();
        let entries = |password: fn(&Secret) -> Option<String>| {
            let entry = |record: &Record| Entry {
                password: record.peer.password.as_ref().and_then(password),
                record: record.clone(),
            };
            records.all().map(entry).collect()
        };
        self.volatile
            .store(entries(|secret| Some(secret.reveal().to_owned())));
        self.persistent.store(entries(|_| None));
    }
}
