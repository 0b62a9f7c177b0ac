//! The plugin socket, on which Docker finds the driver by its name.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use cni::files;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::CONNECTION;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{debug, error, warn};

use super::error::Error;
use super::handler::Handler;
use super::protocol::{Call, MAX_MESSAGE};

const DIRECTORY: &str = "/run/docker/plugins";
pub const SOCKET: &str = "/run/docker/plugins/heddle.sock";
const MAX_HEADER: usize = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Before it exits, the driver waits until no call has arrived for this long, because Docker may
/// have sent a call that we have not read yet.
const QUIET: Duration = Duration::from_millis(50);
/// How long a stopping driver waits for the calls in progress. A call may be waiting for the node
/// to become ready, so this limit is longer than that wait. It is shorter than systemd's stop
/// timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(70);

#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    calls: usize,
    is_stopping: bool,
}

/// Counts one call as in progress until this guard is dropped.
struct ActiveCall(watch::Sender<Activity>);

impl ActiveCall {
    fn begin(activity: &watch::Sender<Activity>) -> Self {
        activity.send_modify(|it| it.calls += 1);
        Self(activity.clone())
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.0.send_modify(|it| it.calls -= 1);
    }
}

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

/// Serves Docker until `stop` completes, and then finishes the calls in progress. They must not be
/// interrupted, because Docker would retry them without the request body. A call that fails to
/// connect is retried correctly.
///
/// We can't use `async_util::http_connections`: it closes idle connections, which Docker keeps for
/// later calls.
pub async fn serve<T>(
    listener: UnixListener,
    handler: Handler,
    stop: impl Future<Output = T>,
) -> T {
    let (activity, mut changes) = watch::channel(Activity::default());
    let mut stop = pin!(stop);
    let stopped = loop {
        let accepted = tokio::select! {
            // Accept the waiting connections before stopping, so that their calls aren't cut off.
            biased;
            accepted = listener.accept() => accepted,
            stopped = &mut stop => break stopped,
        };
        match accepted {
            Ok((stream, _)) => serve_connection(stream, handler.clone(), activity.clone()),
            Err(error) => {
                // Usually the process is out of file descriptors.
                debug!(%error, "cannot accept a connection of Docker");
                if let Ok(stopped) = timeout(RETRY_DELAY, &mut stop).await {
                    break stopped;
                }
            }
        }
    };
    drop(listener);
    activity.send_modify(|it| it.is_stopping = true);
    let quiet = async {
        // `wait_for` fails only if the sender is dropped, and `activity` outlives this loop.
        while changes.wait_for(|it| it.calls == 0).await.is_ok() {
            if timeout(QUIET, changes.changed()).await.is_err() {
                break;
            }
        }
    };
    if timeout(STOP_TIMEOUT, quiet).await.is_err() {
        warn!("the driver exits before it has answered all of Docker's calls");
    }
    stopped
}

/// Serves the connection if the client runs as root, and closes it otherwise.
fn serve_connection(stream: UnixStream, handler: Handler, activity: watch::Sender<Activity>) {
    // A peer whose credentials cannot be read does not count as root.
    let is_root = stream.peer_cred().is_ok_and(|peer| peer.uid() == 0);
    if !is_root {
        return;
    }
    let service =
        service_fn(move |request| respond(handler.clone(), ActiveCall::begin(&activity), request));
    let connection = hyper::server::conn::http1::Builder::new()
        .max_buf_size(MAX_HEADER)
        .serve_connection(TokioIo::new(stream), service);
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            debug!(%error, "a connection of Docker has broken");
        }
    });
}

async fn respond(
    handler: Handler,
    call: ActiveCall,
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
    let mut response = Response::builder();
    if call.0.borrow().is_stopping {
        // Make Docker reconnect, so that its next call goes to the next driver process.
        response = response.header(CONNECTION, "close");
    }
    response
        .status(status)
        .header("content-type", "application/vnd.docker.plugins.v1.2+json")
        .body(body.to_string().into())
}
