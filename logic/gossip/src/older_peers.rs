//! Peers that use version 1 of the protocol, which has no signatures. Their messages are ignored,
//! but an authentic datagram shows that they are running.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::interface::Member;
use crate::node::Liveness;

/// How long a peer stays listed after its last datagram. A version 1 peer considers this node down,
/// and contacts only one down node every five seconds.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Tracks which peers recently sent version 1 datagrams.
#[derive(Debug, Default)]
pub struct OlderPeers {
    senders: BTreeMap<String, LastDatagram>,
}

#[derive(Debug)]
struct LastDatagram {
    session: u64,
    received: Duration,
}

impl OlderPeers {
    /// Records an authentic datagram. `now` is the monotonic time.
    pub fn note_datagram(&mut self, name: &str, session: u64, now: Duration) {
        self.senders.retain(|_, last| last.is_recent(now));
        let last = LastDatagram {
            session,
            received: now,
        };
        self.senders.insert(name.to_owned(), last);
    }

    /// Returns the sorted names of the nodes that use version 1. These are the recent senders that
    /// haven't been upgraded since and, as long as there is any recent sender, the members last
    /// seen with version 1.
    pub fn names<'a>(
        &'a self,
        members: impl Iterator<Item = &'a Member>,
        now: Duration,
    ) -> Vec<&'a str> {
        let mut sessions: BTreeMap<&str, u64> = self
            .senders
            .iter()
            .filter(|(_, last)| last.is_recent(now))
            .map(|(name, last)| (name.as_str(), last.session))
            .collect();
        if sessions.is_empty() {
            return Vec::new();
        }
        for member in members {
            let name = member.node.name.as_str();
            // A member with a key has used a later version at some point. It still does if it is
            // alive, or if its session is newer than the one in the version 1 datagram.
            let is_upgraded =
                |session: &u64| member.state == Liveness::Alive || member.session > *session;
            if member.key.is_none() {
                sessions.insert(name, member.session);
            } else if sessions.get(name).is_some_and(is_upgraded) {
                sessions.remove(name);
            }
        }
        sessions.into_keys().collect()
    }
}

impl LastDatagram {
    fn is_recent(&self, now: Duration) -> bool {
        now.saturating_sub(self.received) < TIMEOUT
    }
}
