//! A node that restarts with another name keeps its slot. Its peers recognize it by its key and its
//! address, and forget the former name.

use std::net::IpAddr;

use super::Machine;
use crate::interface::{PersistentState, Settings, Time};
use crate::record::Record;
use crate::signature::PublicKey;

/// A running node that may previously have had another name.
#[derive(Clone, Copy, Debug)]
pub(super) struct RenamedProcess<'a> {
    pub name: &'a str,
    pub key: PublicKey,
    pub session: u64,
    pub endpoints: &'a [IpAddr],
}

impl<'a> RenamedProcess<'a> {
    pub fn of(record: &'a Record) -> Self {
        Self {
            name: &record.node.name,
            key: record.key,
            session: record.session,
            endpoints: &record.node.endpoints,
        }
    }

    /// Whether the record describes this process under an earlier name. A clone with its own name
    /// has the same key too, but another address.
    fn replaces(&self, record: &Record) -> bool {
        record.key == self.key
            && !record.forgotten
            && record.node.name != self.name
            && record.session < self.session
            && self.endpoints.contains(&record.local_address().ip())
    }
}

impl Machine {
    /// Moves the grants of a node's former name to its current one, and removes the former name
    /// from the cluster.
    pub(super) fn follow_rename(&mut self, process: RenamedProcess<'_>, now: Time) {
        // If the node is already a member under this name, there is no rename to follow.
        let current = self.roster.known_record(process.name);
        if current.is_some_and(|current| !current.forgotten && current.key == process.key) {
            return;
        }
        let former = self
            .roster
            .other_records()
            .find(|record| process.replaces(record))
            .map(|record| record.node.name.clone());
        if let Some(former) = former {
            let had_grant = self.elector.rename(&former, process.name, process.key);
            if had_grant {
                self.store(now);
            }
            self.forget(&former, now);
        }
    }

    /// Whether the record describes this node under a former name.
    pub(super) fn is_former_self(&self, record: &Record) -> bool {
        RenamedProcess::of(self.roster.own()).replaces(record)
    }
}

impl PersistentState {
    /// The node name in the stored state, if it differs from the configured name.
    pub(super) fn former_name(&self, settings: &Settings) -> Option<&str> {
        self.name.as_deref().filter(|name| *name != settings.name)
    }

    /// Whether the address in the stored state is no longer one of this host's endpoints.
    pub(super) fn has_moved(&self, settings: &Settings) -> bool {
        self.address
            .is_some_and(|address| !settings.endpoints.contains(&address.ip()))
    }
}
