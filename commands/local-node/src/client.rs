//! A client for the daemon's status API on its Unix socket.

use std::env;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_common::http::{self, Connection};
use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use nix::unistd::Pid;
use node_api::config::SOCKET;
use node_api::release::{OLDEST_SUPPORTED, is_too_old};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for requests that the daemon forwards to other nodes or the API server, and for
/// large responses.
const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The daemon measures for at most four seconds.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// No limit: the local daemon is trusted, and its responses grow with the cluster.
const MAX_RESPONSE_LENGTH: usize = usize::MAX;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no daemon answers at {}: {source}. {}", .socket.display(), remedy(.source))]
    Connect { socket: PathBuf, source: io::Error },
    /// The daemon accepted the connection, but did not respond in time.
    #[error(
        "the daemon at {} has not responded within {} seconds: restart it",
        .0.display(),
        .1.as_secs()
    )]
    Timeout(PathBuf, Duration),
    /// The daemon responded with an error status. The text is its explanation.
    #[error("{0}")]
    Rejected(String),
    #[error("the request to the daemon failed: {0}")]
    Request(#[source] http::Error),
    /// The path contains characters that are not allowed in a URI.
    #[error("invalid request path: {0}")]
    Path(#[source] hyper::http::Error),
    /// The request failed, and the daemon runs an unsupported release. The field is the daemon's
    /// version.
    #[error(
        "the daemon is too old: it runs {0}, and this command needs {OLDEST_SUPPORTED} or later"
    )]
    TooOld(String),
    /// The response is not the expected JSON document.
    #[error(
        "cannot decode the daemon's response: {0}: use the same version of `heddle` and the daemon"
    )]
    Decode(#[from] serde_json::Error),
}

impl From<http::Error> for Error {
    fn from(error: http::Error) -> Self {
        match error {
            http::Error::Path(source) => Self::Path(source),
            other => Self::Request(other),
        }
    }
}

/// Suggests what the user can do about a connect(2) error.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => "Run this command as root, with sudo",
        // kubelet sets this variable in each container.
        _ if env::var_os("KUBERNETES_SERVICE_HOST").is_some() => {
            "See the log of Heddle's pod on this node"
        }
        _ if !installer::has_systemd() => {
            "Start the daemon with `heddle daemon`. On a new host, first run `heddle init` or `heddle join TOKEN`"
        }
        _ => {
            "Start the daemon with `systemctl start heddle`. On a new host, run `heddle init` or `heddle join TOKEN`"
        }
    }
}

/// Requests a JSON document from the daemon whose socket is in `run_dir`.
pub async fn get<T: DeserializeOwned>(run_dir: &Path, path: &str) -> Result<T, Error> {
    let (_, body) = request(run_dir, Method::GET, path).await?;
    decode(run_dir, &body).await
}

/// Decodes a response of the daemon whose socket is in `run_dir`.
pub async fn decode<T: DeserializeOwned>(run_dir: &Path, body: &[u8]) -> Result<T, Error> {
    match serde_json::from_slice(body) {
        Ok(document) => Ok(document),
        Err(error) => Err(too_old_or(run_dir, error.into()).await),
    }
}

/// Builds the error for a response that has an error status and an empty body.
pub async fn unexplained(run_dir: &Path, status: StatusCode) -> Error {
    let sentence = format!(
        "the daemon responds with {status}: use the same version of `heddle` and the daemon"
    );
    too_old_or(run_dir, Error::Rejected(sentence)).await
}

/// Returns [`Error::TooOld`] if the daemon's release is unsupported, since that explains an
/// unexpected response. Otherwise returns `error`.
async fn too_old_or(run_dir: &Path, error: Error) -> Error {
    match daemon_version(run_dir).await {
        Ok(version) if is_too_old(&version) => Error::TooOld(version),
        _ => error,
    }
}

/// Asks the daemon for its version. Only that field of the status is parsed, so this works with a
/// daemon of any release.
pub async fn daemon_version(run_dir: &Path) -> Result<String, Error> {
    #[derive(Deserialize)]
    struct Versioned {
        version: String,
    }
    let (_, body) = request(run_dir, Method::GET, "/status").await?;
    Ok(serde_json::from_slice::<Versioned>(&body)?.version)
}

/// Asks the daemon to send large probes immediately, and waits for the results.
pub async fn measure_mtus(run_dir: &Path) {
    // If the daemon isn't running, the status request that follows will report it.
    let _ = request_within(
        MEASUREMENT_TIMEOUT,
        run_dir,
        Method::POST,
        "/measure-mtus",
        None,
    )
    .await;
}

/// Sends a request without a body to the daemon whose socket is in `run_dir`.
pub async fn request(
    run_dir: &Path,
    method: Method,
    path: &str,
) -> Result<(StatusCode, Bytes), Error> {
    request_within(RESPONSE_TIMEOUT, run_dir, method, path, None).await
}

/// Like [`request`], but waits up to a minute for the response.
pub async fn request_slowly(
    run_dir: &Path,
    method: Method,
    path: &str,
) -> Result<(StatusCode, Bytes), Error> {
    request_within(SLOW_RESPONSE_TIMEOUT, run_dir, method, path, None).await
}

pub async fn post(run_dir: &Path, path: &str, body: &Value) -> Result<(StatusCode, Bytes), Error> {
    request_within(RESPONSE_TIMEOUT, run_dir, Method::POST, path, Some(body)).await
}

/// The process that listens on the daemon's socket. `None` if there is none, or if it cannot be
/// identified.
pub async fn daemon_process(run_dir: &Path) -> Option<Pid> {
    let socket = UnixStream::connect(run_dir.join(SOCKET)).await.ok()?;
    let id = socket.peer_cred().ok()?.pid()?;
    // The id is 0 for a process in another PID namespace.
    (id > 0).then(|| Pid::from_raw(id))
}

/// Like [`get`], but waits up to a minute for the response.
///
/// # Errors
/// Fails if the daemon doesn't respond, returns an error, or sends a response that cannot be
/// decoded.
pub async fn get_slowly<T: DeserializeOwned>(run_dir: &Path, path: &str) -> Result<T, Error> {
    let (status, body) = request_slowly(run_dir, Method::GET, path).await?;
    if status.is_success() {
        return decode(run_dir, &body).await;
    }
    match String::from_utf8_lossy(&body).trim() {
        "" => Err(unexplained(run_dir, status).await),
        sentence => Err(Error::Rejected(sentence.to_owned())),
    }
}

/// Sends a request, and waits at most `limit` for the complete response.
async fn request_within(
    limit: Duration,
    run_dir: &Path,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<(StatusCode, Bytes), Error> {
    let socket = run_dir.join(SOCKET);
    let response = timeout(limit, send(&socket, method, path, body)).await;
    response.map_err(|_elapsed| Error::Timeout(socket, limit))?
}

async fn send(
    socket: &Path,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<(StatusCode, Bytes), Error> {
    let stream = UnixStream::connect(socket)
        .await
        .map_err(|source| Error::Connect {
            socket: socket.to_owned(),
            source,
        })?;
    let mut connection = Connection::over(stream, MAX_RESPONSE_LENGTH).await?;
    let response = connection.send(method, path, body).await?;
    Ok((response.status(), response.into_body()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    use node_api::status::Status;
    use tempfile::TempDir;

    use super::*;

    /// Starts a fake daemon that serves only `/status`, with `version` as the only field. Returns
    /// its run directory.
    fn daemon(version: &str) -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(directory.path().join(SOCKET)).unwrap();
        let document = serde_json::json!({"version": version}).to_string();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = if head[0].starts_with("GET /status ") {
                    (200, document.as_str())
                } else {
                    (404, "")
                };
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        directory
    }

    #[tokio::test]
    async fn unexpected_response_of_an_unsupported_daemon_names_its_version() {
        let daemon = daemon("0.0.9");
        for error in [
            get::<Status>(daemon.path(), "/status").await.unwrap_err(),
            get::<Value>(daemon.path(), "/events").await.unwrap_err(),
            get_slowly::<Value>(daemon.path(), "/flows")
                .await
                .unwrap_err(),
        ] {
            assert!(
                matches!(&error, Error::TooOld(version) if version == "0.0.9"),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn supported_daemon_is_not_called_too_old() {
        let daemon = daemon(&OLDEST_SUPPORTED.to_string());
        let error = get::<Status>(daemon.path(), "/status").await.unwrap_err();
        assert!(matches!(error, Error::Decode(_)), "{error}");
        let error = get_slowly::<Value>(daemon.path(), "/flows")
            .await
            .unwrap_err();
        assert!(matches!(error, Error::Rejected(_)), "{error}");
    }
}
