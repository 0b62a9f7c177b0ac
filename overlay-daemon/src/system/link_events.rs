//! Waits for changes to this host's links, so that an idle daemon doesn't have to poll them.

use std::io::{self, ErrorKind};
use std::time::Duration;

use netlink::Monitor;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::readiness::Readiness;

/// How long to wait before reporting a change. This lets a plugin finish setting up the link, and
/// batches further changes.
const DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct LinkEvents {
    /// `None` if the monitor cannot be opened.
    monitor: Option<(Monitor, Readiness)>,
}

impl LinkEvents {
    /// Starts collecting changes. If that fails, the error is logged and every wait runs until its
    /// timeout.
    pub fn subscribe() -> Self {
        let monitor = open().inspect_err(|error| debug!(%error, "cannot follow the links"));
        Self {
            monitor: monitor.ok(),
        }
    }

    /// Waits for a change, for at most `limit`.
    pub async fn wait(&mut self, limit: Duration) {
        let Some((monitor, readiness)) = &mut self.monitor else {
            return sleep(limit).await;
        };
        let read = || {
            let mut has_changed = false;
            monitor
                .drain(|_| has_changed = true)
                .map_err(io::Error::other)?;
            if has_changed {
                Ok(())
            } else {
                Err(ErrorKind::WouldBlock.into())
            }
        };
        let Ok(outcome) = timeout(limit, readiness.read(read)).await else {
            // Timed out without a change.
            return;
        };
        if let Err(error) = outcome {
            // The error may hide a change, so it counts as one.
            debug!(%error, "cannot read the changes of links");
        }
        sleep(DELAY).await;
    }
}

fn open() -> io::Result<(Monitor, Readiness)> {
    let monitor = Monitor::links().map_err(io::Error::other)?;
    let readiness = Readiness::of(&monitor)?;
    Ok((monitor, readiness))
}
