//! Sends requests to the local daemon's Unix socket.

use std::cell::LazyCell;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

/// How long a new pod waits for its NetworkPolicies, or for a restarting daemon. kubelet allows
/// four minutes to set up a sandbox.
pub const POD_PATIENCE: Duration = Duration::from_secs(30);
/// Multiplies the timeout once the daemon has accepted the connection: when hundreds of pods start
/// at once, the daemon gets little CPU time.
const OVERLOAD_FACTOR: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum length of a response in bytes.
const MAX_RESPONSE: u64 = 64 * 1024;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    /// Nothing is listening on the socket, or the connection broke.
    #[error("no daemon answers: {0}")]
    Absent(io::Error),
    /// The daemon accepted the connection but didn't respond in time.
    #[error("the daemon hangs or is overloaded")]
    Silent,
}

/// Posts a JSON document and returns the HTTP status and response body. The request must be
/// idempotent, because it is retried while the daemon restarts. `patience` limits how long we
/// retry, and must not be zero.
///
/// # Errors
/// If the daemon doesn't come back or doesn't respond in time.
pub fn post(
    socket: &Path,
    path: &str,
    document: &Value,
    patience: Duration,
) -> Result<(u16, String), NoResponse> {
    let body = document.to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    // Computed lazily, so the deadline counts from the first failure.
    let deadline = LazyCell::new(|| Instant::now() + patience);
    loop {
        match exchange(socket, &request, patience * OVERLOAD_FACTOR) {
            Ok(response) => return Ok(response),
            // A socket timeout is reported as `WouldBlock`.
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(NoResponse::Silent),
            // The daemon may be restarting. If it doesn't come back, return the last error.
            Err(_) if Instant::now() < *deadline => thread::sleep(RETRY_DELAY),
            Err(error) => return Err(NoResponse::Absent(error)),
        }
    }
}

/// Sends one request on a new connection, and returns the HTTP status and the body. `limit` applies
/// to each read and write.
fn exchange(socket: &Path, request: &str, limit: Duration) -> io::Result<(u16, String)> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE).read_to_string(&mut response)?;
    let incomplete = || io::Error::other("the connection was closed without a response");
    let (head, body) = response.split_once("\r\n\r\n").ok_or_else(incomplete)?;
    // The status line looks like `HTTP/1.1 204 No Content`.
    let status = head.split(' ').nth(1).ok_or_else(incomplete)?;
    let status = status.parse().map_err(|_| incomplete())?;
    Ok((status, body.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn absent_daemon_differs_from_a_silent_one() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let error = || post(&socket, "/", &Value::Null, Duration::from_millis(1)).unwrap_err();
        assert!(matches!(error(), NoResponse::Absent(_)));
        let _listener = UnixListener::bind(&socket).unwrap();
        assert!(matches!(error(), NoResponse::Silent));
    }

    #[test]
    fn request_is_repeated_after_a_closed_connection_and_a_missing_socket() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        thread::scope(|scope| {
            let client = scope.spawn(|| post(&socket, "/", &Value::Null, 4 * POD_PATIENCE));
            for response in ["", "HTTP/1.1 20", "HTTP/1.1 503 Busy\r\n\r\ncause"] {
                let listener = UnixListener::bind(&socket).unwrap();
                let (mut stream, _) = listener.accept().unwrap();
                assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
                std::fs::remove_file(&socket).unwrap();
                stream.write_all(response.as_bytes()).unwrap();
            }
            assert_eq!(client.join().unwrap().unwrap(), (503, "cause".to_owned()));
        });
    }
}
