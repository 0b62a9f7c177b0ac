//! HTTP to the Unix socket of a daemon, through `heddle remote relay` in its container.

use std::time::Duration;

use base::error_chain;
use cli_common::http::{self, Connection};
use hyper::body::Bytes;
use hyper::{Method, Response};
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
        let connection = Connection::over(near, MAX_RESPONSE).await;
        connection.map_err(|error| failed(&error))
    }

    async fn send(
        &self,
        mut connection: Connection,
        target: &str,
    ) -> Result<Response<Bytes>, Error> {
        let response = connection.send(Method::GET, target, None).await;
        let response = response.map_err(|error| failed(&error))?;
        self.idle.lock().await.push(connection);
        Ok(response)
    }
}

fn failed(error: &http::Error) -> Error {
    Error::Process(format!(
        "{}: the daemon must be running, and as new as this program",
        error_chain(error)
    ))
}
