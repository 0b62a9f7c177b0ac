//! Moves bytes between a session and its socket.
//!
//! `Session` does no I/O. It queues outgoing bytes in its `output`, and this module feeds it
//! received bytes, the current time and disconnections.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use bgp::{Failure, Session};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// How long to keep the connection open so that the peer can receive our reason for closing the
/// session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum length of a BGP message, in bytes.
const BUFFER_SIZE: usize = 4096;

/// Sends, receives or handles a timer, whichever is ready first. Cancel safe.
pub(super) async fn step(session: &mut Session, stream: &TcpStream) {
    // Don't read while output is pending, so that a peer that isn't reading can't make us queue
    // more.
    let has_output = !session.output().is_empty();
    // `writable` and `readable` fail only when the runtime shuts down. Socket errors come from
    // `send` and `receive`.
    let result = tokio::select! {
        _ = stream.writable(), if has_output => send(session, stream),
        _ = stream.readable(), if !has_output => receive(session, stream),
        () = wait_for_timer(session) => {
            session.advance(now());
            Ok(())
        }
    };
    if let Err(error) = ignore_would_block(result) {
        session.record_disconnection(Failure::Lost(Arc::new(error)), now());
    }
}

/// Drives the session until the peer has processed the initial routes or the session ends.
pub(super) async fn settle(session: &mut Session, stream: &TcpStream) {
    while session.is_settling() {
        step(session, stream).await;
    }
}

/// Sends any pending NOTIFICATION and waits for the peer to close the connection. If we closed it
/// first, the peer could mistake that for a restart and keep the routes.
pub(super) async fn close(session: &mut Session, stream: TcpStream) {
    if session.output().is_empty() {
        return;
    }
    // Without a timeout, the kernel would deliver the NOTIFICATION once a failed path recovers, and
    // the peer would remove the routes at that point.
    if let Err(error) = SockRef::from(&stream).set_tcp_user_timeout(Some(CLOSE_TIMEOUT)) {
        debug!(%error, "cannot set the timeout of a BGP connection");
    }
    let closed = async {
        while !session.output().is_empty() {
            stream.writable().await?;
            ignore_would_block(send(session, &stream))?;
        }
        loop {
            stream.readable().await?;
            match stream.try_read(&mut [0; BUFFER_SIZE]) {
                Ok(0) => return io::Result::Ok(()),
                result => ignore_would_block(result.map(drop))?,
            }
        }
    };
    match timeout(CLOSE_TIMEOUT, closed).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "cannot tell a BGP peer why the session ends"),
        Err(_elapsed) => debug!("a BGP peer has not closed the connection in time"),
    }
}

/// Waits for the session's next timer, or forever if it has none.
pub(super) async fn wait_for_timer(session: &Session) {
    ticks::until(session.next_timer().map(Instant::from)).await;
}

/// The time on tokio's clock, which tests can pause.
pub(super) fn now() -> std::time::Instant {
    Instant::now().into_std()
}

fn send(session: &mut Session, stream: &TcpStream) -> io::Result<()> {
    let length = stream.try_write(session.output())?;
    session.record_sent(length);
    Ok(())
}

fn receive(session: &mut Session, stream: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; BUFFER_SIZE];
    match stream.try_read(&mut buffer)? {
        0 => session.record_disconnection(Failure::Closed, now()),
        length => session.receive(&buffer[..length], now()),
    }
    Ok(())
}

fn ignore_would_block(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        result => result,
    }
}
