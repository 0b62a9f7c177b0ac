//! What a node needs from the host's firewall, and which chains from other programs block it.
//!
//! [`openings`] derives the requirements from the configuration. `syntax` formats them as rules for
//! each firewall, and [`blockades`] checks them against the kernel's rules. If the nodes connect
//! over a VPN, the node-to-node ports need to be open only on the [`vpn_interfaces`].

mod blockades;
pub mod firewalld;
mod syntax;
mod vpn;

use base::Protocol;
use feature_types::members::TRANSIT_PREFIX;
use ipnetwork::IpNetwork;
use node_api::config::{Config, MembershipKind};
use node_api::ports::{BFD, BGP};
use node_api::status::{Peer, PeerState, PendingEncryption, RelayCause, Status};
use node_api::tunnels::EncryptionMode;

pub use self::blockades::{Blockade, blockades, blockades_in_use};
pub use self::syntax::{UFW_COMMENT, UFW_RULES};
pub use self::vpn::vpn_interfaces;

/// Packets that the firewall has to accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// New connections to ports on this host.
    Ports {
        protocol: Protocol,
        /// The port numbers, in ascending order.
        ports: Vec<u16>,
        /// The cluster range that the connections come from. `None` means other nodes' hosts, whose
        /// addresses can change.
        from: Option<IpNetwork>,
    },
    /// Forwarded packets from one of the cluster's ranges, and their replies.
    Forwarding(IpNetwork),
    /// New connections into the cluster.
    Access {
        /// The source network, or `None` for any source.
        from: Option<IpNetwork>,
        /// The destination, one of the cluster's ranges.
        to: IpNetwork,
    },
}

/// The packets that a node with this configuration and `mode` must receive and forward.
pub fn openings(config: &Config, mode: EncryptionMode) -> Vec<Opening> {
    // If this node has a public address, hosts at other sites may connect to it, or use it as their
    // relay. The daemon then starts WireGuard on demand, but cannot change the firewall, so open
    // the WireGuard port in advance.
    let is_dialed = config.public_address.is_some() && config.tunnel_obstacle(true).is_none();
    match mode {
        EncryptionMode::Off if is_dialed => exact_openings(config, EncryptionMode::Preferred),
        mode => exact_openings(config, mode),
    }
}

/// The [`openings`] that the node needs in its current state. Only these are reported if the
/// firewall blocks them.
fn expected_openings(
    config: &Config,
    mode: EncryptionMode,
    status: Option<&Status>,
) -> Vec<Opening> {
    let mode = match status {
        // No peer sends unencrypted packets, so the VXLAN and probe ports may be closed.
        Some(status) if status.trust.is_some() && status.encrypts_everything() => {
            EncryptionMode::Required
        }
        // If the tunnels started on demand, the WireGuard port is usually closed. The tunnels still
        // work through a stateful firewall, because both ends send keepalives. So require the port
        // only if a tunnel seems to be blocked.
        Some(status) if status.trust.iter().any(|trust| trust.exposure.is_none()) => {
            EncryptionMode::new(config, status.peers.values().any(has_blocked_tunnel))
        }
        _ => mode,
    };
    let mut expected = openings(config, mode);
    // Hosts are always set up for relays, but Kubernetes nodes only while a Node is hidden.
    if !config.supports_relays() && is_relay(status) {
        let ports = vec![config.probe_port];
        expected.extend(open_ports(Protocol::Udp, ports, Some(TRANSIT_PREFIX)));
        expected.push(Opening::Forwarding(TRANSIT_PREFIX));
    }
    expected
}

fn is_relay(status: Option<&Status>) -> bool {
    let trust = status.and_then(|status| status.trust.as_ref());
    trust.is_some_and(|trust| trust.is_relay)
}

/// Whether the tunnel to this peer is failing in a way that a firewall could cause.
fn has_blocked_tunnel(peer: &Peer) -> bool {
    let relay = peer.relay.as_ref();
    peer.pending_encryption == Some(PendingEncryption::Handshake)
        || (peer.tunnel.is_some() && peer.state == PeerState::Unreachable)
        || relay.is_some_and(|relay| relay.cause == RelayCause::Blocked)
}

/// Like [`openings`], but does not open the WireGuard port in advance for tunnels that might start
/// later.
fn exact_openings(config: &Config, mode: EncryptionMode) -> Vec<Opening> {
    let mut openings = Vec::new();

    // From the hosts of other nodes.
    openings.extend(open_ports(
        Protocol::Udp,
        udp_ports_of_underlay(config, mode),
        None,
    ));
    openings.extend(open_ports(
        Protocol::Tcp,
        tcp_ports_of_underlay(config),
        None,
    ));

    // From pods, and from other nodes through the overlay.
    let mut in_cluster = vec![config.probe_port];
    if config.names {
        in_cluster.push(config.names_port);
    }
    for range in &config.cluster_cidrs {
        openings.extend(open_ports(Protocol::Udp, in_cluster.clone(), Some(*range)));
        openings.extend(open_ports(Protocol::Tcp, in_cluster.clone(), Some(*range)));
    }

    let mut forwarded_ranges = config.cluster_cidrs.clone();
    // Relayed packets have addresses in the transit prefix.
    if let Some(relayed) = mode.relayed_port(config) {
        let ports = vec![relayed, config.gossip_port, config.probe_port];
        openings.extend(open_ports(Protocol::Udp, ports, Some(TRANSIT_PREFIX)));
        forwarded_ranges.push(TRANSIT_PREFIX);
    }
    for range in forwarded_ranges {
        openings.push(Opening::Forwarding(range));
        openings.extend(access(config, range));
    }
    openings
}

/// The connections that others may open to a range.
fn access(config: &Config, to: IpNetwork) -> Vec<Opening> {
    let Some(mut networks) = config.admitted_networks() else {
        return vec![Opening::Access { from: None, to }];
    };
    networks.retain(|network| network.is_ipv4() == to.is_ipv4() && to != TRANSIT_PREFIX);
    let opening = |network: IpNetwork| Opening::Access {
        from: (network.prefix() > 0).then_some(network),
        to,
    };
    networks.into_iter().map(opening).collect()
}

/// Builds an [`Opening::Ports`] with sorted, deduplicated ports. Returns `None` if `ports` is
/// empty.
fn open_ports(protocol: Protocol, mut ports: Vec<u16>, from: Option<IpNetwork>) -> Option<Opening> {
    if ports.is_empty() {
        return None;
    }
    ports.sort_unstable();
    ports.dedup();
    Some(Opening::Ports {
        protocol,
        ports,
        from,
    })
}

/// The UDP ports to which other nodes and BGP routers send.
fn udp_ports_of_underlay(config: &Config, mode: EncryptionMode) -> Vec<u16> {
    let mut ports = Vec::from_iter(mode.tunnel_port(config));
    // Unless encryption is `"required"`, two nodes exchange unencrypted packets until their first
    // WireGuard handshake. So even a node that must encrypt to all peers needs these ports. The
    // `vxlan_source` guard drops packets from any other sender.
    if mode != EncryptionMode::Required {
        ports.extend([config.vxlan_port, config.probe_port]);
    }
    if config.membership == MembershipKind::Gossip {
        ports.push(config.gossip_port);
    }
    let mut routers = config.bgp.iter().flat_map(|bgp| &bgp.peers);
    if routers.any(|router| router.bfd_milliseconds.is_some()) {
        ports.push(BFD.fixed_number());
    }
    ports
}

/// The TCP ports to which other nodes and BGP routers connect.
fn tcp_ports_of_underlay(config: &Config) -> Vec<u16> {
    let mut ports = Vec::new();
    if config.membership == MembershipKind::Gossip {
        ports.push(config.gossip_port);
    }
    let mut routers = config.bgp.iter().flat_map(|bgp| &bgp.peers);
    // This node initiates the connections to its routers, except for routers marked as passive.
    if routers.any(|router| router.passive) {
        ports.push(BGP.fixed_number());
    }
    ports
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;
    use node_api::config::{Encryption, PublicAddress, Routing};
    use node_api::status::{EncryptionState, PeerPath, TrustState, Tunnel};

    use super::*;

    fn described(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config {
            cluster_cidrs: vec!["10.32.0.0/12".parse().unwrap()],
            ..Config::default()
        };
        change(&mut config);
        openings(&config, EncryptionMode::new(&config, false))
            .iter()
            .join("; ")
    }

    #[test]
    fn openings_for_outside_hosts_follow_direct_access() {
        let everybody = "; connections to 10.32.0.0/12";
        let nobody = "; forwarding from and to 10.32.0.0/12";
        assert!(described(|config| config.routing = Routing::Native).ends_with(nobody));
        let on_kubernetes = described(|config| config.membership = MembershipKind::Kubernetes);
        assert!(on_kubernetes.ends_with(everybody));
        let networks = ["192.0.2.7/24", "fd00::/64"].map(|it| it.parse().unwrap());
        let listed = described(|config| config.direct_access = Some(networks.into()));
        assert!(listed.ends_with("/12; connections from 192.0.2.0/24 to 10.32.0.0/12"));
    }

    #[test]
    fn public_address_opens_the_firewall_for_tunnels_that_start_later() {
        let public = described(|config| config.public_address = Some(PublicAddress::Auto));
        assert!(public.starts_with("UDP ports 7946, 7947, 7950, 8472;"));
        assert!(public.ends_with(&format!("forwarding from and to {TRANSIT_PREFIX}")));
    }

    #[test]
    fn closed_ports_count_only_if_a_pair_may_need_them() {
        let udp_ports = |exposure: Option<&str>, path, state| {
            let config = Config::default();
            let peer = Peer {
                state,
                path,
                tunnel: (path == PeerPath::Wireguard).then(Tunnel::default),
                ..Peer::default()
            };
            let status = Status {
                trust: Some(TrustState {
                    exposure: exposure.map(str::to_owned),
                    ..TrustState::default()
                }),
                encryption: Some(EncryptionState {
                    mode: EncryptionMode::Preferred,
                    public_key: String::new(),
                    received_bytes: 0,
                    sent_bytes: 0,
                    dropped_sent: 0,
                    dropped_received: 0,
                    keys_hash: 0,
                }),
                peers: [("n2".to_owned(), peer)].into(),
                ..Status::default()
            };
            expected_openings(&config, EncryptionMode::Preferred, Some(&status))[0].to_string()
        };
        use PeerPath::{Vxlan, Wireguard};
        use PeerState::{Established, Unreachable};
        for (exposure, path, state, expected) in [
            (None, Wireguard, Established, "7946, 7947, 8472"),
            (None, Wireguard, Unreachable, "7946, 7947, 7950, 8472"),
            (Some("public"), Wireguard, Established, "7946, 7950"),
            (Some("public"), Vxlan, Established, "7946, 7947, 7950, 8472"),
        ] {
            assert_eq!(
                udp_ports(exposure, path, state),
                format!("UDP ports {expected}")
            );
        }
    }

    #[test]
    fn only_the_ports_of_the_configuration_are_opened() {
        assert_eq!(
            described(|config| config.names = true),
            "UDP ports 7946, 7947, 8472; TCP port 7946; UDP ports 7947, 7954 from 10.32.0.0/12; TCP ports 7947, 7954 from 10.32.0.0/12; \
             forwarding from and to 10.32.0.0/12"
        );
        let encrypted = described(|config| config.encryption = Encryption::Required);
        assert!(
            encrypted.starts_with(
                "UDP ports 7946, 7950; TCP port 7946; UDP port 7947 from 10.32.0.0/12;"
            ),
            "{encrypted}"
        );
        assert!(
            encrypted.ends_with(&format!("forwarding from and to {TRANSIT_PREFIX}")),
            "{encrypted}"
        );
    }
}
