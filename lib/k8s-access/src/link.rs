//! An open stream to the API server.

use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::http::uri::Scheme;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::BoxError;

/// Opens a stream to the server.
pub type Dial = Box<dyn Fn() -> BoxFuture<'static, Result<Link, BoxError>> + Send + Sync>;

/// An open stream and the HTTP protocol to use on it.
#[allow(missing_debug_implementations, reason = "a stream has none")]
pub struct Link {
    pub stream: Box<dyn Stream>,
    pub protocol: Protocol,
}

impl Link {
    pub fn new(stream: Box<dyn Stream>, protocol: Protocol) -> Self {
        Self { stream, protocol }
    }
}

/// A TCP connection, possibly inside a proxy's tunnel or TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// What the other end expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    Http2,
    /// HTTP/1.1 to a forward proxy, with the value of `Proxy-Authorization`.
    Http1Proxy(Option<HeaderValue>),
}

/// Sends one request with an absolute URI by HTTP/1.1. The connection is closed when the response
/// has been read or dropped. A server without TLS gets no credentials.
pub async fn send_http1(
    link: Link,
    mut request: Request<Full<Bytes>>,
) -> Result<Response<Incoming>, BoxError> {
    let uri = request.uri().clone();
    if uri.scheme() != Some(&Scheme::HTTPS) {
        request.headers_mut().remove(AUTHORIZATION);
    }
    if let Some(authority) = uri.authority() {
        request
            .headers_mut()
            .insert(HOST, authority.as_str().try_into()?);
    }
    if let Protocol::Http1Proxy(credentials) = link.protocol {
        if let Some(value) = credentials {
            request.headers_mut().insert(PROXY_AUTHORIZATION, value);
        }
    } else if let Some(origin_form) = uri.path_and_query() {
        // Only a proxy gets the absolute URI (RFC 9112, section 3.2).
        *request.uri_mut() = Uri::from(origin_form.clone());
    }
    let (mut sender, connection) = http1::handshake(TokioIo::new(link.stream)).await?;
    // The task does the I/O. Its errors also reach the request or the body of the response.
    tokio::spawn(connection.with_upgrades());
    Ok(sender.send_request(request).await?)
}
