//! Passes the probes' findings from one daemon to the next, so that a restart doesn't change any
//! path. There are two kinds of findings:
//!
//! - *Fallbacks* are peers that are reached over IPv6 because IPv4 fails. If a new daemon forgot
//!   them, it would use IPv4 until its probes fail. Two nodes in different sites that both have
//!   private IPv4 addresses would then stop using their tunnel, and send unencrypted packets along
//!   the default route.
//! - *Filtered* paths are direct paths that drop pod packets. If a new daemon forgot them, it would
//!   send traffic on those paths again.
//!
//! The previous daemon may not have stored its findings, so we also derive them from the kernel's
//! FDB entries and nexthops.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::Handle;
use node_api::config::{Config, Routing};
use node_api::names::{DEVICES, PROTOCOL};
use node_api::state_files::{FALLBACKS, FILTERED_PATHS, StateFile};
use tracing::warn;

use crate::core::State;
use crate::core::cache::Cache;

pub(super) struct StoredFindings {
    pub fallbacks: StoredAddresses,
    pub filtered: StoredAddresses,
}

/// A set of peers' underlay addresses that is saved in a file.
pub(super) struct StoredAddresses {
    file: Cache<BTreeSet<IpAddr>>,
    /// The content of `file`.
    stored: BTreeSet<IpAddr>,
}

impl StoredFindings {
    pub fn open(config: &Config, state: &State) -> Self {
        let open = |file: StateFile, consequence| {
            let file = Cache::new(state, file.path(&config.state_dir), consequence);
            let stored = file.load().unwrap_or_default();
            StoredAddresses { file, stored }
        };
        Self {
            fallbacks: open(
                FALLBACKS,
                "a restart interrupts the traffic to peers that only IPv6 reaches",
            ),
            filtered: open(
                FILTERED_PATHS,
                "a reboot interrupts the traffic to peers whose direct path loses packets",
            ),
        }
    }

    pub fn inherited_fallbacks(&self) -> BTreeSet<IpAddr> {
        // On a dual-stack node, the second VXLAN device carries IPv6, so its peers are fallbacks.
        self.fallbacks.with(vxlan_peers(DEVICES[1]))
    }

    pub fn inherited_filtered(&self, config: &Config) -> BTreeSet<IpAddr> {
        if config.routing != Routing::Auto {
            return BTreeSet::new();
        }
        self.filtered.with(encapsulated_neighbours())
    }
}

impl StoredAddresses {
    pub fn store(&mut self, addresses: BTreeSet<IpAddr>) {
        if addresses != self.stored {
            self.file.store(addresses.clone());
            self.stored = addresses;
        }
    }

    fn with(&self, in_kernel: netlink::Result<Vec<IpAddr>>) -> BTreeSet<IpAddr> {
        let mut addresses = self.stored.clone();
        match in_kernel {
            Ok(peers) => addresses.extend(peers),
            Err(error) => warn!(%error, "cannot read the previous daemon's paths to the peers"),
        }
        addresses
    }
}

/// The underlay addresses to which a VXLAN device sends.
fn vxlan_peers(device: &str) -> netlink::Result<Vec<IpAddr>> {
    let mut handle = Handle::new()?;
    let Some(link) = handle.link(device)? else {
        return Ok(Vec::new());
    };
    let entries = handle.fdb(link.index)?;
    Ok(entries.into_iter().map(|entry| entry.dst).collect())
}

/// Returns the addresses of the peers that are on one of this host's LANs, but are reached through
/// VXLAN rather than a direct route.
fn encapsulated_neighbours() -> netlink::Result<Vec<IpAddr>> {
    let mut handle = Handle::new()?;
    let own = handle.addresses(None)?;
    let nexthops = handle.nexthops(PROTOCOL)?;
    let direct: BTreeSet<IpAddr> = nexthops.iter().map(|nexthop| nexthop.gw).collect();
    let mut peers = vxlan_peers(DEVICES[0])?;
    peers
        .retain(|peer| !direct.contains(peer) && own.iter().any(|own| own.network.contains(*peer)));
    Ok(peers)
}
