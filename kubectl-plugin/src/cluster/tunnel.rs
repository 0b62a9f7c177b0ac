//! HTTP to a daemon's Unix socket, through `heddle remote relay` in its container.

use std::time::Duration;

use base::error_chain;
use cli_common::http::{self, Connection};
use hyper::body::Bytes;
use hyper::{Method, Response};
use parking_lot::Mutex;
use tokio::io::{duplex, sink, split};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::daemons::Daemons;
use super::error::Error;

/// Each connection is a process in the daemon's container.
const MAX_CONNECTIONS: usize = 4;
const BUFFER_SIZE: usize = 64 << 10;
const MAX_RESPONSE: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A pool of connections to the daemon of one node.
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

    /// Sends a GET request to the daemon. Waits while [`MAX_CONNECTIONS`] requests are running.
    pub async fn get(&self, target: &str) -> Result<Response<Bytes>, Error> {
        // The semaphore is never closed, so the result always holds a permit.
        let _slot = self.slots.acquire().await;
        let response = timeout(TIMEOUT, self.send_on_any_connection(target)).await;
        response.map_err(|_elapsed| Error::Timeout(TIMEOUT))?
    }

    /// Sends the request on an idle connection, or else on a new one.
    async fn send_on_any_connection(&self, target: &str) -> Result<Response<Bytes>, Error> {
        let idle = self.idle.lock().pop();
        if let Some(connection) = idle {
            let response = self.send(connection, target).await;
            // The daemon closes idle connections, so a failure is expected here. If there is
            // another cause, the new connection will fail too.
            if response.is_ok() {
                return response;
            }
        }
        let connection = self.connect().await?;
        self.send(connection, target).await
    }

    /// Starts a relay in the daemon's container, and opens a connection through it. Looks for the
    /// daemon each time, since an update replaces its pod.
    async fn connect(&self) -> Result<Connection, Error> {
        let daemon = self.daemons.on(&self.node).await?;
        let arguments = ["remote", "relay"].map(String::from);
        let process = self.daemons.exec(&daemon, &arguments).await?;
        let (near, far) = duplex(BUFFER_SIZE);
        tokio::spawn(async move {
            let (mut requests, mut responses) = split(far);
            let mut errors = sink();
            let relay = process.communicate(Some(&mut requests), &mut responses, &mut errors);
            // When this task ends, `far` is closed, so a request on this connection reports the
            // failure.
            let _ = relay.await;
        });
        let connection = Connection::over(near, MAX_RESPONSE).await;
        connection.map_err(|error| failed(&error))
    }

    /// Sends a request. On success, the connection goes back into the idle pool.
    async fn send(
        &self,
        mut connection: Connection,
        target: &str,
    ) -> Result<Response<Bytes>, Error> {
        let response = connection.send(Method::GET, target, None).await;
        let response = response.map_err(|error| failed(&error))?;
        self.idle.lock().push(connection);
        Ok(response)
    }
}

/// The error for a failed HTTP exchange with the daemon.
fn failed(error: &http::Error) -> Error {
    Error::Process(format!(
        "{}: the daemon must be running, and as new as this program",
        error_chain(error)
    ))
}
