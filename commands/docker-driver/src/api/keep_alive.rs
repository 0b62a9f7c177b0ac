//! Connections to dockerd that stay open between requests.
//!
//! While shutting down, dockerd accepts no connections, but keeps its PID file and event stream
//! until its containers have stopped. A new connection would queue on `docker.socket` and make
//! systemd restart Docker. Old versions keep serving open connections during shutdown. Current ones
//! close them, which is our signal not to connect.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use cli_common::http::Connection;

/// Small enough that every connection is reused well within dockerd's five-minute timeout.
const MAX_IDLE: usize = 4;
/// By default, systemd kills a stopping service after 90 s. If dockerd is still running after this
/// long, it closed the connection for some other reason.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub struct KeepAlive {
    /// Start time of the dockerd that these connections belong to.
    dockerd: Option<SystemTime>,
    idle: VecDeque<Connection>,
    closed_at: Option<Instant>,
}

impl KeepAlive {
    /// Whether the dockerd with this start time is shutting down. Forgets any earlier dockerd.
    pub fn is_stopping(&mut self, dockerd: Option<SystemTime>) -> bool {
        if dockerd.is_some() && dockerd != self.dockerd {
            *self = Self {
                dockerd,
                ..Self::default()
            };
        }
        if self.idle.iter().any(Connection::is_closed) {
            self.idle.clear();
            self.closed_at = Some(Instant::now());
        }
        self.closed_at
            .is_some_and(|time| time.elapsed() < SHUTDOWN_TIMEOUT)
    }

    pub fn take(&mut self) -> Option<Connection> {
        self.idle.pop_front()
    }

    /// Keeps a connection to the dockerd with this start time for a later request.
    pub fn keep(&mut self, dockerd: Option<SystemTime>, connection: Connection) {
        if dockerd.is_some() && dockerd == self.dockerd && self.idle.len() < MAX_IDLE {
            self.idle.push_back(connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn closed_connection_means_a_shutdown_until_the_next_start() {
        let first = Some(SystemTime::UNIX_EPOCH);
        let (client, server) = tokio::io::duplex(64);
        let mut kept = KeepAlive::default();
        assert!(!kept.is_stopping(first));
        kept.keep(first, Connection::over(client, 64).await.unwrap());
        assert!(!kept.is_stopping(first));

        drop(server);
        while !kept.idle[0].is_closed() {
            tokio::task::yield_now().await;
        }
        assert!(kept.is_stopping(first));
        assert!(kept.is_stopping(None));
        assert!(!kept.is_stopping(Some(SystemTime::now())));
        assert!(kept.take().is_none());
    }
}
