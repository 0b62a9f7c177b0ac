//! Verdicts for a whole node: models all TCP and UDP packets of pods at once, with any ports and
//! flags, and with addresses of which only the prefix is known.
//!
//! Rules depend on each other: one accepts established packets, and a later one drops all but new
//! ones. So each path, protocol and conntrack state is evaluated on its own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::slice;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use netlink::Result;
use netlink::conntrack::Tuple;
use netlink::netfilter::{
    CT_STATE_ESTABLISHED, IPS_DST_NAT, IPS_SRC_NAT, NF_CT_STATE_UNTRACKED_BIT, NFPROTO_BRIDGE,
    NFPROTO_NETDEV,
};
use netlink::nft::IpFamily;

use super::bits::{Byte, Truth, any_address, is_in, known};
use super::evaluate::{ChainReader, Packets};
use super::first_packet::NEW;
use super::packet_flow::{
    BaseChain, INET_INGRESS, INGRESS, IPTABLES_UNTRACKED, Interface, NAME_LENGTH, POSTROUTING,
    PREROUTING, PacketFlow, Role, View, partly_known,
};
use super::per_packet::{self, Findings, Question};
use super::steps::{Field, Header, IpHeader, Step};
use super::{Need, TCP, UDP};

/// The prerouting priority at which Heddle turns invalid packets between pods into untracked ones.
pub const FORGIVING_PRIORITY: i32 = -198;
const UNTRACKED: u32 = NF_CT_STATE_UNTRACKED_BIT;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// kube-proxy's nftables table, and its iptables chains that have rules for each Service.
const PROXY_TABLE: &str = "kube-proxy";
const PROXY_CHAINS: [&str; 4] = [
    "KUBE-EXTERNAL-SERVICES",
    "KUBE-NODEPORTS",
    "KUBE-PROXY-FIREWALL",
    "KUBE-SERVICES",
];

/// The TCP and UDP packets between pods, of which at least one is on this node. They have no mark,
/// no IP options and no extension headers, and are not fragments.
#[derive(Clone, Copy, Debug)]
pub struct PodTraffic<'a> {
    /// The cluster CIDRs.
    pub ranges: &'a [IpNetwork],
    pub bridge: &'a Interface,
    /// The uplink, VXLAN and WireGuard devices that carry the packets to and from peers.
    pub links: &'a [Interface],
}

impl PodTraffic<'_> {
    /// The part of [`crate::Ruleset::pair_rule`] for one base chain.
    pub(super) fn evaluate(&self, base: &BaseChain, read: ChainReader<'_>) -> Result<Findings> {
        let pod = Interface::any_pod_link();
        let mut paths = vec![(&pod, &pod)];
        for link in self.links {
            paths.extend([(&pod, link), (link, &pod)]);
        }
        let mut flows = Vec::new();
        for &range in self.ranges {
            for (from, to) in &paths {
                let on_path = tcp_and_udp(range.ip(), from, to, self.bridge);
                let protocol = IpFamily::of(range.ip()).choose(ICMP, ICMPV6);
                let errors = PacketFlow {
                    protocol,
                    ..on_path[0]
                };
                flows.extend(
                    on_path
                        .into_iter()
                        .chain([errors])
                        .map(|flow| (range, flow)),
                );
            }
        }
        let mut pairs = Vec::new();
        let mut translated = Vec::new();
        for (range, flow) in &flows {
            let is_same_family = |peer: &&IpNetwork| peer.is_ipv4() == range.is_ipv4();
            let peers = self.ranges.iter().filter(is_same_family);
            // ICMP errors always take the slow path, but are untracked instead of related.
            let is_affected = |state: &&Option<u32>| {
                [TCP, UDP].contains(&flow.protocol) || **state == Some(UNTRACKED)
            };
            for view in flow.views(base) {
                for &state in states(base).iter().filter(is_affected) {
                    let to_peer = |&peer| PodView::new(view, Some(*range), Some(peer), state);
                    pairs.extend(peers.clone().map(to_peer));
                }
                // Replies look like those of a pair if one end is a pod, and NAT makes the other
                // end a pod, too.
                let (source, destination) = match base.hook {
                    PREROUTING if base.is_nat => (Some(*range), None),
                    POSTROUTING if base.is_nat => (None, Some(*range)),
                    _ => continue,
                };
                translated.push(PodView::new(view, source, destination, None));
            }
        }
        let mut findings = per_packet::evaluate(base, pairs, Question::Acts, read)?;
        if findings.rule.is_none() {
            let need_of =
                |step: &Step| self.may_translate_to_pod(step).then_some(Need::Translation);
            let question = Question::Reaches(&need_of);
            findings.rule = per_packet::evaluate(base, translated, question, read)?.rule;
        }
        Ok(findings)
    }

    fn may_translate_to_pod(&self, step: &Step) -> bool {
        match step {
            Step::NewAddress(Some(addresses)) => self.ranges.iter().any(|range| {
                let pods = any_address(*range);
                pods.len() == addresses.start().len()
                    && is_in(&pods, slice::from_ref(addresses)) != Truth::Never
            }),
            step => *step == Step::NewAddress(None),
        }
    }
}

/// The part of [`crate::Ruleset::bridge_rule`] for one base chain.
pub(super) fn evaluate_bridge(base: &BaseChain, read: ChainReader<'_>) -> Result<Findings> {
    if base.table == PROXY_TABLE || (base.family == NFPROTO_NETDEV && base.hook != INGRESS) {
        return Ok(Findings::default());
    }
    if is_at_ip_hook(base) {
        let need_of =
            |step: &Step| matches!(step, Step::Load(_, Field::Port)).then_some(Need::Port);
        let mut read = |chain: &str| {
            if PROXY_CHAINS.contains(&chain) {
                return Ok(Arc::default());
            }
            read(chain)
        };
        return per_packet::evaluate(base, [AnyPacket], Question::Reaches(&need_of), &mut read);
    }
    // With br_netfilter, a frame for the gateway can be translated and then bridged to another pod,
    // so all of the bridge's hooks matter. The bridge device has no name here, because its own
    // ingress chains see the frame either way.
    let (pod, bridge) = (Interface::any_pod_link(), Interface::default());
    let families = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let flows = families.map(|family| tcp_and_udp(family, &pod, &pod, &bridge));
    let views = flows.iter().flatten().flat_map(|flow| flow.views(base));
    let views = views.map(|view| PodView::new(view, None, None, None));
    per_packet::evaluate(base, views, Question::Acts, read)
}

/// A flow for each protocol on one path. Only the family of `address` matters to a [`PodView`].
fn tcp_and_udp<'a>(
    address: IpAddr,
    from: &'a Interface,
    to: &'a Interface,
    bridge: &'a Interface,
) -> [PacketFlow<'a>; 2] {
    [TCP, UDP].map(|protocol| PacketFlow {
        protocol,
        packets: Tuple {
            source: address,
            destination: address,
            source_port: 0,
            destination_port: 0,
        },
        is_reply: false,
        role: Role::Forwarded,
        from,
        to,
        bridge,
    })
}

/// Whether the IP stack calls the chain, as opposed to a device or a bridge.
fn is_at_ip_hook(base: &BaseChain) -> bool {
    !matches!(base.family, NFPROTO_BRIDGE | NFPROTO_NETDEV) && base.hook != INET_INGRESS
}

/// The conntrack states in which a chain sees packets between pods; `None` for any state.
fn states(base: &BaseChain) -> &'static [Option<u32>] {
    let is_early = base.hook == PREROUTING && base.priority <= FORGIVING_PRIORITY;
    if base.is_nat {
        &[Some(NEW)]
    } else if is_early || !is_at_ip_hook(base) {
        &[None]
    } else {
        &[Some(NEW), Some(CT_STATE_ESTABLISHED), Some(UNTRACKED)]
    }
}

/// Widens a view to all addresses, ports and flags.
struct PodView<'a> {
    view: View<'a>,
    /// `None` for any address. Unless both ends are pods, rules may have marked the packets.
    source: Option<IpNetwork>,
    destination: Option<IpNetwork>,
    /// The bit of `ct state`; `None` for any state.
    state: Option<u32>,
    /// Built only once, because the `firewall` plugin's rules read it four times for each pod.
    network_header: Vec<Byte>,
}

impl<'a> PodView<'a> {
    fn new(
        view: View<'a>,
        source: Option<IpNetwork>,
        destination: Option<IpNetwork>,
        state: Option<u32>,
    ) -> Self {
        let layout = IpHeader::of(IpFamily::of(view.flow.packets.source));
        let mut network_header = view.load(&Field::Header(Header::Network, 0, layout.source));
        let unknown = || vec![Byte::VARYING; layout.address_length];
        for range in [source, destination] {
            network_header.extend(range.map_or_else(unknown, any_address));
        }
        Self {
            view,
            source,
            destination,
            state,
            network_header,
        }
    }

    /// The index or the name of the link that leads to `end`.
    fn link(&self, field: &Field, link: Option<&Interface>, end: Option<IpNetwork>) -> Vec<Byte> {
        match link {
            Some(link) if link.is_any_pod_link() => {
                let mut bytes = AnyPacket.load(field);
                if matches!(field, Field::InputName | Field::OutputName) {
                    bytes.splice(..link.name.len(), known(link.name.as_bytes()));
                }
                bytes
            }
            _ if end.is_none() => AnyPacket.load(field),
            _ => self.view.load(field),
        }
    }
}

impl Packets for PodView<'_> {
    fn load(&self, field: &Field) -> Vec<Byte> {
        let number = |value: u32| known(&value.to_ne_bytes());
        let is_pair = self.source.is_some() && self.destination.is_some();
        match (field, self.state) {
            (Field::Header(Header::Network, offset, length), _) => {
                let mut bytes = self
                    .network_header
                    .get(*offset..)
                    .unwrap_or_default()
                    .to_vec();
                bytes.resize(*length, Byte::VARYING);
                bytes
            }
            // The type "destination unreachable".
            (Field::Header(Header::Transport, 0, 1), _) if self.view.flow.protocol == ICMP => {
                known(&[3])
            }
            (Field::Header(Header::Transport, 0, 1), _) if self.view.flow.protocol == ICMPV6 => {
                known(&[1])
            }
            (Field::Header(Header::Link, offset, _), _) => {
                let mut bytes = self.view.load(field);
                if let (0, Some(first)) = (offset, bytes.first_mut()) {
                    // The destination is a unicast address.
                    *first = Byte::known(0).with_varying(0xfe);
                }
                bytes
            }
            (Field::EtherType | Field::Family | Field::Protocol, _) => self.view.load(field),
            (Field::InputIndex | Field::InputName, _) => {
                self.link(field, self.view.input, self.source)
            }
            (Field::OutputIndex | Field::OutputName, _) => {
                self.link(field, self.view.output, self.destination)
            }
            (Field::IptablesState, Some(UNTRACKED)) => number(IPTABLES_UNTRACKED),
            (Field::State | Field::IptablesState, Some(state)) => number(state),
            (Field::Status | Field::ConnectionMark, Some(UNTRACKED)) => Vec::new(),
            (Field::Status, Some(_)) => partly_known(0, !(IPS_SRC_NAT | IPS_DST_NAT)),
            (Field::ConnectionMark, Some(_)) => number(0),
            (Field::Mark | Field::IsLocal, _) if is_pair => number(0),
            (Field::BetweenPods(value), _) if is_pair => number(*value),
            _ => AnyPacket.load(field),
        }
    }
}

/// Packets of which nothing is known.
struct AnyPacket;

impl Packets for AnyPacket {
    fn load(&self, field: &Field) -> Vec<Byte> {
        match field {
            Field::Value(bytes) => known(bytes),
            Field::Header(_, _, length) => vec![Byte::VARYING; *length],
            _ => vec![Byte::VARYING; NAME_LENGTH],
        }
    }
}
