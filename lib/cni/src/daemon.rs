//! Requests to the Unix socket of the node's daemon.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

/// Slightly more than the time after which the daemon gives up.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum length of a response in bytes.
const MAX_RESPONSE: u64 = 64 * 1024;

/// Sends a document, and returns the HTTP status and the body of the response. The status of a malformed response is 0.
///
/// # Errors
/// If the daemon does not run, or does not respond in time.
pub fn post(socket: &Path, path: &str, document: &Value) -> io::Result<(u16, String)> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let body = document.to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE).read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    Ok((status.unwrap_or_default(), body.to_owned()))
}
