//! Predicts which hosts will need WireGuard after a run, and finds those on which it cannot
//! start.
//!
//! The prediction is incomplete:
//! - It skips hosts that may join through the issuer's VPN.
//! - It cannot see a NAT router in front of a host. `heddle join` detects that case.
//! - It cannot see whether an unlisted node's kernel has WireGuard. The check at the end of the run
//!   detects that case.

use std::fmt;
use std::net::IpAddr;

use host_facts::Facts;
use node_api::config::{Config, Encryption, ExposingSetting, PublicAddress, Routing};
use node_api::status::EncryptionMode;
use node_api::trust::{EncryptionCause, PeerPosition, Trust};

use crate::Options;
use crate::survey::SurveyedHost;

const NO_WIREGUARD: &str =
    "this kernel has no WireGuard: run `modprobe wireguard`, or use a kernel that has that module";

/// The error for a node that needs WireGuard but cannot start it.
#[derive(Debug, thiserror::Error)]
pub struct MissingTunnels {
    cause: EncryptionCause,
    obstacle: String,
}

impl fmt::Display for MissingTunnels {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Self { cause, obstacle } = self;
        write!(
            f,
            "the traffic must be encrypted because {cause}, but {obstacle}"
        )?;
        if matches!(
            cause,
            EncryptionCause::Setting(ExposingSetting::Required | ExposingSetting::Hidden)
        ) {
            return Ok(());
        }
        f.write_str(
            "; to stay unencrypted, name each network that you trust with --trusted-network CIDR",
        )
    }
}

/// A listed host, with the settings that it will have after the run.
struct PlannedNode<'a> {
    host: &'a SurveyedHost,
    config: Config,
    trust: Trust,
}

/// Finds a listed host that will need WireGuard but cannot start it. Joining hosts inherit their
/// settings from `issuer`, which is an existing member or the host that will create the cluster.
pub(crate) fn find_missing<'a>(
    hosts: &'a [SurveyedHost],
    issuer: &SurveyedHost,
    options: &Options,
) -> Option<(&'a SurveyedHost, MissingTunnels)> {
    // If the issuer's uplink is a VPN, `heddle join` may select that VPN as a new host's uplink
    // too. The facts of such a host lack its VPN address, so skip the host.
    let is_predictable = |host: &&SurveyedHost| {
        host.facts.cluster.is_some()
            || options.underlay.is_some()
            || issuer.facts.vpn_ranges.is_empty()
            || !host.facts.vpn_ranges.is_empty()
    };
    let nodes: Vec<_> = hosts
        .iter()
        .filter(is_predictable)
        .map(|host| PlannedNode::new(host, &issuer.facts, options))
        .collect();
    nodes.iter().find_map(|node| {
        let cause = node.tunnel_need(&nodes, &issuer.facts)?;
        let obstacle = node.obstacle()?;
        Some((node.host, MissingTunnels { cause, obstacle }))
    })
}

/// Whether the host is exposed with the settings that it has before the run.
pub(crate) fn is_exposed(host: &SurveyedHost) -> bool {
    let node = PlannedNode::new(host, &host.facts, &Options::default());
    !node.trust.is_trusting()
}

impl<'a> PlannedNode<'a> {
    fn new(host: &'a SurveyedHost, issuer: &Facts, options: &Options) -> Self {
        let facts = &host.facts;
        let source = if facts.cluster.is_some() {
            facts
        } else {
            issuer
        };
        let lists = [
            &options.trusted_networks,
            &facts.trusted_networks,
            &source.trusted_networks,
        ];
        let mut config = Config {
            trusted_networks: lists.into_iter().flatten().next().cloned(),
            ..Config::default()
        };
        let mut is_required = options.encrypt;
        if let Some(cluster) = &source.cluster {
            is_required |= cluster.encryption == EncryptionMode::Required;
            config.multicast = cluster.multicast;
            if cluster.native_routing {
                config.routing = Routing::Native;
            }
        }
        if is_required {
            config.encryption = Encryption::Required;
        }
        if host.is_hidden() {
            config.public_address = Some(PublicAddress::Hidden);
        }
        Self {
            trust: Trust::new(&config, &facts.addresses, &facts.vpn_ranges),
            host,
            config,
        }
    }

    /// Why this node needs tunnels, if it does. `nodes` includes `self`.
    fn tunnel_need(&self, nodes: &[Self], issuer: &Facts) -> Option<EncryptionCause> {
        let facts = &self.host.facts;
        let others = nodes
            .iter()
            .filter(|other| other.host.name != self.host.name);
        // Also use the peer addresses that this host's daemon reports, or else the issuer's daemon.
        // Those addresses are the ones really in use, and they include unlisted nodes.
        let daemon = facts.daemon.as_ref().or(issuer.daemon.as_ref());
        let in_use = daemon.iter().flat_map(|daemon| &daemon.peer_addresses);
        let listed = others
            .clone()
            .filter_map(|other| shared_family(&facts.addresses, &other.host.facts.addresses));
        // A host that needs a detour to the issuer is at another site. Every node must exchange
        // traffic with that site, so treat the detour as a peer address of every node.
        let detours = nodes.iter().filter_map(|node| node.host.detour);
        let addresses = listed.chain(in_use.copied()).chain(detours);
        let by_address = addresses.map(|peer| PeerPosition::at(peer, &facts.addresses));
        let by_trust = others.map(|other| PeerPosition {
            addresses: None,
            is_exposed: !other.trust.is_trusting(),
        });
        self.trust.tunnel_need(by_address.chain(by_trust))
    }

    /// The first thing that keeps this node from starting WireGuard.
    fn obstacle(&self) -> Option<String> {
        let facts = &self.host.facts;
        match self.config.tunnel_obstacle(self.trust.is_trusting()) {
            Some(setting) => Some(setting.to_string()),
            None if !facts.wireguard => Some(NO_WIREGUARD.to_owned()),
            None => facts.cluster.as_ref()?.tunnel_obstacle.clone(),
        }
    }
}

/// The first address in `peer` whose family also occurs in `own`. A host with the addresses `own`
/// tries this address first.
pub(crate) fn shared_family(own: &[IpAddr], peer: &[IpAddr]) -> Option<IpAddr> {
    let is_shared = |ip: &IpAddr| own.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
    peer.iter().copied().find(is_shared)
}
