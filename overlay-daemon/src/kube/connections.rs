//! Connections to the API server. All requests share one HTTP/2 connection, which pings supervise. HTTP/1.1 has no pings, so an idle
//! connection could be dead unnoticed: each request gets a new one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use tower::BoxError;

use crate::model::error_chain;

/// The time limit for TCP, a proxy and TLS together.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A dead connection is detected after the sum of these. client-go uses 30 and 15 seconds.
const PING_INTERVAL: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The data that is buffered for a watch whose subscriber is busy.
const STREAM_WINDOW: u32 = 512 << 10;
/// Larger than the windows of all watches together, so that none of them blocks another.
const CONNECTION_WINDOW: u32 = 32 * STREAM_WINDOW;

/// Opens a stream to the server.
pub(super) type Dial = Box<dyn Fn() -> BoxFuture<'static, Result<Link, BoxError>> + Send + Sync>;

/// An open stream, and what to speak on it.
pub(super) struct Link {
    pub stream: Box<dyn Stream>,
    pub protocol: Protocol,
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    /// HTTP/1.1 to a forward proxy, with the value of `Proxy-Authorization`.
    Http1Proxy(Option<HeaderValue>),
}

type Multiplexed = http2::SendRequest<Full<Bytes>>;

pub(super) struct Connections {
    dial: Dial,
    shared: Mutex<Option<Multiplexed>>,
    /// Held while dialling, so that concurrent requests share the connection or the error. It contains the last error.
    dialling: tokio::sync::Mutex<Option<(Instant, String)>>,
}

impl std::fmt::Debug for Connections {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Connections")
            .finish_non_exhaustive()
    }
}

impl Connections {
    pub fn new(dial: Dial) -> Self {
        Self {
            dial,
            shared: Mutex::default(),
            dialling: tokio::sync::Mutex::default(),
        }
    }

    pub fn is_multiplexed(&self) -> bool {
        self.shared().is_some()
    }

    /// Makes the next request open a new connection. Open watches stay on the old one.
    pub fn discard(&self) {
        *self.shared() = None;
    }

    /// `request` must be idempotent and have an absolute URI.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, BoxError> {
        if let Some(mut sender) = self.open_sender() {
            // A GOAWAY or a dead peer may only show now.
            match sender.send_request(request.clone()).await {
                Ok(response) => return Ok(response),
                Err(_) if sender.is_closed() => {}
                Err(_) => self.discard(),
            }
        }
        let start = Instant::now();
        let mut last_error = self.dialling.lock().await;
        if let Some((_, error)) = last_error.as_ref().filter(|(time, _)| *time > start) {
            return Err(error.as_str().into());
        }
        let mut sender = if let Some(sender) = self.open_sender() {
            sender
        } else {
            let link = self.open_link().await.inspect_err(|error| {
                *last_error = Some((Instant::now(), error_chain(&**error)));
            })?;
            if link.protocol != Protocol::Http2 {
                self.discard();
                drop(last_error);
                return send_http1(link, request).await;
            }
            let sender = start_http2(link).await?;
            *self.shared() = Some(sender.clone());
            sender
        };
        drop(last_error);
        Ok(sender.send_request(request).await?)
    }

    async fn open_link(&self) -> Result<Link, BoxError> {
        timeout(DIAL_TIMEOUT, (self.dial)())
            .await
            .map_err(|_| format!("no connection within {} seconds", DIAL_TIMEOUT.as_secs()))?
    }

    fn open_sender(&self) -> Option<Multiplexed> {
        self.shared().clone().filter(|sender| !sender.is_closed())
    }

    fn shared(&self) -> MutexGuard<'_, Option<Multiplexed>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn start_http2(link: Link) -> hyper::Result<Multiplexed> {
    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .handshake(TokioIo::new(link.stream))
        .await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// The connection is closed when the response has been read or dropped.
async fn send_http1(
    link: Link,
    mut request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, BoxError> {
    let uri = request.uri().clone();
    if let Some(authority) = uri.authority() {
        request
            .headers_mut()
            .insert(HOST, authority.as_str().try_into()?);
    }
    if let Protocol::Http1Proxy(credentials) = link.protocol {
        request
            .headers_mut()
            .extend(credentials.map(|value| (PROXY_AUTHORIZATION, value)));
    } else if let Some(origin_form) = uri.path_and_query() {
        *request.uri_mut() = Uri::from(origin_form.clone());
    }
    let (mut sender, connection) = http1::handshake(TokioIo::new(link.stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}
