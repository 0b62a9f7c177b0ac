//! The plugin socket, on which Docker finds the driver by its name.

use std::convert::Infallible;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use cni::files;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::UnixListener;
use tokio::time::sleep;
use tracing::{debug, error};

use super::error::Error;
use super::handler::Handler;
use super::protocol::{Call, MAX_MESSAGE};

const DIRECTORY: &str = "/run/docker/plugins";
pub const SOCKET: &str = "/run/docker/plugins/heddle.sock";
const MAX_HEADER: usize = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Binds the socket, which only root can use. Fails if another driver serves it.
pub fn listen() -> Result<UnixListener, Error> {
    remove_socket()?;
    let bind = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(DIRECTORY)?;
        let listener = UnixListener::bind(SOCKET)?;
        fs::set_permissions(SOCKET, Permissions::from_mode(0o600))?;
        Ok(listener)
    };
    bind().map_err(Error::io(format!("listen at {SOCKET} (this needs root)")))
}

/// Whether a driver accepts connections. Any failure to connect means that Docker could not use it
/// either.
pub fn is_served() -> bool {
    std::os::unix::net::UnixStream::connect(SOCKET).is_ok()
}

/// Removes the socket of an earlier driver.
pub fn remove_socket() -> Result<(), Error> {
    if is_served() {
        return Err(Error::Running);
    }
    files::remove(Path::new(SOCKET))
        .map_err(Error::io(format!("remove {SOCKET} (this needs root)")))
}

/// Serves connections from root, and closes all others.
///
/// We can't use `async_util::http_connections`: it closes idle connections, which Docker keeps for
/// later calls.
pub async fn serve(listener: UnixListener, handler: Handler) -> Infallible {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // Usually the process is out of file descriptors.
                debug!(%error, "cannot accept a connection of Docker");
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        // A peer whose credentials cannot be read does not count as root.
        let is_root = stream.peer_cred().is_ok_and(|peer| peer.uid() == 0);
        if !is_root {
            continue;
        }
        let handler = handler.clone();
        let service = service_fn(move |request| respond(handler.clone(), request));
        let connection = hyper::server::conn::http1::Builder::new()
            .max_buf_size(MAX_HEADER)
            .serve_connection(TokioIo::new(stream), service);
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                debug!(%error, "a connection of Docker has broken");
            }
        });
    }
}

async fn respond(
    handler: Handler,
    request: Request<Incoming>,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    let path = request.uri().path().to_owned();
    let handled = async {
        let body = Limited::new(request.into_body(), MAX_MESSAGE)
            .collect()
            .await;
        let body = body.map_err(|error| Error::io("read the call")(io::Error::other(error)))?;
        match Call::parse(&path, &body.to_bytes())? {
            Some(call) => handler.handle(call).await.map(Some),
            None => Ok(None),
        }
    };
    let (status, body) = match handled.await {
        Ok(Some(body)) => (StatusCode::OK, body),
        // Docker then treats an optional call as not implemented.
        Ok(None) => (StatusCode::NOT_FOUND, json!({"Err": "unknown call"})),
        Err(error) => {
            error!(path, %error, "Docker's request {path} failed");
            let body = json!({"Err": error.to_string()});
            (StatusCode::INTERNAL_SERVER_ERROR, body)
        }
    };
    Response::builder()
        .status(status)
        .header("content-type", "application/vnd.docker.plugins.v1.2+json")
        .body(body.to_string().into())
}
