//! Records which peers hold our routes, so that the next daemon can resume those sessions or close
//! the ones that are no longer configured.
//!
//! A session is *current* if the configuration has its peer, and *former* if not.

use std::net::{Ipv4Addr, SocketAddr};

use node_api::config::{BgpPeer, Config, Secret};
use node_api::state_files::StateFile;
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::watch;

use crate::core::State;
use crate::core::cache::Cache;

const FILE: StateFile = node_api::state_files::BGP;
const CONSEQUENCE: &str =
    "a BGP peer that is removed from the configuration keeps the routes for \"restart_seconds\"";

/// A session that has announced routes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SessionRecord {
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

impl SessionRecord {
    /// Whether the configured `peer` resumes this session.
    fn is_continued_by(&self, peer: &BgpPeer) -> bool {
        self.peer.address == peer.address && self.peer.source_address == peer.source_address
    }
}

#[derive(Debug)]
pub(super) struct Records {
    /// One entry per configured peer; `None` if the peer holds none of our routes.
    pub current: Vec<Option<SessionRecord>>,
    /// Sessions that still have to be closed.
    pub former: Vec<SessionRecord>,
}

impl Records {
    /// Whether a BFD session with this peer may be up.
    pub fn has_bfd(&self, peer: &BgpPeer) -> bool {
        self.all()
            .any(|record| record.has_bfd && record.peer.address.ip == peer.address.ip)
    }

    fn all(&self) -> impl Iterator<Item = &SessionRecord> {
        self.current.iter().flatten().chain(&self.former)
    }
}

/// A record as stored on disk.
#[derive(Debug, Serialize, Deserialize)]
struct StoredRecord {
    /// Serializing redacts the password of the record's peer.
    record: SessionRecord,
    /// The password in clear text. Only the file in `run_dir` has it.
    #[serde(serialize_with = "reveal")]
    password: Option<Secret>,
}

fn reveal<S: Serializer>(password: &Option<Secret>, to: S) -> Result<S::Ok, S::Error> {
    password.as_ref().map(Secret::reveal).serialize(to)
}

/// The records with their two files: one in `run_dir`, and one without passwords in `state_dir`,
/// which survives a reboot.
pub(super) struct RecordStore {
    records: watch::Sender<Records>,
    volatile: Cache<Vec<StoredRecord>>,
    persistent: Cache<Vec<StoredRecord>>,
}

impl RecordStore {
    /// Loads the previous daemon's records and matches them to the configured `peers`. Unmatched
    /// records become former sessions.
    pub fn load(config: &Config, daemon: &State, peers: &[&BgpPeer]) -> Self {
        let volatile = Cache::new(daemon, config.run_dir.join(FILE.name), CONSEQUENCE);
        let persistent = Cache::new(daemon, FILE.path(&config.state_dir), CONSEQUENCE);
        // The file in `run_dir` is preferred, because it has the passwords.
        let entries: Option<Vec<StoredRecord>> = volatile.load().or_else(|| persistent.load());
        let mut former = Vec::new();
        for StoredRecord {
            mut record,
            password,
        } in entries.unwrap_or_default()
        {
            record.peer.password = password;
            former.push(record);
        }
        let mut current = Vec::new();
        for peer in peers {
            let position = former
                .iter()
                .position(|record| record.is_continued_by(peer));
            current.push(position.map(|position| former.remove(position)));
        }
        Self {
            records: watch::Sender::new(Records { current, former }),
            volatile,
            persistent,
        }
    }

    pub fn watch(&self) -> watch::Receiver<Records> {
        self.records.subscribe()
    }

    /// The record for the configured peer at `index`.
    pub fn get(&self, index: usize) -> Option<SessionRecord> {
        self.records.borrow().current[index].clone()
    }

    /// Replaces the record for the configured peer at `index`, and writes the files if it changed.
    pub fn set(&self, index: usize, record: Option<SessionRecord>) {
        if self.records.borrow().current[index] != record {
            self.change(|records| records.current[index] = record);
        }
    }

    /// Whether a current session has the same router and local address as `former`. The router sees
    /// them as one session.
    pub fn is_replaced(&self, former: &SessionRecord) -> bool {
        let ends = |record: &SessionRecord| (record.local, record.peer_router_id);
        let records = self.records.borrow();
        records
            .current
            .iter()
            .flatten()
            .any(|current| ends(current) == ends(former))
    }

    /// Removes the record of a former session that has ended.
    pub fn forget(&self, ended: &SessionRecord) {
        self.change(|records| records.former.retain(|record| record != ended));
    }

    /// Applies `change` and schedules a write of both files.
    fn change(&self, change: impl FnOnce(&mut Records)) {
        self.records.send_modify(change);
        let mut with_passwords = Vec::new();
        let mut without_passwords = Vec::new();
        let records = self.records.borrow();
        for record in records.all() {
            with_passwords.push(StoredRecord {
                record: record.clone(),
                password: record.peer.password.clone(),
            });
            without_passwords.push(StoredRecord {
                record: record.clone(),
                password: None,
            });
        }
        self.volatile.store(with_passwords);
        self.persistent.store(without_passwords);
    }
}
