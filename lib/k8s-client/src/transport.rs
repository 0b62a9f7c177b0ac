//! Requests to the API server: credentials, compression, and limits on time and size.
//!
//! A request gets its credentials from the `Sender` of `k8s_access`, and is sent by
//! [`Connections`]. An error status becomes an [`ApiError`]. The body of a success is read
//! completely, or line by line for a watch ([`Lines`]).
//!
//! An `Action` names the verb and the resource of a request for its error messages. A `target` is a
//! path with its query.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use flate2::write::{GzDecoder, MultiGzDecoder};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER, USER_AGENT,
};
use hyper::http::request::Builder;
use hyper::{Request, Response, Version};
use k8s_access::{Credentials, Sender};
use node_api::error_chain;
use tokio::time::timeout;
use tower::ServiceExt;

use super::ApiError;
use super::connections::Connections;
use super::error::Action;
use super::messages::Status;
use super::servers::Target;

/// The usual time limit for the headers of a response, and for each part of its body.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit for the headers of a watch, and for silence on an HTTP/1.1 watch. Some proxies
/// send the headers only with the first event.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a page after decompression.
const MAX_BODY: usize = 128 << 20;
/// The maximum size of a watch event. etcd limits objects to 1.5 MiB by default.
const MAX_LINE: usize = 16 << 20;
const MAX_ERROR_BODY: usize = 64 << 10;
/// Caps `Retry-After`. A longer value is assumed to be a server bug.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
const AGENT: &str = concat!("heddle/", env!("CARGO_PKG_VERSION"));

/// Sends requests. Clones share the connection.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    service: Sender,
    credentials: Credentials,
    connections: Arc<Connections>,
    accepted_encoding: &'static str,
}

impl Transport {
    pub fn new(config: &k8s_access::Config, credentials: Credentials, target: Target) -> Self {
        let connections = Arc::new(Connections::new(target, config.certificate.clone()));
        let shared = Arc::clone(&connections);
        let send = move |request| {
            let connections = Arc::clone(&shared);
            async move { connections.send(request).await }
        };
        Self {
            service: k8s_access::sender(config.url.clone(), credentials.clone(), send),
            credentials,
            connections,
            accepted_encoding: if config.disable_compression {
                "identity"
            } else {
                "gzip"
            },
        }
    }

    /// Whether the last connection uses HTTP/2, whose pings detect a dead peer.
    pub fn has_pings(&self) -> bool {
        self.connections.is_multiplexed()
    }

    /// Makes the next request open a new connection.
    pub fn discard_connection(&self) {
        self.connections.discard();
    }

    /// The body of the response to a GET.
    pub async fn get(
        &self,
        action: Action<'_>,
        target: &str,
        limit: Duration,
    ) -> Result<Bytes, ApiError> {
        let request = Request::get(target).header(ACCEPT_ENCODING, self.accepted_encoding);
        let response = self.send(action, request, Bytes::new(), limit).await?;
        self.read(action, response, MAX_BODY).await
    }

    /// Sends a strategic merge patch; returns the patched object.
    pub async fn patch(
        &self,
        action: Action<'_>,
        target: &str,
        patch: Bytes,
    ) -> Result<Bytes, ApiError> {
        let request =
            Request::patch(target).header(CONTENT_TYPE, "application/strategic-merge-patch+json");
        let response = self.send(action, request, patch, ANSWER_TIMEOUT).await?;
        self.read(action, response, MAX_LINE).await
    }

    /// Creates an object; returns it.
    pub async fn post(
        &self,
        action: Action<'_>,
        target: &str,
        object: Bytes,
    ) -> Result<Bytes, ApiError> {
        let request = Request::post(target).header(CONTENT_TYPE, "application/json");
        let response = self.send(action, request, object, ANSWER_TIMEOUT).await?;
        self.read(action, response, MAX_LINE).await
    }

    /// Opens a watch that the server is asked to end after `duration`.
    pub async fn watch(
        &self,
        action: Action<'_>,
        target: &str,
        duration: Duration,
    ) -> Result<Lines, ApiError> {
        let response = self
            .send(
                action,
                Request::get(target),
                Bytes::new(),
                WATCH_IDLE_TIMEOUT,
            )
            .await?;
        // With HTTP/2, pings detect a dead connection, so the watch may be silent until its end.
        let idle_timeout = if response.version() == Version::HTTP_2 {
            duration + WATCH_IDLE_TIMEOUT
        } else {
            WATCH_IDLE_TIMEOUT
        };
        Ok(Lines::new(response, idle_timeout))
    }

    /// Opens a watch that begins with all objects. `None` unless the server compresses it, as
    /// Kubernetes does since 1.37: compressed pages are far smaller than a plain stream.
    pub async fn stream(&self, action: Action<'_>, target: &str) -> Option<Lines> {
        let request = Request::get(target).header(ACCEPT_ENCODING, self.accepted_encoding);
        match self
            .send(action, request, Bytes::new(), ANSWER_TIMEOUT)
            .await
        {
            Ok(response) if is_compressed(&response) => Some(Lines::new(response, ANSWER_TIMEOUT)),
            Ok(_) => None,
            // Older servers reject the request. The caller lists in pages instead.
            Err(error) => {
                tracing::debug!(%error, "the API server does not stream the list");
                None
            }
        }
    }

    /// Sends a request, and waits up to `limit` for the headers of the response. A status other
    /// than success is an error.
    async fn send(
        &self,
        action: Action<'_>,
        request: Builder,
        body: Bytes,
        limit: Duration,
    ) -> Result<Response<Incoming>, ApiError> {
        let request = request
            .header(USER_AGENT, AGENT)
            .header(ACCEPT, "application/json")
            .body(Full::new(body))
            .map_err(|error| action.unreachable(error))?;
        let response = timeout(limit, self.service.clone().oneshot(request))
            .await
            .map_err(|_| self.timed_out(action, limit))?
            .map_err(|error| action.unreachable(error_chain(&*error)))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = self.read_status(action, response).await;
        Err(refusal(action, &status))
    }

    /// Reads the cause of the failure from an error response.
    async fn read_status(&self, action: Action<'_>, response: Response<Incoming>) -> Status {
        let code = response.status();
        // `Retry-After` can also be a date, which the API server does not send. The usual back-off
        // applies then.
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        // The body only adds details. If it is unreadable, or a proxy's page instead of JSON, the
        // HTTP status is reported.
        let body = self
            .read(action, response, MAX_ERROR_BODY)
            .await
            .unwrap_or_default();
        let mut status: Status = serde_json::from_slice(&body).unwrap_or_default();
        status.code = code.as_u16();
        if status.message.is_empty() {
            status.message = format!("status {code}");
        }
        if let Some(seconds) = retry_after {
            status.details.get_or_insert_default().retry_after_seconds = seconds;
        }
        status
    }

    /// Reads and decompresses a whole body, of at most `max_size` bytes after decompression.
    async fn read(
        &self,
        action: Action<'_>,
        response: Response<Incoming>,
        max_size: usize,
    ) -> Result<Bytes, ApiError> {
        let is_compressed = is_compressed(&response);
        let mut body = response.into_body();
        let mut content = BoundedBuffer::new(max_size);
        let mut writer: Box<dyn Write + Send> = if is_compressed {
            Box::new(GzDecoder::new(&mut content))
        } else {
            Box::new(&mut content)
        };
        let invalid = |error| action.unreachable(format!("invalid answer: {error}"));
        loop {
            match next_chunk(&mut body, ANSWER_TIMEOUT).await {
                Ok(chunk) => writer.write_all(&chunk).map_err(invalid)?,
                Err(Interruption::Ended) => break,
                Err(Interruption::Idle) => {
                    return Err(self.give_up_connection(action, ANSWER_TIMEOUT));
                }
                Err(other) => return Err(action.unreachable(other)),
            }
        }
        writer.flush().map_err(invalid)?;
        drop(writer);
        Ok(content.bytes.into())
    }

    /// The error for a request that timed out. If the request was still waiting for credentials,
    /// the server is not at fault, so the connection is kept.
    fn timed_out(&self, action: Action<'_>, limit: Duration) -> ApiError {
        if self.credentials.are_being_issued() {
            return action
                .unreachable("the credential plugin of \"kubeconfig\" has not answered yet");
        }
        self.give_up_connection(action, limit)
    }

    /// Discards the connection, which may be dead or lead to a hung server, and returns a timeout
    /// error.
    fn give_up_connection(&self, action: Action<'_>, limit: Duration) -> ApiError {
        self.discard_connection();
        action.unreachable(format!("no answer for {} seconds", limit.as_secs()))
    }
}

fn is_compressed(response: &Response<Incoming>) -> bool {
    response
        .headers()
        .get(CONTENT_ENCODING)
        .is_some_and(|name| name == "gzip")
}

pub(super) fn refusal(action: Action<'_>, status: &Status) -> ApiError {
    let seconds = status
        .details
        .as_ref()
        .map_or(0, |details| details.retry_after_seconds);
    ApiError {
        retry_after: Duration::from_secs(seconds).min(MAX_RETRY_AFTER),
        next_token: status.metadata.r#continue.clone(),
        ..action.refused(status.code, &status.message)
    }
}

/// Why a body yields no more data.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error("the answer has ended")]
    Ended,
    #[error("the connection is silent")]
    Idle,
    #[error("an event is larger than {} MiB", MAX_LINE >> 20)]
    Oversized,
    #[error("{}", error_chain(.0))]
    Broken(hyper::Error),
    #[error("invalid answer: {0}")]
    Undecodable(#[from] io::Error),
}

/// The body of a watch.
#[derive(Debug)]
pub(super) struct Lines {
    body: Incoming,
    idle_timeout: Duration,
    decoder: Option<MultiGzDecoder<BoundedBuffer>>,
    /// The rest of the last chunk.
    unread: Bytes,
    /// The beginning of the current line, from earlier chunks.
    partial: Vec<u8>,
}

impl Lines {
    fn new(response: Response<Incoming>, idle_timeout: Duration) -> Self {
        Self {
            decoder: is_compressed(&response)
                .then(|| MultiGzDecoder::new(BoundedBuffer::new(MAX_BODY))),
            body: response.into_body(),
            idle_timeout,
            unread: Bytes::new(),
            partial: Vec::new(),
        }
    }

    /// The next line that is not blank. Cancel-safe.
    pub async fn next(&mut self) -> Result<Bytes, Interruption> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let mut line = std::mem::take(&mut self.partial);
                line.extend_from_slice(&self.unread.split_to(end + 1));
                if !line.trim_ascii().is_empty() {
                    return Ok(line.into());
                }
            } else {
                self.partial
                    .extend_from_slice(&std::mem::take(&mut self.unread));
                if self.partial.len() > MAX_LINE {
                    return Err(Interruption::Oversized);
                }
                self.receive_chunk().await?;
            }
        }
    }

    /// Waits for the next part of the body, and puts it into `unread`, decompressed.
    async fn receive_chunk(&mut self) -> Result<(), Interruption> {
        self.unread = next_chunk(&mut self.body, self.idle_timeout).await?;
        if let Some(decoder) = &mut self.decoder {
            decoder.write_all(&self.unread)?;
            decoder.flush()?;
            self.unread = std::mem::take(&mut decoder.get_mut().bytes).into();
        }
        Ok(())
    }
}

/// Waits up to `limit` for the next part of a body.
async fn next_chunk(body: &mut Incoming, limit: Duration) -> Result<Bytes, Interruption> {
    let frame = timeout(limit, body.frame())
        .await
        .map_err(|_| Interruption::Idle)?
        .ok_or(Interruption::Ended)?
        .map_err(Interruption::Broken)?;
    // A frame without data has trailers, which are not needed.
    Ok(frame.into_data().unwrap_or_default())
}

/// Rejects more than `max_size` bytes, which bounds what a small compressed body can expand to.
#[derive(Debug)]
struct BoundedBuffer {
    bytes: Vec<u8>,
    max_size: usize,
}

impl BoundedBuffer {
    fn new(max_size: usize) -> Self {
        Self {
            bytes: Vec::new(),
            max_size,
        }
    }
}

impl Write for BoundedBuffer {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + data.len() > self.max_size {
            let mebibytes = self.max_size >> 20;
            return Err(io::Error::other(format!(
                "it is larger than {mebibytes} MiB"
            )));
        }
        self.bytes.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
