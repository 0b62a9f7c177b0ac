//! Keeps the sockets open while no daemon runs, so that queries wait in them: by systemd's file descriptor store, or by a keeper.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::keeper::Keeper;
use super::sockets::{self, Listener};
use crate::system::notify::{has_service_manager, notify};

const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct SocketStore {
    run_dir: PathBuf,
    keeper: Option<Keeper>,
}

impl SocketStore {
    /// Also returns the sockets of the previous daemon.
    pub fn open(run_dir: PathBuf) -> (Self, Vec<Listener>) {
        let mut keeper = Keeper::connect(&run_dir).ok();
        if let Some(Err(error)) = keeper.as_mut().map(Keeper::receive_sockets) {
            warn!(%error, "cannot take over the DNS sockets of the previous daemon");
        }
        (Self { run_dir, keeper }, sockets::take_inherited())
    }

    /// Replaces the stored sockets by these, which are all that this process has.
    pub fn replace(&mut self, listeners: &[Listener]) {
        let previous = self.keeper.take();
        notify("FDSTOREREMOVE=1\nFDNAME=dns", &[]);
        if listeners.is_empty() {
            Keeper::remove_socket(&self.run_dir);
        } else if has_service_manager() {
            notify(
                "FDSTORE=1\nFDNAME=dns\nFDPOLL=0",
                &sockets::descriptors(listeners),
            );
        } else {
            let failed = |error: &_| warn!(%error, "cannot start `heddle keep-sockets`: DNS queries fail during a restart");
            self.keeper = Keeper::start(&self.run_dir).inspect_err(failed).ok();
        }
        // It fails if that keeper has already ended.
        let _ = previous.map(Keeper::dismiss);
    }

    /// Returns if the sockets have to be stored again.
    pub async fn lost(&self) {
        match &self.keeper {
            Some(keeper) if keeper.lost().await.is_ok() => sleep(RESTART_DELAY).await,
            _ => pending().await,
        }
    }
}
