//! An etcd watch: an endless HTTP response with one message per line.

use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use node_api::error_chain;
use tokio::task::yield_now;

use super::error::Error;
use super::http::in_time;
use super::messages::{Element, Event, EventKind, GrpcStatus, KeyState, WatchResponse};

/// A message contains the changes of one or more revisions. etcd accepts requests of up to 1.5 MB
/// by default.
const MAX_MESSAGE_SIZE: usize = 16 << 20;

/// The keys that changed up to `revision`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Changes {
    pub keys: Vec<KeyState>,
    pub revision: i64,
}

#[derive(Debug)]
pub(super) struct Watch {
    endpoint: String,
    body: Incoming,
    /// Received bytes after the last complete message.
    buffer: Vec<u8>,
    /// How many leading bytes of `buffer` are known to contain no newline.
    searched: usize,
}

impl Watch {
    /// Waits until etcd confirms the watch. A refusal arrives as the first message, with HTTP
    /// status 200.
    pub async fn open(endpoint: String, body: Incoming) -> Result<Self, Error> {
        let mut watch = Self {
            endpoint: endpoint.clone(),
            body,
            buffer: Vec::new(),
            searched: 0,
        };
        let first = in_time(&endpoint, watch.response()).await??;
        if first.created {
            Ok(watch)
        } else {
            Err(Error::malformed(&endpoint, "the watch is not confirmed"))
        }
    }

    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Waits for the next changes. Cancel safe.
    ///
    /// # Errors
    /// If the watch has ended.
    pub async fn next(&mut self) -> Result<Changes, Error> {
        let response = self.response().await?;
        // While a watch is catching up, the header carries the store's revision rather than the
        // events' revision.
        let changed = response.events.iter().map(|event| event.kv.mod_revision.0);
        Ok(Changes {
            revision: changed.max().unwrap_or(response.header.revision.0),
            keys: response.events.into_iter().filter_map(change).collect(),
        })
    }

    /// Like [`Watch::next`], but returns `None` instead of waiting.
    pub async fn next_if_received(&mut self) -> Option<Result<Changes, Error>> {
        // etcd sends each message as an HTTP chunk, and hyper's connection task delivers only one
        // chunk each time it runs.
        yield_now().await;
        self.next().now_or_never()
    }

    /// Reads the next line of the body, and decodes it. Can be cancelled, because all received
    /// bytes stay in the buffer.
    async fn response(&mut self) -> Result<WatchResponse, Error> {
        loop {
            let new = &self.buffer[self.searched..];
            if let Some(position) = new.iter().position(|byte| *byte == b'\n') {
                let end = self.searched + position;
                let response = interpret(&self.endpoint, &self.buffer[..end]);
                self.buffer.drain(..=end);
                self.searched = 0;
                return response;
            }
            self.searched = self.buffer.len();
            if self.buffer.len() > MAX_MESSAGE_SIZE {
                return Err(Error::malformed(&self.endpoint, "a message is too large"));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.buffer.extend(frame.data_ref().into_iter().flatten()),
                Some(Err(error)) => {
                    return Err(Error::watch_ended(&self.endpoint, error_chain(&error)));
                }
                None => {
                    return Err(Error::watch_ended(
                        &self.endpoint,
                        "the response is complete",
                    ));
                }
            }
        }
    }
}

/// Decodes a line. A message that ends the watch becomes an error.
fn interpret(endpoint: &str, line: &[u8]) -> Result<WatchResponse, Error> {
    let element = serde_json::from_slice::<Element<WatchResponse>>(line);
    match element.map_err(|error| Error::malformed(endpoint, error))? {
        Element::Error(status) => Err(Error::rejected(endpoint, &status)),
        Element::Result(response) if response.compact_revision.0 > 0 => {
            Err(Error::watch_ended(endpoint, "its revision was compacted"))
        }
        Element::Result(response) if response.canceled => {
            // A cancelled watch has no gRPC code, so the text alone classifies the refusal.
            let message = response.cancel_reason;
            Err(Error::rejected(endpoint, &GrpcStatus { code: 0, message }))
        }
        Element::Result(response) => Ok(response),
    }
}

/// The state of a key after an event; `None` for a key that is not Heddle's.
fn change(event: Event) -> Option<KeyState> {
    let state = KeyState::new(event.kv)?;
    Some(match event.kind {
        EventKind::Put => state,
        EventKind::Delete => KeyState {
            value: None,
            ..state
        },
    })
}
