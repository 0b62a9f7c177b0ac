//! Builds the issuer's reply to a new node.
//!
//! In this module, `connection` holds the TCP connection's addresses as the new node reports them.

use std::net::IpAddr;

use node_api::Problem;
use node_api::config::{Config, EncryptionLevel};
use node_api::trust::Trust;

use super::messages::{Admission, CLUSTER_KEYS, ConnectionEnds, IssuerTrust};
use crate::core::State;
use crate::membership::source::{AppliedGossip, Membership, OwnNode, PeerLiveness};
use crate::overlay::OverlayReport;

impl Admission {
    /// Builds the reply to a host that is not admitted yet. The reply never contains the gossip
    /// keys. If this node is not ready, it contains no settings at all.
    pub(super) fn preview(
        config: &Config,
        state: &State,
        connection: ConnectionEnds,
        source: IpAddr,
    ) -> Self {
        let mut preview = Self::new(config, state, connection, source)
            .unwrap_or_else(|_| Self::of_connection(connection, source));
        preview.settings.remove("keys");
        preview
    }

    /// A reply without settings. If a router translated the new node's address, it reports the
    /// `source` that we see.
    fn of_connection(connection: ConnectionEnds, source: IpAddr) -> Self {
        let is_translated = connection.local != source;
        Self {
            translated: is_translated.then_some(source),
            ..Self::default()
        }
    }

    /// The full reply to an admitted host: the cluster-wide settings, with the current gossip keys
    /// and electors. Fails while this node has no keys.
    pub(super) fn new(
        config: &Config,
        state: &State,
        connection: ConnectionEnds,
        source: IpAddr,
    ) -> Result<Self, Problem> {
        let applied = state.watch::<AppliedGossip>().borrow().clone();
        if applied.keys.is_empty() {
            return Err(Problem::new("this node", "it is not ready"));
        }
        let mut settings =
            toml::Table::try_from(config).map_err(|error| Problem::new("configuration", error))?;
        settings.retain(|key, _| CLUSTER_KEYS.contains(&key));
        let level = config.encryption_level();
        settings.insert("encryption".into(), level.word().into());
        let keys: Vec<&str> = applied.keys.iter().map(|key| key.reveal()).collect();
        settings.insert("keys".into(), keys.into());
        // A host that dialed our underlay address rather than our public one is in the same site.
        let own = state.shared::<OwnNode>();
        let is_in_site = own.endpoints.borrow().contains(&connection.dialed);
        let electors = if is_in_site {
            applied.site_electors
        } else {
            applied.electors
        };
        settings.insert("electors".into(), electors.into());
        // The new node learns the number of running nodes: the peers that are up, and this one.
        let peers = state
            .watch::<Membership>()
            .borrow()
            .states
            .values()
            .filter(|state| **state == PeerLiveness::Up)
            .count();
        let report = state.watch::<OverlayReport>();
        let report = report.borrow();
        let underlay = report.underlay.as_ref();
        // Until the uplink is known, only the settings decide whether this node is trusting (may
        // use unencrypted paths).
        let trust = underlay.map_or_else(|| Trust::of_settings(config), |it| it.trust.clone());
        let trusted_networks = config.trusted_networks.clone();
        Ok(Self {
            settings,
            is_in_vpn: underlay.map(|underlay| underlay.vpn.is_some()),
            trusted_networks: trusted_networks.filter(|_| level == EncryptionLevel::Off),
            issuer_trust: Some(IssuerTrust {
                is_trusting: trust.is_trusting(),
                networks: trust.networks,
                has_untrusted_peers: report.has_untrusted_peers,
            }),
            direct_access: config.admitted_networks(),
            prefer_ipv4: config.prefer_ipv4,
            nodes: peers + 1,
            other_addresses: applied.other_addresses,
            ..Self::of_connection(connection, source)
        })
    }
}
