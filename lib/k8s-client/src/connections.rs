//! Connections to the API server. With HTTP/2, all requests share one connection, which is
//! monitored with pings. HTTP/1.1 has no pings, so an idle connection could die unnoticed; each
//! request therefore gets a new connection.

use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use k8s_access::ClientCertificate;
use k8s_access::link::{Link, Protocol, send_http1};
use node_api::error_chain;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tower::BoxError;

use super::active_server::ActiveServer;
use super::servers::Target;

/// The time limit for TCP, a proxy and TLS together.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A dead connection is detected after `PING_INTERVAL + PING_TIMEOUT`. client-go uses 30 and 15
/// seconds.
const PING_INTERVAL: Duration = Duration::from_secs(15);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How many bytes are buffered for a watch whose subscriber is busy.
const STREAM_WINDOW: u32 = 512 << 10;
/// Larger than the windows of all watches together, so that none of them blocks another.
const CONNECTION_WINDOW: u32 = 32 * STREAM_WINDOW;

/// A connection to a server. The default value means "not connected".
#[derive(Clone, Default)]
struct Connection {
    /// The handle for further requests. `None` with HTTP/1.1.
    sender: Option<http2::SendRequest<Full<Bytes>>>,
    /// `None` unless the client can fail over between servers.
    server: Option<ActiveServer>,
    /// The [generation](ClientCertificate::generation) of the client certificate before the
    /// handshake.
    certificate: u64,
}

impl Connection {
    fn is_server_deactivated(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(ActiveServer::is_deactivated)
    }

    /// Whether the connection can take another request.
    fn is_open(&self) -> bool {
        !self.is_server_deactivated()
            && self
                .sender
                .as_ref()
                .is_some_and(|sender| !sender.is_closed())
    }

    /// Reports that the server has failed, which deactivates it if there is another server.
    fn fail(&self) {
        if let Some(server) = &self.server {
            server.fail();
        }
    }

    /// Sends a request on `link` (HTTP/1.1) if given, otherwise on the shared HTTP/2 connection. A
    /// response that indicates a faulty server deactivates that server.
    async fn send(
        &mut self,
        link: Option<Link>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, BoxError> {
        if let Some(server) = &self.server {
            server.redirect(request.uri_mut());
        }
        let is_read = request.method() == Method::GET;
        let response = match (link, &mut self.sender) {
            (Some(link), _) => send_http1(link, request).await?,
            (None, Some(sender)) => sender.send_request(request).await?,
            (None, None) => return Err("no connection".into()),
        };
        let status = response.status();
        // A write can fail because of an admission webhook, which all servers share.
        let is_failed_read = is_read && status.is_server_error();
        if is_failed_read || status == StatusCode::UNAUTHORIZED {
            self.fail();
        }
        Ok(response)
    }
}

/// A failed attempt to connect.
struct DialFailure {
    time: Instant,
    message: String,
}

/// Sends requests on the current connection, and opens a new one when necessary.
pub(super) struct Connections {
    target: Target,
    certificate: ClientCertificate,
    current: Mutex<Connection>,
    /// Held while dialling, so that concurrent requests share the connection or the error. It
    /// contains the last error.
    dialling: tokio::sync::Mutex<Option<DialFailure>>,
}

impl std::fmt::Debug for Connections {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Connections")
            .finish_non_exhaustive()
    }
}

impl Connections {
    pub fn new(target: Target, certificate: ClientCertificate) -> Self {
        Self {
            target,
            certificate,
            current: Mutex::default(),
            dialling: tokio::sync::Mutex::default(),
        }
    }

    /// Whether the last connection uses HTTP/2.
    pub fn is_multiplexed(&self) -> bool {
        self.current.lock().sender.is_some()
    }

    /// Makes the next request open a new connection, to another server if there is one. With a
    /// single server, open watches stay on the old connection.
    pub fn discard(&self) {
        let mut current = self.current.lock();
        current.fail();
        *current = Connection::default();
    }

    /// Sends a request, and repeats it once on a new connection if the shared one fails. So
    /// `request` must be idempotent. Its URI must be absolute.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, BoxError> {
        if let Some(mut current) = self.reusable_connection() {
            // We may only notice a GOAWAY or a dead peer when we try to send.
            match current.send(None, request.clone()).await {
                Ok(response) => return Ok(response),
                // Don't retry: the next server would get only what is left of this request's
                // timeout, and be blamed if it ran out.
                Err(error) if current.is_server_deactivated() => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, "repeating a request to the API server on a new connection");
                    // A closed connection is not reused anyway, and another request may have
                    // replaced it already.
                    if current.is_open() {
                        self.current.lock().sender = None;
                    }
                }
            }
        }
        let (mut current, link) = self.connect().await?;
        let response = current.send(link, request).await;
        if response.is_err() {
            current.fail();
        }
        response
    }

    /// Opens a connection, or reuses the one that a concurrent request has just opened.
    ///
    /// An HTTP/2 connection is shared by all requests. An HTTP/1.1 connection serves only the
    /// caller's request, so its [`Link`] is returned as well, for the caller to send on.
    async fn connect(&self) -> Result<(Connection, Option<Link>), BoxError> {
        let start = Instant::now();
        let mut last_failure = self.dialling.lock().await;
        // If another attempt failed while this request was waiting for the lock, share its error.
        if let Some(failure) = last_failure.as_ref()
            && failure.time > start
        {
            return Err(failure.message.as_str().into());
        }
        if let Some(current) = self.reusable_connection() {
            return Ok((current, None));
        }
        let certificate = self.certificate.generation();
        let (link, server) = match self.open_link().await {
            Ok(opened) => opened,
            Err(error) => {
                *last_failure = Some(DialFailure {
                    time: Instant::now(),
                    message: error_chain(&*error),
                });
                return Err(error);
            }
        };
        let mut current = Connection {
            sender: None,
            server,
            certificate,
        };
        let link = if link.protocol == Protocol::Http2 {
            current.sender = Some(start_http2(link).await.inspect_err(|_| current.fail())?);
            None
        } else {
            Some(link)
        };
        *self.current.lock() = current.clone();
        Ok((current, link))
    }

    async fn open_link(&self) -> Result<(Link, Option<ActiveServer>), BoxError> {
        timeout(DIAL_TIMEOUT, self.target.connect())
            .await
            .map_err(|_| format!("no connection within {} seconds", DIAL_TIMEOUT.as_secs()))?
    }

    /// The shared connection, if it is open and uses the current client certificate. The server
    /// checks the connection's certificate on every request. It doesn't recheck open watches, so
    /// they stay on the old connection.
    fn reusable_connection(&self) -> Option<Connection> {
        let current = self.current.lock().clone();
        let is_usable = current.is_open() && current.certificate == self.certificate.generation();
        is_usable.then_some(current)
    }
}

/// Does the HTTP/2 handshake on a link, and returns the handle for its requests.
async fn start_http2(link: Link) -> hyper::Result<http2::SendRequest<Full<Bytes>>> {
    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .handshake(TokioIo::new(link.stream))
        .await?;
    // The task does the I/O. Its errors also reach the requests and the bodies of the responses.
    tokio::spawn(connection);
    Ok(sender)
}
