//! The HTTP/1 client that commands use for the daemon's socket, Docker's socket, and the tunnel to
//! a daemon in Kubernetes.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The path contains characters that are not allowed in a URI.
    #[error(transparent)]
    Path(#[from] hyper::http::Error),
    /// The connection failed while sending the request or reading the response headers.
    #[error(transparent)]
    Exchange(#[from] hyper::Error),
    /// The response body was cut short or exceeds the size limit.
    #[error(transparent)]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

/// A connection that handles one request at a time. Timeouts are up to the caller.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    max_response: usize,
}

impl Connection {
    /// Starts HTTP/1 on a connected stream. `max_response` is the maximum size of a response body,
    /// in bytes.
    pub async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        max_response: usize,
    ) -> Result<Self, Error> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // This task does the I/O. If it fails, `send` returns the error.
        tokio::spawn(connection);
        Ok(Self {
            sender,
            max_response,
        })
    }

    /// Whether the server has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request, and reads the whole response.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        json: Option<&Value>,
    ) -> Result<Response<Bytes>, Error> {
        let head = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "localhost");
        let request = match json {
            Some(json) => head
                .header(CONTENT_TYPE, "application/json")
                .body(json.to_string().into())?,
            None => head.body(Full::default())?,
        };
        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.max_response)
            .collect()
            .await
            .map_err(Error::Body)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}
