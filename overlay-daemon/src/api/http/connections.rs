//! Connections: their maximum number and duration, and which values of the `Host` header are accepted.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::AbortHandle;

/// The maximum time until the header of a request is complete, also for the next request on the same connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Above this number, the oldest connection is closed for each new one.
const MAX_CONNECTIONS: usize = 64;
/// The delay after a failed accept(2).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A TCP or Unix socket.
pub(super) trait Listener {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    async fn accept_stream(&self) -> std::io::Result<Self::Stream>;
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

/// Accepts connections. Does not return.
pub(super) async fn serve(listener: impl Listener, routes: Router) -> Infallible {
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let stream = match listener.accept_stream().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                // Usually the process is out of file descriptors: close the oldest connection.
                if let Some(oldest) = open.pop_front() {
                    oldest.abort();
                }
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let task = tokio::spawn(serve_connection(stream, routes.clone()));
        open.push_back(task.abort_handle());
    }
}

/// Serves one connection until it ends. Errors are those of the client.
pub(super) async fn serve_connection(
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

/// Rejects requests whose `Host` header could be the domain of a web page that resolves to this host (DNS rebinding).
pub(super) fn for_this_host(routes: Router) -> Router {
    routes.layer(from_fn(check_host))
}

async fn check_host(request: Request, next: Next) -> Response {
    if is_this_host(request.headers()) {
        next.run(request).await
    } else {
        (
            StatusCode::MISDIRECTED_REQUEST,
            "use an IP address of this host or \"localhost\" as its name\n",
        )
            .into_response()
    }
}

/// Whether `Host` is an IP address, `localhost`, or `heddle`, which our command line sends. Browsers always send the header.
fn is_this_host(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else {
        return true;
    };
    let host = host.to_str().unwrap_or_default();
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
        .map_or(host, |(name, _)| name);
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().is_ok()
        || host.parse::<SocketAddr>().is_ok()
        || ["localhost", "heddle"].contains(&name)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn domain_names_are_rejected() {
        let of = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().unwrap());
            is_this_host(&headers)
        };
        for good in [
            "localhost",
            "localhost:9946",
            "127.0.0.1:9946",
            "10.0.0.7",
            "[::1]:9946",
            "[::1]",
            "heddle",
        ] {
            assert!(of(good), "{good}");
        }
        for bad in [
            "",
            "evil.example",
            "evil.example:9946",
            "127.0.0.1.evil.example",
            "localhost.evil.example:9946",
            "localhost@evil.example",
        ] {
            assert!(!of(bad), "{bad}");
        }
        assert!(is_this_host(&HeaderMap::new()));
    }
}
