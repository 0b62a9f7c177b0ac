//! The HTTP/1 client of all commands: for the daemon's socket, Docker's socket, and the tunnel to a
//! daemon in Kubernetes.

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
    /// The path contains characters that a URI cannot have.
    #[error(transparent)]
    Path(#[from] hyper::http::Error),
    /// The request or the head of the response was interrupted.
    #[error(transparent)]
    Exchange(#[from] hyper::Error),
    /// The body of the response was interrupted, or exceeds the limit.
    #[error(transparent)]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

/// A connection for one request at a time. The caller limits the time.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    max_response: usize,
}

impl Connection {
    /// Begins HTTP/1 on a connected stream. `max_response` limits the body of each response, in
    /// bytes.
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
