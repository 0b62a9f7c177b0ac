//! `kubectl heddle ui`: serves a node's status page on a loopback port.
//!
//! The daemon's socket is meant for root, but any user on this machine can reach the port, and so
//! can web pages in a browser. Every path therefore starts with a secret, only GET requests are
//! forwarded, and foreign `Host` (DNS rebinding) and `Origin` values are rejected.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::net::TcpListener;

use super::daemons::Daemons;
use super::error::Error;
use super::tunnel::Tunnel;

/// The accepted names in `Host`. Any port is accepted, since ssh can forward another one.
const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

#[derive(Debug)]
pub struct Ui {
    listener: TcpListener,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    secret: String,
    tunnel: Tunnel,
}

impl Ui {
    /// Binds `port`, or a free port if it is 0, and connects to the daemon on `node`.
    ///
    /// # Errors
    /// If the port is in use, or the daemon does not respond.
    pub async fn open(daemons: Daemons, node: String, port: u16) -> Result<Self, Error> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|error| {
            io::Error::other(format!(
                "cannot listen on port {port}: {error}: use another --port"
            ))
        })?;
        let mut bytes = [0; 16];
        SysRng
            .try_fill_bytes(&mut bytes)
            .map_err(io::Error::other)?;
        let secret = hex::encode(bytes);
        let tunnel = Tunnel::new(daemons, node);
        // Send a request right away, so that a failure shows up here instead of in the browser.
        tunnel.get("/healthz").await?;
        let shared = Arc::new(Shared { secret, tunnel });
        Ok(Self { listener, shared })
    }

    /// The URL of the status page's map view.
    pub fn url(&self) -> io::Result<String> {
        let address = self.listener.local_addr()?;
        Ok(format!("http://{address}/{}/#map", self.shared.secret))
    }

    /// Serves the page until the process ends.
    pub async fn serve(self) -> io::Result<()> {
        let routes = Router::new().fallback(forward).with_state(self.shared);
        axum::serve(self.listener, routes).await
    }
}

/// Forwards an acceptable request to the daemon. The added response headers keep the secret URL and
/// the content from leaking.
async fn forward(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let target = match checked_target(&request, &shared.secret) {
        Ok(target) => target.to_owned(),
        Err(status) => return status.into_response(),
    };
    let mut response = match shared.tunnel.get(&target).await {
        Ok(response) => response.map(Body::from),
        Err(error) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
    };
    let headers = response.headers_mut();
    // The tunnel has read the whole body, so the daemon's transfer encoding no longer applies.
    headers.remove(header::TRANSFER_ENCODING);
    for (name, value) in [
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Checks the host, origin, method and secret of a request. Returns its path and query without the
/// secret, or the status with which it is rejected.
fn checked_target<'a>(request: &'a Request, secret: &str) -> Result<&'a str, StatusCode> {
    let value = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    let host = value(header::HOST).unwrap_or_default();
    // A missing or malformed `Host` is rejected just like a foreign one.
    let is_local =
        Authority::try_from(host).is_ok_and(|authority| HOSTS.contains(&authority.host()));
    let is_own = |origin: &[u8]| origin.strip_prefix(b"http://") == Some(host);
    if !is_local || !value(header::ORIGIN).is_none_or(is_own) {
        return Err(StatusCode::FORBIDDEN);
    }
    if request.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let target = request.uri().path_and_query();
    target
        .and_then(|target| strip_secret(target.as_str(), secret))
        .ok_or(StatusCode::NOT_FOUND)
}

/// The `/REST` of `/SECRET/REST`; `None` if the target does not begin with the secret.
fn strip_secret<'a>(target: &'a str, secret: &str) -> Option<&'a str> {
    let (given, rest) = target.strip_prefix('/')?.split_at_checked(secret.len())?;
    let is_valid = is_equal(given, secret) && rest.starts_with('/');
    is_valid.then_some(rest)
}

/// Compares two strings of equal length in constant time.
fn is_equal(one: &str, other: &str) -> bool {
    let pairs = one.bytes().zip(other.bytes());
    pairs.fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(line: &str, headers: &[(&str, &str)]) -> Result<String, u16> {
        let (method, target) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).unwrap();
        let target = checked_target(&request, "secret");
        target.map(Into::into).map_err(|status| status.as_u16())
    }

    #[test]
    fn only_own_get_requests_with_the_secret_are_passed_on() {
        let host = ("host", "localhost:8000");
        let own = [host, ("origin", "http://localhost:8000")];
        assert_eq!(admitted("GET /secret/", &[host]).unwrap(), "/");
        assert_eq!(admitted("GET /secret/a?b=c", &own).unwrap(), "/a?b=c");
        for target in [
            "/",
            "/status",
            "/secre/",
            "/secreT/",
            "/secrets/",
            "/?/secret/",
        ] {
            assert_eq!(admitted(&format!("GET {target}"), &own), Err(404));
        }
        assert_eq!(admitted("POST /secret/forget", &own), Err(405));
        for headers in [
            &[][..],
            &[("host", "localhost.example.com:8000")],
            &[host, ("origin", "http://localhost:9000")],
            &[host, ("origin", "null")],
        ] {
            assert_eq!(admitted("GET /secret/", headers), Err(403));
        }
    }
}
