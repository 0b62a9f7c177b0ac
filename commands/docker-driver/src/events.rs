//! The stream of Docker's events that change the networks or the names of a container.

use std::collections::BTreeMap;
use std::io;
use std::time::UNIX_EPOCH;

use base::nullable;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::UnixStream;
use tracing::debug;

use super::api::Api;
use super::error::Error;
use super::healthy_name;
use super::protocol::{MAX_MESSAGE, NAME};

/// `{"event":["connect","disconnect","rename","health_status","pause"]}`, encoded for a URL.
/// Pausing makes a container unhealthy without a `health_status` event.
const FILTERS: &str = "%7B%22event%22:%5B%22connect%22,%22disconnect%22,%22rename%22,%22health_status%22,%22pause%22%5D%7D";

#[derive(Debug)]
pub struct Events {
    body: Incoming,
    /// The bytes that have arrived after the last complete event.
    pending: Vec<u8>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Event {
    action: String,
    actor: Actor,
}

/// The network for `connect` and `disconnect`. Otherwise the container, whose labels are among the
/// attributes.
#[derive(Debug, Deserialize)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Attributes", default, deserialize_with = "nullable")]
    attributes: BTreeMap<String, String>,
}

impl Events {
    /// Opens the stream without losing any later event. Docker responds before it subscribes us, so
    /// we also ask for the current second's events.
    pub async fn subscribe(api: &Api) -> Result<Self, Error> {
        // A clock before 1970 asks for all stored events, which only repeats work.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let exchange = async {
            let request = Request::get(format!("/events?since={now}&filters={FILTERS}"))
                .header(HOST, "localhost")
                .body(Empty::<Bytes>::new())
                .map_err(io::Error::other)?;
            let stream = TokioIo::new(UnixStream::connect(&api.socket).await?);
            let (mut sender, connection) =
                http1::handshake(stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            sender.send_request(request).await.map_err(io::Error::other)
        };
        let response = api.in_time(exchange).await?;
        if !response.status().is_success() {
            return Err(Error::Docker(format!("events: {}", response.status())));
        }
        Ok(Self {
            body: response.into_body(),
            pending: Vec::new(),
        })
    }

    /// Waits for the next event, which is one line of JSON. `None` when dockerd has closed the
    /// connection, in whatever way.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            if self.pending.len() > MAX_MESSAGE {
                return Err(Error::Docker("an event has no end".to_owned()));
            }
            let frame = match self.body.frame().await {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    debug!(%error, "the stream of Docker's events has broken");
                    return Ok(None);
                }
                None => return Ok(None),
            };
            if let Some(data) = frame.data_ref() {
                self.pending.extend_from_slice(data);
            }
        }
    }
}

impl Event {
    pub fn container(&self) -> &str {
        let attributes = &self.actor.attributes;
        match attributes.get("container") {
            Some(container) if self.is_of_network() => container,
            _ => &self.actor.id,
        }
    }

    /// Whether the container has joined a network of this driver.
    pub fn is_join(&self) -> bool {
        let driver = self.actor.attributes.get("type");
        self.action == "connect" && driver.is_some_and(|driver| driver == NAME)
    }

    /// False for health changes that don't affect any name.
    pub fn is_relevant(&self) -> bool {
        let has_label = self.actor.attributes.contains_key(healthy_name::LABEL);
        self.is_of_network() || self.action == "rename" || has_label
    }

    fn is_of_network(&self) -> bool {
        matches!(self.action.as_str(), "connect" | "disconnect")
    }
}
