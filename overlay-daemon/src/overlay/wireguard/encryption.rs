//! The encryption step of the reconciler's passes, which sets up or removes the WireGuard devices
//! and the barriers.
//!
//! A pass first calls `with_handshakes` to read the devices, then `write`, and finally `summarize`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::Backoff;
use netlink::Handle;
use node_api::TunnelKeys;
use node_api::config::{Config, Encryption};
use node_host::tables::ENCRYPTION_TABLE;

use super::devices::{self, DesiredTunnels, Tunnels};
use super::fail_closed;
use super::state::{TunnelPeer, TunnelState};
use crate::membership::sites::Transit;
use crate::nft::{KernelTable, Monitor};

/// The delay before first polling for outstanding handshakes. The kernel sends no event for them.
const MIN_HANDSHAKE_DELAY: Duration = Duration::from_millis(50);
const MAX_HANDSHAKE_DELAY: Duration = Duration::from_secs(30);
/// How long to keep the devices after encryption is turned off. Peers keep using them until they
/// learn of the change.
const REMOVAL_DELAY: Duration = Duration::from_secs(20);
/// How long to keep a stale peer in `"preferred"` mode. Shorter than [`REMOVAL_DELAY`], so that the
/// session doesn't outlive the peer's device.
const PEER_REMOVAL_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(in crate::overlay) struct Encryptor {
    /// `None` if encryption is off.
    tunnels: Option<Tunnels>,
    /// The table of [`fail_closed`]; `None` unless encryption is required.
    barriers: Option<KernelTable>,
    /// When to delete the devices left over from an earlier configuration. `None` once that is
    /// done, or if encryption is on.
    removal: Option<Instant>,
    lacks_handshakes: bool,
    handshake_delay: Backoff,
}

/// The state of the devices after a pass.
#[derive(Clone, Debug)]
pub struct TunnelSummary {
    /// This node's public keys.
    pub own_keys: TunnelKeys,
    /// See [`TunnelState::has_ipv6`].
    pub has_ipv6: bool,
    /// See [`TunnelState::transit`].
    pub transit: Option<Arc<Transit>>,
    /// A hash of all nodes' keys, the relays, and the detours.
    pub keys_hash: u64,
    /// Whether a peer is replacing its key.
    pub has_rotating_peer: bool,
    /// For each key slot, whether a handshake with some peer is outstanding.
    pub lacks_handshakes: [bool; 2],
    /// Why devices do not use their configured ports.
    pub port_conflicts: Vec<String>,
}

impl Encryptor {
    /// Sets up whatever the `encryption` setting needs. Fails if encryption is on and the kernel
    /// doesn't support WireGuard. `on_drift` is called when another program changes the barriers'
    /// table.
    pub fn new(
        config: &Config,
        monitor: &Monitor,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<Self> {
        let mut encryptor = Self {
            tunnels: None,
            barriers: None,
            removal: None,
            lacks_handshakes: false,
            handshake_delay: Backoff::new(MIN_HANDSHAKE_DELAY, MAX_HANDSHAKE_DELAY),
        };
        match config.encryption {
            Encryption::Off => encryptor.removal = Some(Instant::now() + REMOVAL_DELAY),
            Encryption::Preferred => encryptor.tunnels = Some(Tunnels::new(PEER_REMOVAL_DELAY)?),
            Encryption::Required => {
                encryptor.tunnels = Some(Tunnels::new(Duration::ZERO)?);
                encryptor.barriers = Some(monitor.manage(ENCRYPTION_TABLE, on_drift)?);
            }
        }
        Ok(encryptor)
    }

    /// The interface indices; `None` for missing devices.
    pub fn indices(&self) -> [Option<u32>; 4] {
        self.tunnels
            .as_ref()
            .map(Tunnels::indices)
            .unwrap_or_default()
    }

    /// Repairs the barriers and deletes unused devices. Neither depends on the uplink or the peers.
    pub fn maintain(&mut self, route: &mut Handle, config: &Config) -> netlink::Result<()> {
        if let Some(table) = &mut self.barriers {
            fail_closed::apply(route, table, config)?;
        }
        if self.removal.is_some_and(|time| time <= Instant::now()) {
            devices::delete(route)?;
            self.removal = None;
        }
        Ok(())
    }

    /// Reads the devices, and adds their completed handshakes to the state.
    pub fn with_handshakes(
        &mut self,
        route: &mut Handle,
        mut state: TunnelState,
    ) -> netlink::Result<TunnelState> {
        if let Some(tunnels) = &mut self.tunnels {
            tunnels.refresh(route)?;
            state.established = tunnels.established(&state.own);
        }
        Ok(state)
    }

    /// Updates the devices from their last-read state, and returns the number of changes.
    pub fn write(
        &mut self,
        route: &mut Handle,
        desired: &DesiredTunnels,
    ) -> netlink::Result<usize> {
        let Some(tunnels) = &mut self.tunnels else {
            return Ok(0);
        };
        let count = tunnels.write(route, desired)?;
        if count > 0 {
            self.handshake_delay.reset();
        }
        Ok(count)
    }

    /// Ends a pass: remembers whether handshakes are missing, and returns the state of the devices
    /// for the report.
    pub fn summarize(
        &mut self,
        state: &TunnelState,
        peers: &BTreeMap<String, TunnelPeer>,
    ) -> TunnelSummary {
        let peer_keys = || peers.values().map(|peer| peer.keys);
        let mut hasher = DefaultHasher::new();
        for keys in peer_keys().chain([state.own]) {
            keys.hash(&mut hasher);
        }
        (&state.transit, &state.detours).hash(&mut hasher);
        let lacks_handshakes = state.lacks_handshakes(peers);
        self.lacks_handshakes = lacks_handshakes.contains(&true);
        TunnelSummary {
            own_keys: state.own,
            has_ipv6: state.has_ipv6,
            transit: state.transit.clone(),
            keys_hash: hasher.finish(),
            has_rotating_peer: peer_keys().any(|keys| keys.is_rotating()),
            lacks_handshakes,
            port_conflicts: self
                .tunnels
                .iter()
                .flat_map(Tunnels::port_conflicts)
                .cloned()
                .collect(),
        }
    }

    /// The time until the devices should be checked again, or `None` if there are no outstanding
    /// handshakes and no stale peers.
    pub fn check_delay(&self) -> Option<Duration> {
        let removal = self.tunnels.as_ref().and_then(Tunnels::next_removal);
        let until_removal =
            removal.map(|due| MIN_HANDSHAKE_DELAY + due.saturating_duration_since(Instant::now()));
        let until_handshake_check = self.lacks_handshakes.then_some(self.handshake_delay.peek());
        until_removal.into_iter().chain(until_handshake_check).min()
    }

    /// Doubles the delay while handshakes are missing, and returns the new [`Self::check_delay`].
    /// To be called after each check.
    pub fn back_off_checks(&mut self) -> Option<Duration> {
        if self.lacks_handshakes {
            self.handshake_delay.advance();
        }
        self.check_delay()
    }
}
