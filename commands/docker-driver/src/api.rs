//! Requests to Docker's API. Paths have no version, so that Docker uses its newest one.

mod keep_alive;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base::lenient;
use cli_common::http::Connection;
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use self::keep_alive::KeepAlive;
use super::error::Error;
use super::protocol::MAX_MESSAGE;

/// Docker responds only after it has started the containers with a restart policy.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A dockerd's file paths, and our connections to it.
#[derive(Clone, Debug)]
pub struct Api {
    pub socket: PathBuf,
    pub pid_file: PathBuf,
    pub config_file: PathBuf,
    pub connections: Arc<Mutex<KeepAlive>>,
}

/// The response to `GET /version`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SystemVersion {
    #[serde(deserialize_with = "lenient::field")]
    version: Option<String>,
}

/// The body of an error response.
#[derive(Debug, Default, Deserialize)]
struct ErrorResponse {
    message: Option<String>,
}

impl Api {
    /// The dockerd with the default paths.
    pub fn local() -> Self {
        Self {
            socket: "/run/docker.sock".into(),
            pid_file: "/run/docker.pid".into(),
            config_file: "/etc/docker/daemon.json".into(),
            connections: Arc::default(),
        }
    }

    /// Returns dockerd's start time according to its PID file, or `None` if it isn't running. We
    /// don't try the socket, because connecting would make systemd start dockerd.
    pub fn start_time(&self) -> Option<SystemTime> {
        // The file is next to the socket, so if we can't access it we can't use the API either.
        let started = fs::metadata(&self.pid_file).ok()?.modified().ok()?;
        // A dockerd that systemd has killed leaves its PID file. If systemd isn't our init process,
        // the PID may be from another namespace, and proves nothing.
        if names_dead_process(&self.pid_file) && is_systemd_init() {
            return None;
        }
        Some(started)
    }

    pub fn is_running(&self) -> bool {
        self.start_time().is_some()
    }

    /// Whether dockerd is shutting down, so that a new connection would start it again.
    pub fn is_stopping(&self) -> bool {
        self.connections.lock().is_stopping(self.start_time())
    }

    /// `None` if the object does not exist.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.request(Method::GET, path, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            response => Ok(Some(serde_json::from_slice(&successful(response)?)?)),
        }
    }

    pub async fn version(&self) -> Result<String, Error> {
        let system: SystemVersion = self.get("/version").await?.unwrap_or_default();
        Ok(system
            .version
            .unwrap_or_else(|| "of an unknown version".to_owned()))
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<(), Error> {
        successful(self.request(Method::POST, path, Some(body)).await?).map(drop)
    }

    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        successful(self.request(Method::DELETE, path, None).await?).map(drop)
    }

    /// Runs an exchange with a timeout, and adds the socket path to any error.
    pub async fn in_time<T>(
        &self,
        exchange: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Error> {
        let timed = timeout(RESPONSE_TIMEOUT, exchange).await;
        let response = timed.map_err(io::Error::from).flatten();
        let doing = format!("use Docker's API at {}", self.socket.display());
        response.map_err(Error::io(doing))
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes), Error> {
        let dockerd = self.start_time();
        let exchange = async {
            let (mut connection, is_kept) = self.connection().await?;
            let response = connection
                .send(method, path, body)
                .await
                .map_err(io::Error::other)?;
            if is_kept {
                self.connections.lock().keep(dockerd, connection);
            }
            Ok(response)
        };
        let response = self.in_time(exchange).await?;
        Ok((response.status(), response.into_body()))
    }

    /// Returns an idle or new connection, and whether to keep it alive. That's only necessary with
    /// systemd's socket, which outlives dockerd.
    async fn connection(&self) -> io::Result<(Connection, bool)> {
        if self.is_stopping() {
            return Err(io::Error::other("dockerd is shutting down"));
        }
        let idle = self.connections.lock().take();
        if let Some(connection) = idle {
            return Ok((connection, true));
        }
        let stream = UnixStream::connect(&self.socket).await?;
        let is_of_systemd = stream.peer_cred()?.pid() == Some(1);
        let connection = Connection::over(stream, MAX_MESSAGE)
            .await
            .map_err(io::Error::other)?;
        Ok((connection, is_of_systemd))
    }
}

/// False if the file has no PID yet, as when dockerd is writing it.
fn names_dead_process(pid_file: &Path) -> bool {
    let text = fs::read_to_string(pid_file).unwrap_or_default();
    // Without a signal, `kill` only checks that the process exists.
    let is_dead = |pid| kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH);
    text.trim().parse().is_ok_and(is_dead)
}

fn is_systemd_init() -> bool {
    fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim() == "systemd")
}

/// Returns the body of a successful response, or an error with Docker's message.
fn successful((status, body): (StatusCode, Bytes)) -> Result<Bytes, Error> {
    if status.is_success() {
        return Ok(body);
    }
    // If the body is not JSON, the status serves as the message.
    let body: ErrorResponse = serde_json::from_slice(&body).unwrap_or_default();
    let message = body.message.unwrap_or_else(|| status.as_str().to_owned());
    Err(Error::Docker(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pid_without_a_process_is_stale() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (content, is_dead) in [
            (std::process::id().to_string(), false),
            (String::new(), false),
            (format!("{}\n", i32::MAX), true),
        ] {
            fs::write(&file, &content).unwrap();
            assert_eq!(names_dead_process(file.path()), is_dead, "{content}");
        }
    }
}
