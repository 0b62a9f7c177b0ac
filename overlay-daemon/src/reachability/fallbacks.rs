//! Passes the fallbacks from one daemon to the next.
//!
//! Without them, each daemon would start on IPv4 until its probes fail. A pair with private IPv4
//! addresses in two sites would then leave its tunnel, and send plain packets to the default route.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::Handle;
use node_api::config::Config;
use node_api::names::DEVICES;
use node_api::state_files::FALLBACKS;
use tracing::warn;

use crate::core::State;
use crate::core::cache::Cache;

pub(super) struct StoredFallbacks {
    file: Cache<BTreeSet<IpAddr>>,
    /// The content of `file`.
    stored: BTreeSet<IpAddr>,
}

impl StoredFallbacks {
    pub fn open(config: &Config, state: &State) -> Self {
        let file = Cache::new(
            state,
            FALLBACKS.path(&config.state_dir),
            "a restart interrupts the traffic to peers that only IPv6 reaches",
        );
        let stored = file.load().unwrap_or_default();
        Self { file, stored }
    }

    /// The previous daemon's fallbacks. It may not have stored them, so the kernel counts too.
    pub fn inherited(&self) -> BTreeSet<IpAddr> {
        let mut addresses = self.stored.clone();
        match second_device_peers() {
            Ok(peers) => addresses.extend(peers),
            Err(error) => warn!(%error, "cannot read which peers are reached over IPv6"),
        }
        addresses
    }

    pub fn store(&mut self, addresses: BTreeSet<IpAddr>) {
        if addresses != self.stored {
            self.file.store(addresses.clone());
            self.stored = addresses;
        }
    }
}

/// The underlay addresses to which the VXLAN device for IPv6 sends on a dual-stack node.
fn second_device_peers() -> netlink::Result<Vec<IpAddr>> {
    let mut handle = Handle::new()?;
    let Some(link) = handle.link(DEVICES[1])? else {
        return Ok(Vec::new());
    };
    let entries = handle.fdb(link.index)?;
    Ok(entries.into_iter().map(|entry| entry.dst).collect())
}
