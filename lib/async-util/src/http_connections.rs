//! HTTP connections, with limits on their number and duration.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::AbortHandle;

/// The maximum time until the header of a request is complete, also for the next request on the same connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECTIONS: usize = 64;
/// The delay after a failed accept(2).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A TCP or Unix socket.
pub trait Listener {
    /// A connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    /// Waits for the next connection.
    fn accept_stream(&self) -> impl Future<Output = std::io::Result<Self::Stream>> + Send;
}

impl Listener for TcpListener {
    type Stream = tokio::net::TcpStream;
    async fn accept_stream(&self) -> std::io::Result<Self::Stream> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

impl Listener for UnixListener {
    type Stream = tokio::net::UnixStream;
    async fn accept_stream(&self) -> std::io::Result<Self::Stream> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

/// The open connections of one or several listeners. Above the limit, the oldest is closed for each new one.
#[derive(Clone, Debug)]
pub struct Connections {
    open: Arc<Mutex<VecDeque<AbortHandle>>>,
    limit: usize,
}

impl Connections {
    /// `limit` is the maximum number of open connections.
    pub fn new(limit: usize) -> Self {
        Self {
            open: Arc::default(),
            limit,
        }
    }

    /// Accepts connections. Does not return.
    pub async fn serve(self, listener: impl Listener, routes: Router) -> Infallible {
        loop {
            match listener.accept_stream().await {
                Ok(stream) => self.spawn(serve_connection(stream, routes.clone())),
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    // Usually the process is out of file descriptors.
                    self.close_oldest_of(1);
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Runs the task of a new connection, of any protocol.
    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.close_oldest_of(self.limit);
        let task = tokio::spawn(connection);
        self.lock().push_back(task.abort_handle());
    }

    /// Closes one if at least `count` are open.
    fn close_oldest_of(&self, count: usize) {
        let mut open = self.lock();
        open.retain(|connection| !connection.is_finished());
        if open.len() >= count
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<AbortHandle>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// [`Connections::serve`] for a listener with a limit of its own.
pub async fn serve(listener: impl Listener, routes: Router) -> Infallible {
    Connections::new(MAX_CONNECTIONS)
        .serve(listener, routes)
        .await
}

/// Serves one connection until it ends. Errors are those of the client.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    routes: Router,
) {
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(64 << 10)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes));
    drop(connection.await);
}
