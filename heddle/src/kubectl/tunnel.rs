//! HTTP to the Unix socket of a daemon, through `heddle remote relay` in its container.

use std::time::Duration;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HOST;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use overlay_daemon::model::error_chain;
use tokio::io::{duplex, sink, split};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::daemons::Daemons;
use super::error::Error;

/// Each connection is a process in the daemon's container.
const MAX_CONNECTIONS: usize = 4;
const BUFFER_SIZE: usize = 64 << 10;
const MAX_RESPONSE: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

type Connection = SendRequest<Empty<Bytes>>;

#[derive(Debug)]
pub struct Tunnel {
    daemons: Daemons,
    node: String,
    idle: Mutex<Vec<Connection>>,
    slots: Semaphore,
}

impl Tunnel {
    pub fn new(daemons: Daemons, node: String) -> Self {
        Self {
            daemons,
            node,
            idle: Mutex::default(),
            slots: Semaphore::new(MAX_CONNECTIONS),
        }
    }

    pub async fn get(&self, target: &str) -> Result<Response<Bytes>, Error> {
        let _slot = self.slots.acquire().await;
        let response = timeout(TIMEOUT, async {
            let idle = self.idle.lock().await.pop();
            // The daemon closes idle connections.
            if let Some(connection) = idle
                && let Ok(response) = self.send(connection, target).await
            {
                return Ok(response);
            }
            self.send(self.connect().await?, target).await
        });
        response.await.map_err(|_| Error::Timeout(TIMEOUT))?
    }

    /// Looks for the daemon each time, since an update replaces its pod.
    async fn connect(&self) -> Result<Connection, Error> {
        let daemon = self.daemons.on(&self.node).await?;
        let arguments = ["remote", "relay"].map(String::from);
        let process = self.daemons.exec(&daemon, &arguments).await?;
        let (near, far) = duplex(BUFFER_SIZE);
        // A failure closes `far`, which fails the request.
        tokio::spawn(async move {
            let (mut requests, mut responses) = split(far);
            let mut errors = sink();
            let relay = process.communicate(Some(&mut requests), &mut responses, &mut errors);
            relay.await.ok()
        });
        let handshake = http1::handshake(TokioIo::new(near)).await;
        let (sender, connection) = handshake.map_err(|error| failed(&error))?;
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn send(
        &self,
        mut connection: Connection,
        target: &str,
    ) -> Result<Response<Bytes>, Error> {
        let request = Request::get(target).header(HOST, "localhost");
        let request = request.body(Empty::new()).map_err(|error| failed(&error))?;
        connection.ready().await.map_err(|error| failed(&error))?;
        let response = connection.send_request(request).await;
        let (head, body) = response.map_err(|error| failed(&error))?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE).collect().await;
        let body = body.map_err(|error| failed(&*error))?.to_bytes();
        self.idle.lock().await.push(connection);
        Ok(Response::from_parts(head, body))
    }
}

fn failed(error: &dyn std::error::Error) -> Error {
    Error::Process(format!(
        "{}: the daemon must be running, and as new as this program",
        error_chain(error)
    ))
}
