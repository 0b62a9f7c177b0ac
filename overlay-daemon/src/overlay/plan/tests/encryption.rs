//! Tests which peers are encrypted, and which of their packets the firewall accepts.

use netlink::nft::Key;
use node_api::TunnelKeys;
use node_api::config::Encryption;
use node_api::status::PendingEncryption;
use node_api::trust::AddressPair;
use node_host::tables::TABLE;

use super::*;
use crate::nft::fake::FakeTable;
use crate::overlay::firewall::writer::TableWriter;
use crate::overlay::stale::StaleObjects;
use crate::overlay::wireguard::handovers::Handover;
use crate::overlay::wireguard::state::TunnelState;

const LAN: [&str; 2] = ["192.168.1.11", "192.168.1.12"];
const GLOBAL: [&str; 2] = ["2001:db8::11", "2001:db8::12"];
const TUNNEL: Option<Interface> = Some(Interface::Tunnel(TunnelDevice::Direct));
const VXLAN: Option<Interface> = Some(Interface::Vxlan(0));

/// A node with tunnels and default trust, and one peer with a key.
struct Pair {
    own: Node,
    peer: Node,
    underlay: Underlay,
    config: Config,
}

impl Pair {
    fn new(own: &[&str], peer: &[&str]) -> Self {
        let own = node(1, own);
        let config = Config::default();
        let state = TunnelState {
            has_ipv6: true,
            ..TunnelState::default()
        };
        Self {
            peer: Node {
                tunnel_keys: Some(TunnelKeys::new([1; 32])),
                is_trusting: true,
                ..node(2, peer)
            },
            underlay: Underlay {
                trust: Trust::new(&config, &own.endpoints, &[]),
                tunnels: Some(state.into()),
                ..underlay(&own)
            },
            own,
            config,
        }
    }

    fn plan(&self) -> Desired {
        let view = View::new([self.peer.clone()], &[]);
        plan(&view, &self.own, &self.underlay, &self.config)
    }

    /// Returns the interface that leads to the peer's first subnet, and whether this node accepts
    /// VXLAN packets.
    fn outcome(&self) -> (Option<Interface>, bool) {
        let desired = self.plan();
        let route = desired.routes.get(&self.peer.pod_cidrs[0]);
        let interface = route.map(|route| desired.nexthops[&route.nexthop].interface);
        (interface, desired.firewall.admits_vxlan())
    }

    fn set_handover(&mut self, step: Handover) {
        self.underlay.handovers = Arc::new([("n2".into(), step)].into());
    }

    fn awaiting_handshake(&self) -> Handover {
        Handover::AwaitsHandshake(AddressPair {
            own: self.own.endpoints[0],
            peer: self.peer.endpoints[0],
        })
    }
}

#[test]
fn only_a_trusted_pair_is_plain() {
    assert_eq!(Pair::new(&LAN[..1], &LAN[1..]).outcome(), (VXLAN, true));
    assert_eq!(Pair::new(&LAN[..1], &[V4[1]]).outcome(), (TUNNEL, false));
    assert_eq!(Pair::new(&[V4[0]], &LAN[1..]).outcome(), (TUNNEL, false));
}

#[test]
fn untrusted_peer_has_no_path_without_both_keys() {
    let mut pair = Pair::new(&LAN[..1], &[V4[1]]);
    pair.peer.tunnel_keys = None;
    assert_eq!(pair.outcome(), (None, false));
    assert!(pair.plan().peers["n2"].problem.is_some());
    assert_eq!(pair.plan().untrusted_subnets["n2"].len(), 2);
    pair.peer.pod_cidrs.clear();
    assert_eq!(pair.plan().peers["n2"].problem, None);

    let mut pair = Pair::new(&LAN[..1], &[V4[1]]);
    pair.underlay.tunnels = None;
    let desired = pair.plan();
    assert!(desired.routes.is_empty() && !desired.firewall.accepts(&pair.peer.endpoints[0]));
}

#[test]
fn global_ipv6_is_direct_in_a_lan_but_never_carries_vxlan() {
    let mut pair = Pair::new(&[LAN[0], GLOBAL[0]], &[LAN[1], GLOBAL[1]]);
    assert!(!pair.plan().firewall.accepts(&pair.peer.endpoints[1]));
    pair.underlay.routes.push(UplinkRoute {
        dst: "2001:db8::/64".parse().unwrap(),
        is_on_link: true,
        gateway: None,
        mtu: None,
    });
    let paths = pair.plan().peers["n2"].paths.clone();
    assert_eq!([paths[0].1, paths[1].1], [Path::Vxlan, Path::Direct]);

    pair.underlay.findings = Arc::new(ProbeFindings {
        unreachable: [pair.peer.endpoints[0]].into(),
        ..ProbeFindings::default()
    });
    assert_eq!(pair.outcome(), (TUNNEL, false));
}

#[test]
fn handover_keeps_both_paths_open() {
    let mut pair = Pair::new(&[V4[0]], &[V4[1]]);
    pair.set_handover(pair.awaiting_handshake());
    assert_eq!(pair.outcome(), (VXLAN, true));
    let desired = pair.plan();
    assert_eq!(desired.tunnel_peers["n2"].pod_cidrs.len(), 2);
    assert_eq!(
        desired.peers["n2"].pending_encryption,
        Some(PendingEncryption::Handshake)
    );
    pair.set_handover(Handover::AdmitsPlain);
    assert_eq!(pair.outcome(), (TUNNEL, true));

    let mut pair = Pair::new(&LAN[..1], &LAN[1..]);
    pair.set_handover(Handover::KeepsTunnel);
    assert_eq!(pair.outcome(), (TUNNEL, true));
}

#[test]
fn handover_does_not_apply_after_a_move_or_with_required_encryption() {
    let mut pair = Pair::new(&[V4[0]], &[V4[1]]);
    pair.set_handover(pair.awaiting_handshake());
    pair.config.encryption = Encryption::Required;
    assert_eq!(pair.outcome(), (TUNNEL, false));
    pair.config.encryption = Encryption::Auto;
    pair.peer.endpoints = vec![V4[2].parse().unwrap()];
    assert_eq!(pair.outcome(), (TUNNEL, false));
}

#[test]
fn trusting_node_keeps_its_mtu() {
    let pair = Pair::new(&LAN[..1], &[V4[1]]);
    assert_eq!(pair.underlay.overlay_mtu(), 1450);
    assert_eq!(pair.plan().peers["n2"].mtu, Some(1440));
    assert_eq!(Pair::new(&[V4[0]], &[V4[1]]).underlay.overlay_mtu(), 1440);
}

#[test]
fn peer_with_the_key_of_this_node_is_rejected() {
    let mut pair = Pair::new(&[V4[0]], &[V4[1]]);
    pair.peer.tunnel_keys = Some(TunnelKeys::default());
    let desired = pair.plan();
    assert!(desired.routes.is_empty() && desired.tunnel_peers.is_empty());
    assert_eq!(desired.peers["n2"].problem.as_deref(), Some(COPIED_KEY));
}

#[test]
fn untrusted_peer_leaves_the_table_before_all_nodes_are_known() {
    let table = FakeTable::new(TABLE);
    let mut writer = TableWriter::new(table.clone());
    let mut pair = Pair::new(&LAN[..1], &LAN[1..]);
    let key = Key::from(pair.peer.endpoints[0]);
    for is_trusting in [true, false] {
        pair.peer.is_trusting = is_trusting;
        let firewall = pair.plan().firewall;
        writer.write(&firewall, StaleObjects::Keep).unwrap();
        assert_eq!(table.has_element("peers4", &key), is_trusting);
    }
}
