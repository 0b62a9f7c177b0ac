//! Sends a single request to one endpoint of etcd's HTTP gateway.

use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use node_api::Problem;
use node_api::config::Config;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::timeout;

use super::error::Error;
use super::messages::{Element, GrpcStatus};
use super::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keepalive closes an idle watch whose member rebooted or vanished, and stops NAT gateways
/// from expiring the connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEPALIVE_PROBES: u32 = 3;
/// A page of Heddle's keys is under 1 MB.
const MAX_RESPONSE_SIZE: usize = 16 << 20;
/// With this header, a watch ends when its member loses the leader
/// (`rpctypes.MetadataRequireLeaderKey`).
const REQUIRE_LEADER: &str = "Grpc-Metadata-hasleader";

#[derive(Debug)]
pub(super) struct Http(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl Http {
    /// Reads the certificates. Does not connect yet.
    pub fn new(config: &Config) -> Result<Self, Problem> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        connector.set_keepalive(Some(KEEPALIVE_IDLE));
        connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        connector.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        let connector = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config(tls::client_config(config)?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(1)
            .build(connector);
        Ok(Self(client))
    }

    /// Sends a request and, on success, returns the body as soon as the response headers arrive.
    pub async fn post(
        &self,
        endpoint: &str,
        method: &str,
        token: Option<&str>,
        body: Bytes,
    ) -> Result<Incoming, Error> {
        let mut request = Request::post(format!("{endpoint}/v3/{method}"))
            .header(CONTENT_TYPE, "application/json")
            .header(REQUIRE_LEADER, "true");
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request
            .body(Full::new(body))
            .map_err(|error| Error::malformed(endpoint, error))?;
        let response = in_time(endpoint, self.0.request(request))
            .await?
            .map_err(|error| Error::transport(endpoint, &error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let body = read(endpoint, response.into_body()).await?;
        Err(rejection(endpoint, status, &body))
    }
}

/// Reads the answer to a unary request.
pub(super) async fn message<T: DeserializeOwned>(
    endpoint: String,
    body: Incoming,
) -> Result<T, Error> {
    serde_json::from_slice(&read(&endpoint, body).await?)
        .map_err(|error| Error::malformed(&endpoint, error))
}

/// Reads a one-element stream. The element can be an error even if the HTTP status is 200.
pub(super) async fn element<T: DeserializeOwned>(
    endpoint: String,
    body: Incoming,
) -> Result<T, Error> {
    match message(endpoint.clone(), body).await? {
        Element::Result(result) => Ok(result),
        Element::Error(status) => Err(Error::rejected(&endpoint, &status)),
    }
}

/// Applies [`REQUEST_TIMEOUT`] to one stage of a response.
pub(super) async fn in_time<T>(endpoint: &str, part: impl Future<Output = T>) -> Result<T, Error> {
    timeout(REQUEST_TIMEOUT, part).await.map_err(|_| {
        let seconds = REQUEST_TIMEOUT.as_secs();
        Error::unreachable(endpoint, format!("no answer for {seconds} seconds"))
    })
}

async fn read(endpoint: &str, body: Incoming) -> Result<Bytes, Error> {
    match in_time(endpoint, Limited::new(body, MAX_RESPONSE_SIZE).collect()).await? {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(Error::transport(endpoint, &*error)),
    }
}

/// Converts an error response. Falls back to the HTTP status if the body is not a gRPC status.
fn rejection(endpoint: &str, status: StatusCode, body: &[u8]) -> Error {
    // If a stream fails before its first message, the body is an element of the stream.
    let parsed = match serde_json::from_slice::<Element<IgnoredAny>>(body) {
        Ok(Element::Error(status)) => Ok(status),
        _ => serde_json::from_slice::<GrpcStatus>(body),
    };
    match parsed {
        Ok(status) if !status.message.is_empty() => Error::rejected(endpoint, &status),
        _ if status == StatusCode::NOT_FOUND => Error::NoGateway(endpoint.to_owned()),
        // The gateway itself rejects the request, for example because of the name in the client
        // certificate.
        _ if status.is_client_error() => {
            let message = String::from_utf8_lossy(body).into_owned();
            // There is no gRPC code, so the text alone classifies the refusal.
            Error::rejected(endpoint, &GrpcStatus { code: 0, message })
        }
        _ => Error::unreachable(endpoint, status),
    }
}
