//! Requests to Docker's API. Paths have no version, so that Docker uses its newest one.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use cli_common::http::Connection;
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::error::Error;
use super::protocol::MAX_MESSAGE;

const SOCKET: &str = "/run/docker.sock";
const PID_FILE: &str = "/run/docker.pid";
/// Docker responds only after it has started the containers with a restart policy.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether dockerd runs. A connection to its socket would make systemd start it.
pub fn is_running() -> bool {
    Path::new(PID_FILE).exists()
}

/// `None` if the object does not exist.
pub async fn get<T: DeserializeOwned>(path: &str) -> Result<Option<T>, Error> {
    match request(Method::GET, path, None).await? {
        (StatusCode::NOT_FOUND, _) => Ok(None),
        response => Ok(Some(serde_json::from_slice(&successful(response)?)?)),
    }
}

pub async fn post(path: &str, body: &Value) -> Result<(), Error> {
    successful(request(Method::POST, path, Some(body)).await?).map(drop)
}

pub async fn delete(path: &str) -> Result<(), Error> {
    successful(request(Method::DELETE, path, None).await?).map(drop)
}

fn successful((status, body): (StatusCode, Bytes)) -> Result<Bytes, Error> {
    if status.is_success() {
        return Ok(body);
    }
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = body["message"].as_str().unwrap_or(status.as_str());
    Err(Error::Docker(message.to_owned()))
}

async fn request(
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<(StatusCode, Bytes), Error> {
    let response = timeout(RESPONSE_TIMEOUT, send(method, path, body)).await;
    let response = response.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
    response.map_err(Error::io(format!("use Docker's API at {SOCKET}")))
}

async fn send(method: Method, path: &str, body: Option<&Value>) -> io::Result<(StatusCode, Bytes)> {
    let stream = UnixStream::connect(SOCKET).await?;
    let exchange = async {
        let mut connection = Connection::over(stream, MAX_MESSAGE).await?;
        connection.send(method, path, body).await
    };
    let response = exchange.await.map_err(io::Error::other)?;
    Ok((response.status(), response.into_body()))
}
