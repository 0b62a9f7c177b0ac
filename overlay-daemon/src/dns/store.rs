//! Keeps the sockets open while no daemon is running, so that queries queue up in them. This uses
//! systemd's file descriptor store (sd_notify(3)) or, without systemd, a *keeper*: the helper
//! process `heddle keep-sockets`.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{debug, warn};

use super::keeper::Keeper;
use super::sockets::{self, Listener};
use crate::system::notify::{has_service_manager, notify};

/// The delay before replacing a keeper that has died.
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct SocketStore {
    run_dir: PathBuf,
    /// `None` under systemd, if there are no sockets, or if the keeper failed to start.
    keeper: Option<Keeper>,
}

impl SocketStore {
    /// Opens the store, and returns it along with the previous daemon's sockets.
    pub fn open(run_dir: PathBuf) -> (Self, Vec<Listener>) {
        // The connection fails if no keeper runs: at the first start, and under systemd.
        let mut keeper = Keeper::connect(&run_dir).ok();
        if let Some(keeper) = &mut keeper
            && let Err(error) = keeper.receive_sockets()
        {
            warn!(%error, "cannot take over the DNS sockets of the previous daemon");
        }
        // The sockets are open descriptors of this process by now, whether they come from systemd,
        // from the keeper, or from the daemon before a reload.
        (Self { run_dir, keeper }, sockets::take_inherited())
    }

    /// Replaces the stored sockets with `listeners`, which must be all the listeners in this
    /// process.
    pub fn replace(&mut self, listeners: &[Listener]) {
        let previous = self.keeper.take();
        // Without systemd, `notify` sends nothing.
        notify("FDSTOREREMOVE=1\nFDNAME=dns", &[]);
        if listeners.is_empty() {
            Keeper::remove_socket(&self.run_dir);
        } else if has_service_manager() {
            notify(
                "FDSTORE=1\nFDNAME=dns\nFDPOLL=0",
                &sockets::descriptors(listeners),
            );
        } else {
            match Keeper::start(&self.run_dir) {
                Ok(keeper) => self.keeper = Some(keeper),
                Err(error) => {
                    warn!(%error, "cannot start `heddle keep-sockets`: DNS queries fail during a restart");
                }
            }
        }
        // Dismiss the previous keeper last, so that another process holds the sockets at all times.
        if let Some(previous) = previous {
            // This fails if that keeper has already exited.
            let _ = previous.dismiss();
        }
    }

    /// Returns when the keeper has exited and the sockets must be stored again. Never returns if
    /// there is no keeper.
    pub async fn wait_until_lost(&self) {
        let Some(keeper) = &self.keeper else {
            return pending().await;
        };
        if let Err(error) = keeper.wait_until_lost().await {
            debug!(%error, "cannot watch `heddle keep-sockets`");
            return pending().await;
        }
        sleep(RESTART_DELAY).await;
    }
}
