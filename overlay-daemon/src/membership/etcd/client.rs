//! A client for the v3 API of etcd through its HTTP gateway: several endpoints, TLS, user and password.
//!
//! A request that an endpoint does not answer is repeated at the next one. All writes compare revisions, so a repetition has no effect if
//! the first request succeeded.

use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::error::Error;
use super::messages::{
    AuthenticateRequest, AuthenticateResponse, Compare, Element, GrantRequest, Int64,
    KeepAliveRequest, KeyState, LeaseResponse, Operation, RangeRequest, RangeResponse, Status,
    TxnRequest, TxnResponse, parse,
};
use super::tls;
use super::watch::Watch;
use crate::config::{Config, Secret};
use crate::membership::RequestCounts;
use crate::model::Problem;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A page of [`PAGE_SIZE`] keys of Heddle has less than 1 MB.
const MAX_RESPONSE_SIZE: usize = 16 << 20;
const PAGE_SIZE: i64 = 1000;
/// 5,000 nodes with two address families have 20 pages.
const MAX_PAGES: usize = 200;
/// Maximum length of a text that an endpoint sends instead of a gRPC status.
const MAX_MESSAGE_LENGTH: usize = 200;
/// A watch with this header ends when its endpoint loses the leader (`rpctypes.MetadataRequireLeaderKey`).
const REQUIRE_LEADER: &str = "Grpc-Metadata-hasleader";

/// gRPC status codes (google/rpc/code.proto).
const INVALID_ARGUMENT: i64 = 3;
const DEADLINE_EXCEEDED: i64 = 4;
const UNAVAILABLE: i64 = 14;
const UNAUTHENTICATED: i64 = 16;

type HttpClient = hyper_util::client::legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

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
    /// Or why the certificates cannot be read.
    http: Result<HttpClient, Problem>,
    endpoints: Vec<String>,
    /// Index of the endpoint in use.
    current: usize,
    credentials: Option<(String, Secret)>,
    /// Proves that the credentials are valid. It expires, and then a new one is requested.
    token: Option<String>,
    counts: RequestCounts,
}

impl Client {
    /// Reads the certificates. Does not connect yet.
    pub fn new(config: &Config, counts: RequestCounts) -> Self {
        let endpoints = config.etcd_endpoints.iter();
        let endpoints: Vec<String> = endpoints
            .map(|endpoint| endpoint.trim_end_matches('/').to_owned())
            .collect();
        // The nodes choose different endpoints, which distributes the load.
        let random = SysRng.try_next_u32().unwrap_or_default() as usize;
        Self {
            http: http_client(config),
            current: random % endpoints.len().max(1),
            endpoints,
            credentials: config.etcd_user.clone().zip(config.etcd_password.clone()),
            token: None,
            counts,
        }
    }

    /// Reads the certificates again, which may have been renewed, and closes idle connections.
    pub fn reload(&mut self, config: &Config) {
        self.http = http_client(config);
    }

    /// The endpoint in use.
    pub fn endpoint(&self) -> &str {
        self.endpoints.get(self.current).map_or("", String::as_str)
    }

    /// Uses the next endpoint from now on.
    pub fn next_endpoint(&mut self) {
        self.current = (self.current + 1) % self.endpoints.len().max(1);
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
        Err(Error::malformed(self.endpoint(), "too many keys"))
    }

    /// Writes the keys of an update if none of its expected keys has changed.
    pub async fn update(&mut self, update: &Update) -> Result<Answer, Error> {
        let puts = update.put.iter().map(|(key, value, lease)| {
            let (key, value) = (key.as_str().into(), super::messages::Bytes(value.clone()));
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
            0 => Err(Error::malformed(self.endpoint(), "a lease without an id")),
            id => Ok(id),
        }
    }

    /// Renews a lease. Returns false if it has expired.
    pub async fn keep_alive(&mut self, id: i64) -> Result<bool, Error> {
        let request = KeepAliveRequest { id: Int64(id) };
        let element: Element<LeaseResponse> = self.call("lease/keepalive", &request).await?;
        match element {
            Element::Result(response) => Ok(response.ttl.0 > 0),
            Element::Error(status) => Err(Error::rejected(self.endpoint(), status)),
        }
    }

    /// Watches the keys that start with `prefix`, from the changes of revision `from` on.
    pub async fn watch(&mut self, prefix: &str, from: i64) -> Result<Watch, Error> {
        let request = Watch::request(prefix, end_of_prefix(prefix), from);
        let response = self.send_to_any("watch", &encode(&request)).await?;
        Ok(Watch::new(self.endpoint(), from, response.into_body()))
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        request: &impl Serialize,
    ) -> Result<T, Error> {
        let response = self.send_to_any(method, &encode(request)).await?;
        let bytes = self.read(response).await?;
        parse(&bytes).map_err(|error| Error::malformed(self.endpoint(), error))
    }

    /// Sends a request to one endpoint after another until one responds.
    async fn send_to_any(
        &mut self,
        method: &str,
        body: &Bytes,
    ) -> Result<Response<Incoming>, Error> {
        let mut attempts = self.endpoints.len();
        loop {
            attempts = attempts.saturating_sub(1);
            match self.send(method, body).await {
                Err(Error::Unreachable { .. }) if attempts > 0 => self.next_endpoint(),
                response => return response,
            }
        }
    }

    /// Sends a request to the endpoint in use and waits for the header of the response. Requests a new token if the current one has
    /// expired.
    async fn send(&mut self, method: &str, body: &Bytes) -> Result<Response<Incoming>, Error> {
        let had_token = self.token.is_some();
        let response = self.send_with_token(method, body).await;
        match response {
            // Also an invalid argument: "revision of auth store is old", after the users have changed.
            Err(Error::Rejected { code, .. })
                if had_token && [UNAUTHENTICATED, INVALID_ARGUMENT].contains(&code) =>
            {
                self.token = None;
                self.send_with_token(method, body).await
            }
            response => response,
        }
    }

    async fn send_with_token(
        &mut self,
        method: &str,
        body: &Bytes,
    ) -> Result<Response<Incoming>, Error> {
        if let (Some((name, password)), None) = (&self.credentials, &self.token) {
            let password = password.reveal();
            let request = encode(&AuthenticateRequest { name, password });
            let response = self.post("auth/authenticate", request).await?;
            let answer: AuthenticateResponse = parse(&self.read(response).await?)
                .map_err(|error| Error::malformed(self.endpoint(), error))?;
            self.token = Some(answer.token);
        }
        self.post(method, body.clone()).await
    }

    async fn post(&self, method: &str, body: Bytes) -> Result<Response<Incoming>, Error> {
        let result = self.exchange(method, body).await;
        self.counts.count(result.is_ok());
        result
    }

    async fn exchange(&self, method: &str, body: Bytes) -> Result<Response<Incoming>, Error> {
        let endpoint = self.endpoint();
        let unreachable = |cause: String| Error::unreachable(endpoint, cause);
        let http = self.http.as_ref().map_err(Problem::clone)?;
        let mut request = Request::post(format!("{endpoint}/v3/{method}"))
            .header(CONTENT_TYPE, "application/json")
            .header(REQUIRE_LEADER, "true");
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request
            .body(Full::new(body))
            .map_err(|error| Error::malformed(endpoint, error))?;
        let response = timeout(REQUEST_TIMEOUT, http.request(request)).await;
        let response = response
            .map_err(|_| unreachable(no_answer()))?
            .map_err(|error| unreachable(crate::model::error_chain(&error)))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        let body = self.read(response).await?;
        Err(rejection(endpoint, status, &body))
    }

    async fn read(&self, response: Response<Incoming>) -> Result<Bytes, Error> {
        let body = Limited::new(response.into_body(), MAX_RESPONSE_SIZE).collect();
        match timeout(REQUEST_TIMEOUT, body).await {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(error)) => Err(Error::unreachable(
                self.endpoint(),
                crate::model::error_chain(&*error),
            )),
            Err(_) => Err(Error::unreachable(self.endpoint(), no_answer())),
        }
    }
}

fn no_answer() -> String {
    format!("no answer for {} seconds", REQUEST_TIMEOUT.as_secs())
}

fn http_client(config: &Config) -> Result<HttpClient, Problem> {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let connector = hyper_rustls::HttpsConnectorBuilder::new()
        .with_tls_config(tls::client_config(config)?)
        .https_or_http()
        .enable_http1()
        .wrap_connector(connector);
    Ok(
        hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(1)
            .build(connector),
    )
}

/// The first key after all keys that start with `prefix`. The prefix is validated to end with an ASCII character.
pub(super) fn end_of_prefix(prefix: &str) -> super::messages::Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    super::messages::Bytes(end)
}

fn encode(request: &impl Serialize) -> Bytes {
    // Requests consist of strings, integers and lists, which have a JSON form.
    serde_json::to_vec(request).unwrap_or_default().into()
}

/// Why an endpoint does not execute a request.
fn rejection(endpoint: &str, status: StatusCode, body: &[u8]) -> Error {
    // If a stream fails before its first message, the body is an element of the stream.
    let parsed = match parse::<Element<serde::de::IgnoredAny>>(body) {
        Ok(Element::Error(status)) => Ok(status),
        _ => parse::<Status>(body),
    };
    match parsed {
        // No leader, too many requests, or a member that is stopping.
        Ok(Status { code, message }) if [UNAVAILABLE, DEADLINE_EXCEEDED].contains(&code) => {
            Error::unreachable(endpoint, message)
        }
        Ok(status) => Error::rejected(endpoint, status),
        Err(_) if status == StatusCode::NOT_FOUND => Error::NoGateway(endpoint.to_owned()),
        // The gateway itself rejects the request, for example because of the name in the client certificate.
        Err(_) if status.is_client_error() => {
            let text = String::from_utf8_lossy(body);
            let message = text.trim().chars().take(MAX_MESSAGE_LENGTH).collect();
            Error::rejected(endpoint, Status { code: 0, message })
        }
        Err(_) => Error::unreachable(endpoint, status),
    }
}

#[cfg(test)]
mod tests;
