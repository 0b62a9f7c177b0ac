//! The result of a trace, as `heddle trace --json` prints it.

use std::net::{IpAddr, SocketAddr};

pub use base::Protocol;
use netlink::{Link, link};
use node_api::names::{DEVICES, is_overlay_device};
use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    /// The destination port. Without it, the first port of a Service is used.
    pub port: Option<u16>,
    pub protocol: Option<Protocol>,
}

/// The path of a packet, up to its destination or to where it is lost.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Trace {
    /// The source address.
    pub src: IpAddr,
    /// The destination address.
    pub dst: IpAddr,
    /// Whether the packet arrives, as far as this node can determine.
    pub arrives: bool,
    /// The smallest MTU of all hops, in bytes.
    pub mtu: Option<u32>,
    /// The hops, in the order in which the packet passes them. For a Service, this is the path to
    /// the first unreachable backend, or to the first backend if none is unreachable.
    pub hops: Vec<Hop>,
    /// The Service with the destination address, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<Service>,
    /// The result of `--live`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Live>,
    /// The test of the destination port; absent without a port, and with `--no-probe`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<PortTest>,
    /// The same trace in the other address family, if the port was probed and both ends have such
    /// an address. It does not affect `arrives` or the exit code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_family: Option<Box<Trace>>,
    /// Whether the backends of the Service see this node as the source.
    #[serde(skip)]
    pub is_masqueraded: bool,
}

impl Trace {
    pub(super) fn is_open_pair(&self) -> bool {
        self.hops.iter().any(|hop| hop.kind == HopKind::OpenPair)
    }

    /// Whether the path is known only up to this node's uplink, and no reply has confirmed the rest.
    pub fn ends_at_uplink(&self) -> bool {
        !self.is_confirmed() && self.hops.iter().any(|hop| hop.kind == HopKind::Outside)
    }

    /// The index of the first hop that may lose the packet, unless a reply has shown that it does
    /// not.
    pub fn doubtful_hop(&self) -> Option<usize> {
        if self.is_confirmed() {
            return None;
        }
        self.hops.iter().position(|hop| hop.is_doubtful)
    }

    /// Whether the destination has responded to a marked packet or to the probe of its port.
    pub fn is_confirmed(&self) -> bool {
        let result = self.port.as_ref().map(|port| port.result);
        matches!(
            result,
            Some(PortResult::Answers | PortResult::NothingListens)
        ) || self.live.is_some_and(|live| live.is_answered)
    }

    pub(super) fn protocol(&self, packet: Packet) -> Protocol {
        let of_service = self.service.as_ref().map(|service| service.protocol);
        of_service.or(packet.protocol).unwrap_or_default()
    }

    pub(super) fn starts_in_pod(&self) -> bool {
        self.hops.first().is_some_and(|hop| hop.place == "pod")
    }

    /// Whether the source is a pod, and the destination is not that pod itself.
    pub(super) fn leaves_pod(&self) -> bool {
        self.starts_in_pod() && self.hops.iter().any(|hop| hop.link.is_some())
    }
}

/// A port test. It sends a TCP SYN, which the server application does not notice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PortTest {
    /// The port number.
    pub number: u16,
    /// The result.
    pub result: PortResult,
    /// Why nothing listens, or why the port was not tested. For `no_answer`, the cause is in a
    /// hop's `problem` field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The outcome of a port test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PortResult {
    /// A server accepts connections.
    Answers,
    /// The packet arrives, and the destination responds with a reset.
    NothingListens,
    /// The packet or its response is dropped or rejected.
    NoAnswer,
    /// The port could not be tested.
    NotTested,
}

/// A kernel object that processes the packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Hop {
    /// Where the object is: `pod`, `node`, `underlay`, the name of a peer, or `path` if a probe is
    /// lost at an unknown place.
    pub place: String,
    /// The kind and name of the object.
    pub object: String,
    /// What the object does with the packet.
    #[serde(rename = "what")]
    pub effect: String,
    /// Whether Heddle created the object.
    pub ours: bool,
    /// The MTU of the object in bytes, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The traffic counters of an interface.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counters: Option<Counters>,
    /// With `--live`: whether marked packets were captured on this interface.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen: Option<bool>,
    /// Why the packet is lost here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<HopProblem>,
    /// The interface that the packet passes here, for `--live`.
    #[serde(skip)]
    pub(super) link: Option<LinkId>,
    #[serde(skip)]
    pub(super) kind: HopKind,
    /// Whether the packet may be lost here for a reason that could not be checked.
    #[serde(skip)]
    pub(super) is_doubtful: bool,
}

/// Identifies the hops that `--live`, the policies and the probe need to find in a finished trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HopKind {
    /// The choice of a Service's backend.
    Backend,
    /// One of our VXLAN devices.
    OwnVxlan,
    /// The fast path, which takes the packets past some of the following hops.
    OpenPair,
    /// Any other object that passes a routed packet on to a pod or to the next node.
    Delivery,
    /// A destination outside the cluster, about which this node knows nothing.
    Outside,
    /// A policy, network or guard that is known to refuse the packet.
    Refusal,
    /// A destination that no pod has.
    Vacancy,
    /// The loss of a probe, which no kernel object explains.
    Probe,
    Other,
}

/// Identifies an interface on the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkId {
    pub netns: LinkNetns,
    /// The interface index in that namespace.
    pub index: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LinkNetns {
    Node,
    SourcePod,
    DestinationPod,
}

/// The traffic of an interface since it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Counters {
    /// Packets received.
    pub rx_packets: u64,
    /// Bytes received.
    pub rx_bytes: u64,
    /// Received packets that were dropped or had an error.
    pub rx_lost: u64,
    /// Packets sent.
    pub tx_packets: u64,
    /// Bytes sent.
    pub tx_bytes: u64,
    /// Packets that were dropped or had an error instead of being sent.
    pub tx_lost: u64,
    /// The part of `rx_lost` that a healthy interface has too.
    #[serde(skip)]
    pub rx_expected_drops: u64,
    /// The part of `tx_lost` that a healthy interface has too.
    #[serde(skip)]
    pub tx_expected_drops: u64,
}

impl Counters {
    pub(super) fn new(link_kind: Option<&str>, counters: link::Counters) -> Self {
        // A host sends multicasts, such as MLD reports, on each interface. A VXLAN device has no
        // FDB entry for them, and a bridge or veth drops them while it has no carrier. A missing
        // entry or carrier, and a smaller MTU, are problems of their hops.
        let drops_multicasts = matches!(link_kind, Some("vxlan" | "bridge" | "veth"));
        // `rx_dropped` includes frames of unknown protocols, such as a switch's LLDP, and those
        // that reach a veth while Docker moves it into its container. Tunnels receive neither.
        let is_tunnel = matches!(link_kind, Some("vxlan" | "wireguard"));
        Self {
            rx_packets: counters.rx_packets,
            rx_bytes: counters.rx_bytes,
            rx_lost: counters.rx_dropped + counters.rx_errors,
            tx_packets: counters.tx_packets,
            tx_bytes: counters.tx_bytes,
            tx_lost: counters.tx_dropped + counters.tx_errors,
            rx_expected_drops: if is_tunnel { 0 } else { counters.rx_dropped },
            tx_expected_drops: if drops_multicasts {
                counters.tx_dropped
            } else {
                0
            },
        }
    }
}

/// Why a packet is lost at a hop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(
    feature = "schemas",
    derive(schemars::JsonSchema),
    schemars(rename = "Problem")
)]
pub struct HopProblem {
    /// The cause.
    pub reason: String,
    /// What to do about it, as a command where there is one.
    pub remedy: String,
}

/// A port of a Service in Heddle's table or in kube-proxy's rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Service {
    /// `NAMESPACE/NAME:PORT`, as far as it is known.
    pub name: String,
    /// The address of the Service.
    pub address: IpAddr,
    /// The port number.
    pub port: u16,
    /// The protocol.
    #[serde(serialize_with = "serialize_keyword")]
    #[cfg_attr(feature = "schemas", schemars(with = "String", extend("enum" = Protocol::ALL.map(Protocol::keyword))))]
    pub protocol: Protocol,
    /// What implements the Service.
    #[serde(rename = "form")]
    pub mode: ProxyMode,
    /// The backends that this client's connection may be sent to.
    pub backends: Vec<Backend>,
}

/// What implements a Service: kube-proxy in one of its modes, or Heddle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum ProxyMode {
    /// iptables with the nftables backend.
    #[serde(rename = "iptables")]
    Iptables,
    /// iptables with the legacy backend.
    #[serde(rename = "legacy iptables")]
    LegacyIptables,
    /// nftables.
    #[serde(rename = "nftables")]
    Nftables,
    /// IPVS.
    #[serde(rename = "IPVS")]
    Ipvs,
    /// Heddle's own table.
    #[serde(rename = "heddle")]
    Heddle,
}

impl ProxyMode {
    /// The name in the output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Iptables => "iptables",
            Self::LegacyIptables => "legacy iptables",
            Self::Nftables => "nftables",
            Self::Ipvs => "IPVS",
            Self::Heddle => "heddle",
        }
    }
}

/// A backend of a Service: a pod or another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Backend {
    /// The address and port.
    pub address: SocketAddr,
    /// Whether a packet arrives; absent if this was not traced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arrives: Option<bool>,
    /// The result of probing this backend directly; absent if it was not probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<PortResult>,
}

/// The result of sending marked packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Live {
    /// The number of UDP packets that were sent.
    pub sent: u32,
    /// Whether the destination responded, with an ICMP error or an echo.
    pub is_answered: bool,
}

impl Hop {
    /// Creates a hop that the packet passes. By default, the object is not marked as Heddle's.
    pub(super) fn new(place: &str, object: impl Into<String>, effect: impl Into<String>) -> Self {
        Self {
            place: place.to_owned(),
            object: object.into(),
            effect: effect.into(),
            ours: false,
            mtu: None,
            counters: None,
            seen: None,
            problem: None,
            link: None,
            kind: HopKind::Other,
            is_doubtful: false,
        }
    }

    /// A hop at an interface, named by its kind and name. The interface is ours if it has our label
    /// or is an overlay device.
    pub(super) fn link(place: &str, link: &Link, effect: impl Into<String>) -> Self {
        let kind = link.kind.as_deref().unwrap_or("device");
        let alias = link.alias.as_deref();
        // A bridge's alias is `heddle`, and a pod link's alias starts with `heddle/`.
        let is_ours = alias.is_some_and(|alias| alias.starts_with("heddle"));
        Self {
            kind: match kind {
                "vxlan" if DEVICES.contains(&link.name.as_str()) => HopKind::OwnVxlan,
                "veth" | "vxlan" => HopKind::Delivery,
                _ => HopKind::Other,
            },
            mtu: Some(link.mtu),
            ours: is_ours || is_overlay_device(&link.name),
            ..Self::new(place, format!("{kind} {}", link.name), effect)
        }
    }

    pub(super) fn of_heddle(self) -> Self {
        Self { ours: true, ..self }
    }

    pub(super) fn with_kind(self, kind: HopKind) -> Self {
        Self { kind, ..self }
    }

    /// Whether the packet is lost here at an object that Heddle has not created.
    pub fn is_foreign_obstacle(&self) -> bool {
        self.problem.is_some() && !self.ours && self.kind != HopKind::Probe
    }

    pub(super) fn doubtful(self, effect: impl Into<String>) -> Self {
        Self {
            effect: effect.into(),
            is_doubtful: true,
            ..self
        }
    }

    pub(super) fn with_ours(self, ours: bool) -> Self {
        Self { ours, ..self }
    }

    /// Marks this hop as the one at which the packet is lost.
    pub(super) fn lost(self, reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        let problem = Some(HopProblem {
            reason: reason.into(),
            remedy: remedy.into(),
        });
        Self { problem, ..self }
    }
}

/// Writes a protocol in lower case, such as `tcp`.
fn serialize_keyword<S: serde::Serializer>(protocol: &Protocol, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(protocol.keyword())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_expected_of_a_bridge_but_not_of_a_network_card() {
        let counters = link::Counters {
            tx_dropped: 9,
            tx_errors: 1,
            ..link::Counters::default()
        };
        let bridge = Counters::new(Some("bridge"), counters);
        assert_eq!((bridge.tx_lost, bridge.tx_expected_drops), (10, 9));
        assert_eq!(Counters::new(None, counters).tx_expected_drops, 0);
    }

    #[test]
    fn only_tunnels_are_expected_to_process_all_received_frames() {
        let counters = link::Counters {
            rx_dropped: 2,
            rx_errors: 1,
            ..link::Counters::default()
        };
        for (kind, expected) in [(Some("veth"), 2), (None, 2), (Some("vxlan"), 0)] {
            let link = Counters::new(kind, counters);
            assert_eq!((link.rx_lost, link.rx_expected_drops), (3, expected));
        }
    }
}
