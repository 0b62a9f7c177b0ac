//! Ties connections to the active API server. Deactivating a server closes all connections to it,
//! so that the watches also move to another server.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse, FusedFuture};
use hyper::Uri;
use k8s_access::link::Stream;
use tokio::io::{AsyncRead, ReadBuf, join, split};
use tokio::sync::watch;
use tokio::time::Instant;

/// When a server last failed. Notifying the channel's receivers deactivates the server.
#[derive(Clone, Default)]
pub(super) struct ServerHealth(watch::Sender<Option<Instant>>);

impl ServerHealth {
    pub fn last_failure(&self) -> Option<Instant> {
        *self.0.borrow()
    }

    /// Records a failure without a notification, so that open connections to the server stay.
    pub fn note_failure(&self) {
        self.0.send_if_modified(|time| {
            *time = Some(Instant::now());
            false
        });
    }

    /// Records a failure, and breaks all connections to the server.
    pub fn deactivate(&self) {
        self.0.send_replace(Some(Instant::now()));
    }
}

/// A connection's handle to the server that was active when the connection was opened.
#[derive(Clone)]
pub(super) struct ActiveServer {
    url: Uri,
    health: ServerHealth,
    deactivated: watch::Receiver<Option<Instant>>,
    /// Whether another server could take over.
    has_successor: bool,
}

impl ActiveServer {
    pub fn new(url: Uri, health: &ServerHealth, has_successor: bool) -> Self {
        Self {
            url,
            health: health.clone(),
            deactivated: health.0.subscribe(),
            has_successor,
        }
    }

    pub fn is_deactivated(&self) -> bool {
        // `has_changed` cannot fail: `health` keeps the sender alive.
        self.deactivated.has_changed().unwrap_or(true)
    }

    /// Deactivates the server if there is another one. The only server stays active, because
    /// breaking its other connections would gain nothing.
    pub fn fail(&self) {
        if self.has_successor && !self.is_deactivated() {
            tracing::info!("the API server {} has failed: trying the others", self.url);
            self.health.deactivate();
        }
    }

    /// Points a request's URI at this server by replacing its scheme and authority.
    pub fn redirect(&self, uri: &mut Uri) {
        let mut parts = self.url.clone().into_parts();
        parts.path_and_query = uri.path_and_query().cloned();
        // `from_parts` cannot fail: the server's URL has a scheme and an authority, and each
        // request has a path.
        let redirected = Uri::from_parts(parts);
        debug_assert!(redirected.is_ok());
        if let Ok(redirected) = redirected {
            *uri = redirected;
        }
    }

    /// Wraps `stream` so that it fails when the server is deactivated.
    pub fn limit(&self, stream: Box<dyn Stream>) -> Box<dyn Stream> {
        let mut deactivated = self.deactivated.clone();
        // An error means that the server was removed from the list, which ends the stream, too.
        let deactivated = async move { drop(deactivated.changed().await) }
            .boxed()
            .fuse();
        let (reader, writer) = split(stream);
        let reader = LimitedReader {
            reader,
            deactivated,
        };
        Box::new(join(reader, writer))
    }
}

/// A reader that returns an error once the server is deactivated. hyper has no API for closing an
/// HTTP/2 connection with open streams. However, hyper always has a read pending, and closes the
/// connection when that read fails.
struct LimitedReader<R> {
    reader: R,
    deactivated: Fuse<BoxFuture<'static, ()>>,
}

impl<R: AsyncRead + Unpin> AsyncRead for LimitedReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.deactivated.is_terminated() || self.deactivated.poll_unpin(context).is_ready() {
            return Poll::Ready(Err(io::Error::other(
                "the daemon changes to another API server",
            )));
        }
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}
