//! Requests to the local daemon on behalf of a command. Errors are returned as a `Failure`, which
//! holds the message and the exit code for the user.

use cli_common::output::{Failure, Result};
use hyper::Method;
use hyper::body::Bytes;
use node_api::config::Config;
use node_api::status::Status;
use serde::de::DeserializeOwned;

use crate::client;

pub async fn status(config: &Config) -> Result<Status> {
    let status = client::get(&config.run_dir, "/status").await;
    status.map_err(Failure::unavailable)
}

/// Whether a daemon accepts connections on its socket, even if it then fails to respond.
pub async fn is_daemon_running(config: &Config) -> bool {
    let response = client::request(&config.run_dir, Method::GET, "/healthz").await;
    !matches!(response, Err(client::Error::Connect { .. }))
}

/// Like [`request`], but parses the response as JSON.
pub async fn call<T: DeserializeOwned>(config: &Config, method: Method, path: &str) -> Result<T> {
    let body = request(config, method, path).await?;
    Ok(client::decode(&config.run_dir, &body).await?)
}

/// Returns the response body. If the daemon refuses, the body becomes the error message.
pub async fn request(config: &Config, method: Method, path: &str) -> Result<Bytes> {
    let response = client::request(&config.run_dir, method, path).await;
    match response.map_err(Failure::unavailable)? {
        (status, body) if status.is_success() => Ok(body),
        (status, body) if body.is_empty() => {
            Err(client::unexplained(&config.run_dir, status).await.into())
        }
        (_, sentence) => Err(Failure::new(String::from_utf8_lossy(&sentence))),
    }
}
