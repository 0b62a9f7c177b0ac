//! Distinguishes a node shutdown, after which peers must remove our routes, from a daemon restart.
//! Both arrive as SIGTERM.

use std::env;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use node_api::config::Config;
use tracing::warn;

use crate::core::State;
use crate::membership::Membership;

/// `ExecStop` of heddle.service creates this file in its `RuntimeDirectory` if the system is
/// stopping.
const MARKER: &str = "shutdown";

/// Detects whether the node is shutting down.
#[derive(Clone, Debug)]
pub(super) struct Shutdown {
    marker: PathBuf,
    daemon: State,
}

impl Shutdown {
    /// Removes the marker of an earlier shutdown: `/run` survives `systemctl soft-reboot`.
    pub fn new(config: &Config, daemon: &State) -> Self {
        let unit_directory =
            env::var_os("RUNTIME_DIRECTORY").and_then(|list| env::split_paths(&list).next());
        let marker = unit_directory
            .as_ref()
            .unwrap_or(&config.run_dir)
            .join(MARKER);
        match fs::remove_file(&marker) {
            Err(error) if error.kind() != ErrorKind::NotFound && marker.exists() => {
                let marker = marker.display();
                warn!(%error, "cannot remove {marker}: a restart withdraws the BGP routes");
            }
            _ => {}
        }
        Self {
            marker,
            daemon: daemon.clone(),
        }
    }

    /// Whether the daemon exits because the node is shutting down.
    pub fn is_under_way(&self) -> bool {
        let membership = self.daemon.watch::<Membership>();
        self.daemon.is_stopping() && (membership.borrow().is_shutting_down || self.marker.exists())
    }
}
