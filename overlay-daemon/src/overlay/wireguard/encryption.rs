//! The encryption step of the reconciler's passes, which sets up or removes the WireGuard devices
//! and the barriers.
//!
//! A pass first calls `with_handshakes` to read the devices, then `write`, and finally `summarize`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use netlink::Handle;
use netlink::wireguard::PublicKey;
use node_api::config::Config;
use node_api::status::EncryptionMode;
use node_host::tables::ENCRYPTION_TABLE;

use super::devices::{self, DesiredTunnels, Tunnels};
use super::fail_closed;
use super::handovers::UntrustedPeers;
use super::state::{TunnelPeer, TunnelState};
use crate::membership::sites::Transit;
use crate::nft::{KernelTable, ManagedTable, Monitor};
use crate::overlay::stale::StaleObjects;

/// The delay before first polling for outstanding handshakes. The kernel sends no event for them.
const MIN_HANDSHAKE_DELAY: Duration = Duration::from_millis(50);
const MAX_HANDSHAKE_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(in crate::overlay) struct Encryptor {
    mode: EncryptionMode,
    /// `None` if the node runs no WireGuard.
    tunnels: Option<Tunnels>,
    /// The nftables table that [`fail_closed`] fills; `None` if the node can never need it.
    table: Option<KernelTable>,
    /// The port for relayed packets that `table` was last written for.
    relayed_port: Option<u16>,
    /// Whether the kernel may have barrier routes. If not, passes skip the route dump.
    may_have_routes: bool,
    /// Whether devices may still exist that an earlier daemon created and this one doesn't need.
    may_have_leftovers: bool,
    lacks_handshakes: bool,
    handshake_delay: Backoff,
}

/// The state of the devices after a pass.
#[derive(Clone, Debug)]
pub struct TunnelSummary {
    pub mode: EncryptionMode,
    /// This node's public key.
    pub own_key: PublicKey,
    /// See [`TunnelState::has_ipv6`].
    pub has_ipv6: bool,
    /// See [`TunnelState::transit`].
    pub transit: Option<Arc<Transit>>,
    /// A hash of all nodes' keys, the relays, and the detours.
    pub keys_hash: u64,
    /// Why devices do not use their configured ports.
    pub port_conflicts: Vec<String>,
}

impl Encryptor {
    /// Creates the encryption state. Fails if the node needs tunnels and the kernel doesn't support
    /// WireGuard. `on_drift` is called when another program changes the barriers' nftables table.
    pub fn new(
        config: &Config,
        mode: EncryptionMode,
        monitor: &Monitor,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<Self> {
        let table = fail_closed::needs_table(config, mode.possible_relayed_port(config))
            .then(|| monitor.manage(ENCRYPTION_TABLE, on_drift));
        Ok(Self {
            mode,
            tunnels: mode.has_tunnels().then(Tunnels::new).transpose()?,
            table: table.transpose()?,
            relayed_port: None,
            may_have_routes: true,
            may_have_leftovers: !mode.has_tunnels(),
            lacks_handshakes: false,
            handshake_delay: Backoff::new(MIN_HANDSHAKE_DELAY, MAX_HANDSHAKE_DELAY),
        })
    }

    /// The interface indices; `None` for missing devices.
    pub fn indices(&self) -> [Option<u32>; 2] {
        self.tunnels
            .as_ref()
            .map(Tunnels::indices)
            .unwrap_or_default()
    }

    /// Writes or repairs the barriers. This works even without an uplink.
    pub fn write_barriers(
        &mut self,
        route: &mut Handle,
        config: &Config,
        peers: &UntrustedPeers,
    ) -> netlink::Result<()> {
        let relayed_port = peers.relayed_port(config, self.mode);
        let needs_routes =
            fail_closed::needs_table(config, relayed_port) || !peers.subnets.is_empty();
        if needs_routes || self.may_have_routes {
            self.may_have_routes = true;
            fail_closed::apply_routes(route, config, relayed_port, &peers.subnets)?;
            self.may_have_routes = needs_routes;
        }
        if let Some(table) = &mut self.table
            && (relayed_port != self.relayed_port || !table.is_intact())
        {
            fail_closed::apply_rules(table, config, relayed_port)?;
            self.relayed_port = relayed_port;
        }
        Ok(())
    }

    /// Deletes the devices that an earlier daemon created and this one doesn't need. Does nothing
    /// while stale objects are kept, because stale routes may still use those devices.
    pub fn delete_leftovers(
        &mut self,
        route: &mut Handle,
        stale: StaleObjects,
    ) -> netlink::Result<()> {
        if !self.may_have_leftovers || stale == StaleObjects::Keep {
            return Ok(());
        }
        devices::delete_all(route)?;
        super::node_routes::delete_rules(route)?;
        self.may_have_leftovers = false;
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
            state.established = tunnels.established(state.own);
            if state.transit.is_some() {
                state.endpoints = tunnels.endpoints();
            }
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
        let mut hasher = DefaultHasher::new();
        for key in peers.values().map(|peer| peer.key).chain([state.own]) {
            key.hash(&mut hasher);
        }
        (&state.transit, &state.detours).hash(&mut hasher);
        self.lacks_handshakes = state.lacks_handshakes(peers);
        TunnelSummary {
            mode: self.mode,
            own_key: state.own,
            has_ipv6: state.has_ipv6,
            transit: state.transit.clone(),
            keys_hash: hasher.finish(),
            port_conflicts: self
                .tunnels
                .iter()
                .flat_map(Tunnels::port_conflicts)
                .cloned()
                .collect(),
        }
    }

    /// The time until the devices should be checked again, or `None` if there are no outstanding
    /// handshakes.
    pub fn check_delay(&self) -> Option<Duration> {
        self.lacks_handshakes.then_some(self.handshake_delay.peek())
    }

    /// Doubles the delay between checks if handshakes are still outstanding. Call this after each
    /// check.
    pub fn back_off_checks(&mut self) {
        if self.lacks_handshakes {
            self.handshake_delay.advance();
        }
    }
}
