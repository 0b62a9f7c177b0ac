//! Remembers that the administrator polices traffic on a WireGuard device.
//!
//! Before Linux 6.6, the fast path gives each new device a `clsact` qdisc. That would make
//! `tc qdisc add dev wg.heddle ingress` fail after a reboot, because both use the same slot.

use std::path::PathBuf;

use node_api::config::{Config, FastPath};
use node_api::state_files::WIREGUARD_INGRESS;
use tracing::warn;

use crate::core::state_files;

/// An empty file, which exists once a WireGuard device has had an `ingress` qdisc.
#[derive(Debug)]
pub struct IngressRecord {
    path: PathBuf,
    /// False with `fast_path = true`.
    is_honoured: bool,
}

impl IngressRecord {
    pub fn new(config: &Config) -> Self {
        Self {
            path: WIREGUARD_INGRESS.path(&config.state_dir),
            is_honoured: config.fast_path == FastPath::Auto,
        }
    }

    /// Whether new WireGuard devices must keep the slot free.
    pub fn forbids_clsact(&self) -> bool {
        self.is_honoured && self.path.exists()
    }

    /// Blocks until the file is on disk. After a failure, the device's next event tries again.
    pub fn create(&self) {
        if self.path.exists() {
            return;
        }
        if let Err(error) = state_files::write_blocking(&self.path, &[]) {
            warn!(%error, path = %self.path.display(), "cannot record the WireGuard device's ingress qdisc");
        }
    }
}
