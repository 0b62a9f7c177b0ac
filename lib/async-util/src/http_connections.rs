//! Accepts HTTP connections, with limits on their number and duration.
//!
//! Each accepted connection runs in a task of its own, which [`Connections`] records. At the limit,
//! the oldest idle connection is closed for each new one, so that clients that send nothing cannot
//! lock out the others.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::{AbortHandle, yield_now};

/// How long a client may take to send a request's headers. Applies again to each further request on
/// the same connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONNECTIONS: usize = 64;
/// The maximum size of a connection's read and write buffers in bytes.
const MAX_BUFFER: usize = 64 << 10;
/// The delay after a failed accept(2).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A TCP or Unix socket.
pub trait Listener {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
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

/// The open connections of one or more listeners. At the limit, each new connection evicts the
/// oldest idle one. A connection with a request in progress doesn't count and is never evicted,
/// because its client is waiting for us: every new pod waits for its policies, for example.
#[derive(Clone, Debug)]
pub struct Connections {
    open: Arc<Mutex<VecDeque<Connection>>>,
    limit: usize,
}

#[derive(Debug)]
struct Connection {
    task: AbortHandle,
    /// Whether a request is in progress. Otherwise the connection is idle, waiting for its client.
    is_handled: Arc<AtomicBool>,
}

impl Connections {
    /// `limit` is the maximum number of idle connections.
    pub fn new(limit: usize) -> Self {
        Self {
            open: Arc::default(),
            limit,
        }
    }

    pub async fn serve(self, listener: impl Listener, routes: Router) -> Infallible {
        loop {
            match listener.accept_stream().await {
                Ok(stream) => {
                    let is_handled = Arc::default();
                    let connection =
                        serve_requests(stream, routes.clone(), Arc::clone(&is_handled));
                    self.add(connection, is_handled);
                    // During a burst, let each connection read its request before later ones evict
                    // it.
                    yield_now().await;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    // Usually the process is out of file descriptors.
                    self.close_oldest_idle(1);
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Spawns the task for a new connection of any protocol. The connection always counts as idle,
    /// so later ones can evict it.
    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.add(connection, Arc::default());
    }

    /// Spawns a connection's task, first making room for it if the limit is reached.
    fn add(
        &self,
        connection: impl Future<Output = ()> + Send + 'static,
        is_handled: Arc<AtomicBool>,
    ) {
        self.close_oldest_idle(self.limit);
        let task = tokio::spawn(connection).abort_handle();
        self.open.lock().push_back(Connection { task, is_handled });
    }

    /// Closes the oldest idle connection if at least `min_idle` connections are idle.
    fn close_oldest_idle(&self, min_idle: usize) {
        let mut open = self.open.lock();
        open.retain(|connection| !connection.task.is_finished());
        let is_idle = |connection: &Connection| !connection.is_handled.load(Ordering::Relaxed);
        let idle_count = open.iter().filter(|connection| is_idle(connection)).count();
        if idle_count < min_idle {
            return;
        }
        let Some(position) = open.iter().position(is_idle) else {
            return;
        };
        if let Some(oldest) = open.remove(position) {
            oldest.task.abort();
        }
    }
}

/// Serves one listener that has its own connection limit. See [`Connections::serve`].
pub async fn serve(listener: impl Listener, routes: Router) -> Infallible {
    Connections::new(MAX_CONNECTIONS)
        .serve(listener, routes)
        .await
}

/// Serves one connection until it closes. No connection limit applies, so its idle state is unused.
pub async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    routes: Router,
) {
    serve_requests(stream, routes, Arc::default()).await;
}

/// Serves the requests on one connection. `is_handled` is set from the arrival of a request's
/// headers until the response headers are ready.
async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    routes: Router,
    is_handled: Arc<AtomicBool>,
) {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |request| {
        is_handled.store(true, Ordering::Relaxed);
        let response = routes.call(request);
        let is_handled = Arc::clone(&is_handled);
        async move {
            let response = response.await;
            is_handled.store(false, Ordering::Relaxed);
            response
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_BUFFER)
        .serve_connection(TokioIo::new(stream), service);
    // These errors are caused by the client (a malformed request, a timeout) and affect no other
    // connection.
    if let Err(error) = connection.await {
        tracing::debug!(%error, "an HTTP connection has failed");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn waiting_requests_are_not_displaced_but_idle_connections_are() {
        const LIMIT: usize = 8;
        const CLIENTS: usize = 100;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut idle = Vec::new();
        for _ in 0..LIMIT {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let mut waiting = Vec::new();
        for _ in 0..CLIENTS {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            waiting.push(stream);
        }
        let all = Arc::new(Barrier::new(CLIENTS));
        let routes = Router::new().route("/", get(move || async move { _ = all.wait().await }));
        tokio::spawn(Connections::new(LIMIT).serve(listener, routes));
        for mut stream in waiting {
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with("HTTP/1.0 200"), "{response:?}");
        }
        assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0);
    }
}
