//! A server's *turn* is the period during which it is the active API server. When the turn ends,
//! all connections to that server are closed, so that the watches also move to another server.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse, FusedFuture};
use hyper::Uri;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

/// When a server last failed. Notifying the channel's receivers ends the server's turn.
#[derive(Clone, Default)]
pub(super) struct Standing(watch::Sender<Option<Instant>>);

impl Standing {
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
    pub fn end_turn(&self) {
        self.0.send_replace(Some(Instant::now()));
    }
}

/// The turn of one server, as one of its connections sees it.
#[derive(Clone)]
pub(super) struct Turn {
    url: Uri,
    standing: Standing,
    end: watch::Receiver<Option<Instant>>,
    /// Whether another server could take over.
    has_successor: bool,
}

impl Turn {
    pub fn begin(url: Uri, standing: &Standing, has_successor: bool) -> Self {
        Self {
            url,
            standing: standing.clone(),
            end: standing.0.subscribe(),
            has_successor,
        }
    }

    pub fn is_over(&self) -> bool {
        // `has_changed` cannot fail: `standing` keeps the sender alive.
        self.end.has_changed().unwrap_or(true)
    }

    /// Ends the turn if there is another server. The only server keeps its turn, because breaking
    /// its other connections would gain nothing.
    pub fn fail(&self) {
        if self.has_successor && !self.is_over() {
            tracing::info!("the API server {} has failed: trying the others", self.url);
            self.standing.end_turn();
        }
    }

    /// Points a request's URI at this server by replacing its scheme and authority.
    pub fn redirect(&self, uri: &mut Uri) {
        let mut parts = self.url.clone().into_parts();
        parts.path_and_query = uri.path_and_query().cloned();
        // `from_parts` cannot fail: the server's URL has a scheme and an authority, and each
        // request has a path.
        if let Ok(redirected) = Uri::from_parts(parts) {
            *uri = redirected;
        }
    }

    /// Wraps `stream` so that it fails when the turn ends.
    pub fn limit<S>(&self, stream: S) -> LimitedStream<S> {
        let mut end = self.end.clone();
        // An error means that the server was removed from the list, which ends the stream, too.
        let end = async move { drop(end.changed().await) }.boxed().fuse();
        LimitedStream { stream, end }
    }
}

/// A stream whose reads fail once the turn ends, which closes the connection. hyper has no API for
/// closing an HTTP/2 connection with open streams, but it is always reading.
pub(super) struct LimitedStream<S> {
    stream: S,
    end: Fuse<BoxFuture<'static, ()>>,
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.end.is_terminated() || self.end.poll_unpin(context).is_ready() {
            return Poll::Ready(Err(io::Error::other(
                "the daemon changes to another API server",
            )));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
