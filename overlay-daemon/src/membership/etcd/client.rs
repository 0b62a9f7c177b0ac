//! The requests of etcd's v3 API that Heddle uses.

use std::time::Duration;

use node_api::config::Config;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::Error;
use super::http;
use super::messages::{
    Bytes, Compare, GrantRequest, Int64, KeepAliveRequest, KeyState, LeaseResponse, Operation,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use super::session::Session;
use super::watch::Watch;
use crate::membership::RequestCounts;

const PAGE_SIZE: i64 = 1000;
/// 5,000 nodes with two address families have 20 pages.
const MAX_PAGES: usize = 200;

/// Writes that take effect together, and only if no expected key has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Update {
    /// Keys with the revision of their last known change; 0 if the key does not exist.
    pub expected: Vec<(String, i64)>,
    /// Keys with their values and leases.
    pub put: Vec<(String, Vec<u8>, i64)>,
    pub delete: Vec<String>,
}

/// The answer to an update.
#[derive(Debug)]
pub(super) struct Answer {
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

    /// All keys that start with `prefix`, and the revision of this state.
    pub async fn list(&mut self, prefix: &str) -> Result<(Vec<KeyState>, i64), Error> {
        let (mut keys, mut revision) = (Vec::new(), 0);
        let mut request = RangeRequest {
            key: prefix.into(),
            range_end: end_of_prefix(prefix),
            limit: Int64(PAGE_SIZE),
            revision: Int64(0),
        };
        for _ in 0..MAX_PAGES {
            let page: RangeResponse = self.call("kv/range", &request).await?;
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

    /// Writes the keys of an update if none of its expected keys has changed.
    pub async fn update(&mut self, update: &Update) -> Result<Answer, Error> {
        let puts = update.put.iter().map(|(key, value, lease)| {
            let (key, value) = (key.as_str().into(), Bytes(value.clone()));
            let lease = Int64(*lease);
            Operation::Put { key, value, lease }
        });
        let deletes = update.delete.iter().map(|key| {
            let key = key.as_str().into();
            Operation::Delete { key }
        });
        let expected = || update.expected.iter();
        let request = TxnRequest {
            compare: expected()
                .map(|(key, revision)| Compare::new(key, *revision))
                .collect(),
            success: puts.chain(deletes).collect(),
            failure: expected()
                .map(|(key, _)| Operation::Range {
                    key: key.as_str().into(),
                })
                .collect(),
        };
        let response: TxnResponse = self.call("kv/txn", &request).await?;
        let revision = response.header.revision.0;
        let state = |key: &String, value, lease| KeyState {
            key: key.clone(),
            value,
            revision,
            lease,
        };
        let keys = if response.succeeded {
            let put = update.put.iter();
            let put = put.map(|(key, value, lease)| state(key, Some(value.clone()), *lease));
            let deleted = update.delete.iter().map(|key| state(key, None, 0));
            put.chain(deleted).collect()
        } else {
            let current = expected().zip(response.responses).map(|((key, _), found)| {
                let found = found.response_range.kvs.into_iter().next();
                let found = found.and_then(KeyState::new);
                found
                    .filter(|found| found.key == *key)
                    .unwrap_or_else(|| state(key, None, 0))
            });
            current.collect()
        };
        Ok(Answer { keys, revision })
    }

    /// Creates a lease and returns its id.
    pub async fn grant(&mut self, ttl: Duration) -> Result<i64, Error> {
        let ttl = Int64(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
        let response: LeaseResponse = self.call("lease/grant", &GrantRequest { ttl }).await?;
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
        let request = KeepAliveRequest { id: Int64(id) };
        let response: LeaseResponse = self
            .session
            .send("lease/keepalive", &request, http::element)
            .await?;
        Ok(response.ttl.0 > 0)
    }

    /// Watches the keys that start with `prefix`, from the changes of revision `from` on.
    pub async fn watch(&mut self, prefix: &str, from: i64) -> Result<Watch, Error> {
        let request = Watch::request(prefix, end_of_prefix(prefix), from);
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

/// The first key after all keys that start with `prefix`. The prefix is validated to end with an ASCII character.
fn end_of_prefix(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    Bytes(end)
}

#[cfg(test)]
mod tests;
