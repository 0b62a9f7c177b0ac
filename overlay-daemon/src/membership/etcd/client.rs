//! The subset of etcd's v3 API that Heddle uses.

use std::time::Duration;

use node_api::config::Config;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::error::Error;
use super::http;
use super::messages::{
    Bytes, Compare, Int64, KeyState, LeaseResponse, Operation, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use super::session::Session;
use super::watch::Watch;
use crate::membership::RequestCounts;

const PAGE_SIZE: i64 = 1000;
/// For scale, 5,000 dual-stack nodes take 20 pages.
const MAX_PAGES: usize = 200;

/// In [`Update::expected`], the revision of a key that does not exist.
pub(super) const ABSENT: i64 = 0;
/// In [`Update::put`], the lease of a key that never expires.
pub(super) const NO_LEASE: i64 = 0;

/// Writes that take effect together, and only if no expected key has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Update {
    /// Keys with the revision of their last known change, or [`ABSENT`].
    pub expected: Vec<(String, i64)>,
    /// Keys with their values and leases.
    pub put: Vec<(String, Vec<u8>, i64)>,
    pub delete: Vec<String>,
}

#[derive(Debug)]
pub(super) struct UpdateAnswer {
    /// The written keys or, if an expected key has changed, the current state of all expected keys.
    pub keys: Vec<KeyState>,
    /// The revision of the store.
    pub revision: i64,
}

#[derive(Debug)]
pub(super) struct Client {
    pub session: Session,
}

impl Client {
    /// Reads the certificates. Does not connect yet.
    pub fn new(config: &Config, counts: RequestCounts) -> Self {
        Self {
            session: Session::new(config, counts),
        }
    }

    /// Returns all keys that start with `prefix`, and the revision at which they were read.
    pub async fn list(&mut self, prefix: &str) -> Result<(Vec<KeyState>, i64), Error> {
        let mut keys = Vec::new();
        let mut revision = 0;
        let mut request = RangeRequest {
            key: prefix.into(),
            range_end: end_of_prefix(prefix),
            limit: Int64(PAGE_SIZE),
            // Revision 0 asks for the latest state.
            revision: Int64(0),
        };
        for _ in 0..MAX_PAGES {
            let page: RangeResponse = self.call("kv/range", &request).await?;
            // Read the remaining pages at the first page's revision.
            if revision == 0 {
                revision = page.header.revision.0;
                request.revision = Int64(revision);
            }
            let last = page.kvs.last().map(|entry| entry.key.clone());
            keys.extend(page.kvs.into_iter().filter_map(KeyState::new));
            let Some(mut last) = last.filter(|_| page.more) else {
                return Ok((keys, revision));
            };
            // The smallest key after the last one.
            last.0.push(0);
            request.key = last;
        }
        Err(Error::malformed(self.session.endpoint(), "too many keys"))
    }

    /// Applies `update` if none of its expected keys has changed.
    pub async fn update(&mut self, update: &Update) -> Result<UpdateAnswer, Error> {
        let response: TxnResponse = self.call("kv/txn", &update.transaction()).await?;
        let revision = response.header.revision.0;
        let keys = if response.succeeded {
            update.written_keys(revision)
        } else {
            update.current_keys(response)
        };
        Ok(UpdateAnswer { keys, revision })
    }

    /// Creates a lease and returns its id.
    pub async fn grant(&mut self, ttl: Duration) -> Result<i64, Error> {
        let ttl = Int64(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
        let response: LeaseResponse = self.call("lease/grant", &json!({"TTL": ttl})).await?;
        match response.id.0 {
            0 => Err(Error::malformed(
                self.session.endpoint(),
                "a lease without an id",
            )),
            id => Ok(id),
        }
    }

    /// Renews a lease. Returns false if it has expired.
    pub async fn keep_alive(&mut self, id: i64) -> Result<bool, Error> {
        let request = json!({"ID": Int64(id)});
        let response: LeaseResponse = self
            .session
            .send("lease/keepalive", &request, http::element)
            .await?;
        Ok(response.ttl.0 > 0)
    }

    /// Watches the keys that start with `prefix`, starting at revision `from`.
    pub async fn watch(&mut self, prefix: &str, from: i64) -> Result<Watch, Error> {
        let request = json!({"create_request": {
            "key": Bytes::from(prefix),
            "range_end": end_of_prefix(prefix),
            "start_revision": Int64(from),
            "progress_notify": true,
        }});
        self.session.send("watch", &request, Watch::open).await
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        request: &impl Serialize,
    ) -> Result<T, Error> {
        self.session.send(method, request, http::message).await
    }
}

impl Update {
    /// Writes `key` without a lease, provided that its revision is still `revision`.
    pub fn put_if_unchanged(key: String, revision: i64, value: Vec<u8>) -> Self {
        Self {
            expected: vec![(key.clone(), revision)],
            put: vec![(key, value, NO_LEASE)],
            delete: Vec::new(),
        }
    }

    /// Builds a transaction that writes if all expected revisions match, and otherwise reads the
    /// expected keys.
    fn transaction(&self) -> TxnRequest {
        let puts = self.put.iter().map(|(key, value, lease)| Operation::Put {
            key: key.as_str().into(),
            value: Bytes(value.clone()),
            lease: Int64(*lease),
        });
        let deletes = self.delete.iter().map(|key| Operation::Delete {
            key: key.as_str().into(),
        });
        let comparisons = self
            .expected
            .iter()
            .map(|(key, revision)| Compare::new(key, *revision));
        let reads = self.expected.iter().map(|(key, _)| Operation::Range {
            key: key.as_str().into(),
        });
        TxnRequest {
            compare: comparisons.collect(),
            success: puts.chain(deletes).collect(),
            failure: reads.collect(),
        }
    }

    /// The states of the written and deleted keys after etcd has executed the update at `revision`.
    fn written_keys(&self, revision: i64) -> Vec<KeyState> {
        let put = self.put.iter().map(|(key, value, lease)| KeyState {
            key: key.clone(),
            value: Some(value.clone()),
            revision,
            lease: *lease,
        });
        let deleted = self.delete.iter().map(|key| missing_key(key, revision));
        put.chain(deleted).collect()
    }

    /// Extracts the expected keys' states from a transaction whose comparison failed. The response
    /// has one read per key, in the same order.
    fn current_keys(&self, response: TxnResponse) -> Vec<KeyState> {
        let revision = response.header.revision.0;
        let mut keys = Vec::new();
        for ((key, _), read) in self.expected.iter().zip(response.responses) {
            let first = read.response_range.kvs.into_iter().next();
            let found = first
                .and_then(KeyState::new)
                .filter(|found| found.key == *key);
            keys.push(found.unwrap_or_else(|| missing_key(key, revision)));
        }
        keys
    }
}

fn missing_key(key: &str, revision: i64) -> KeyState {
    KeyState {
        key: key.to_owned(),
        value: None,
        revision,
        lease: NO_LEASE,
    }
}

/// The first key after all keys that start with `prefix`. The prefix is validated to end with an
/// ASCII character.
fn end_of_prefix(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    Bytes(end)
}

#[cfg(test)]
mod tests;
