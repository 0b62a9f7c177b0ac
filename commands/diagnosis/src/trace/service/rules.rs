//! kube-proxy's rules in a form that is independent of its mode.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use base::IpFamily;
use itertools::Itertools;

use super::port::Sender;
use crate::trace::result::{HopProblem, Packet, Protocol, ProxyMode};

/// The iptables chain that holds the rules for all Services.
pub const CHAIN: &str = "KUBE-SERVICES";
/// The assumed prefix lengths of the Service CIDR. An address counts as a Service address if it is
/// in the same network of this size as `default/kubernetes`.
const SERVICE_PREFIX_V4: u8 = 16;
const SERVICE_PREFIX_V6: u8 = 112;
/// The command that shows kube-proxy's log.
const LOG: &str = "kubectl -n kube-system logs -l k8s-app=kube-proxy";

/// One port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyPort {
    /// `NAMESPACE/NAME:PORT`, as far as the rules contain it.
    pub name: String,
    /// `None` for a node port.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub protocol: Protocol,
    /// The endpoints, each with its target port.
    pub backends: Backends,
}

/// The endpoints of a port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backends {
    /// The endpoints for pods and for this node.
    pub all: Vec<SocketAddr>,
    /// The endpoints for other clients. With `externalTrafficPolicy: Local`, these are only the
    /// local endpoints.
    pub external: Vec<SocketAddr>,
}

/// What the rules of one kube-proxy mode do with packets to Services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyRules {
    pub mode: ProxyMode,
    pub ports: Vec<ProxyPort>,
    /// The addresses that serve node ports. If empty, all of this node's addresses do.
    pub node_port_addresses: Vec<IpAddr>,
    /// Addresses that appear in some rule, but whose port rule is missing.
    pub incomplete: BTreeSet<IpAddr>,
    pub apply_to_pods: bool,
    pub apply_to_node: bool,
    /// Whether all packets are masqueraded, so that responses return to the node.
    pub masquerades_all: bool,
}

/// What the rules do with packets to an address.
pub enum ProxyMatch<'a> {
    /// The address doesn't belong to a Service.
    None,
    /// The packet is translated to a backend of this port.
    Port(&'a ProxyPort),
    /// Packets are dropped, rejected or sent to the default route.
    Lost(HopProblem),
}

impl ProxyRules {
    /// Rules that consist only of these ports, and apply to all senders.
    pub fn new(mode: ProxyMode, ports: Vec<ProxyPort>) -> Self {
        Self {
            mode,
            ports,
            node_port_addresses: Vec::new(),
            incomplete: BTreeSet::new(),
            apply_to_pods: true,
            apply_to_node: true,
            masquerades_all: false,
        }
    }

    /// What the rules do with a packet to `dst`. If the packet has no port, the first port of the
    /// Service is used.
    pub fn find(&self, dst: IpAddr, packet: Packet, sender: Sender) -> ProxyMatch<'_> {
        let lost = |reason: String, remedy: String| ProxyMatch::Lost(HopProblem { reason, remedy });
        let ports: Vec<&ProxyPort> = self
            .ports
            .iter()
            .filter(|port| port.address == Some(dst))
            .collect();
        let Some(first) = ports.first() else {
            let should_be_service = self.incomplete.contains(&dst) || self.is_in_service_cidr(dst);
            if !should_be_service {
                return ProxyMatch::None;
            }
            return lost(
                "kube-proxy's rule is missing, so packets to the Service's address are lost".into(),
                format!("{LOG}; does the Service exist: kubectl get services -A"),
            );
        };
        let port = ports.iter().find(|port| {
            packet.port.is_none_or(|wanted| port.port == wanted)
                && packet.protocol.is_none_or(|wanted| port.protocol == wanted)
        });
        let Some(port) = port else {
            let existing = ports
                .iter()
                .map(|port| format!("{}/{}", port.port, port.protocol.keyword()))
                .join(", ");
            return lost(
                format!(
                    "the Service {} has no such port, but {existing}",
                    first.name
                ),
                "use one of these ports".into(),
            );
        };
        let applies = match sender {
            Sender::Pod => self.apply_to_pods,
            Sender::Node => self.apply_to_node,
        };
        if !applies {
            return lost(
                "kube-proxy's rules do not apply: the jump to them is missing".into(),
                format!("restart kube-proxy, and stop the program that removes its rules; {LOG}"),
            );
        }
        if port.backends.all.is_empty() {
            let namespace = port.name.split('/').next().unwrap_or_default();
            return lost(
                format!("the Service {} has no endpoints", port.name),
                format!(
                    "kubectl -n {namespace} get endpointslices; are its pods ready, does its selector match?"
                ),
            );
        }
        ProxyMatch::Port(port)
    }

    /// The Service ports at `dst`. `node_addresses` are this node's addresses.
    pub fn into_ports(self, dst: IpAddr, node_addresses: &[IpAddr]) -> Vec<ProxyPort> {
        let has_node_ports = match &self.node_port_addresses[..] {
            [] => node_addresses.contains(&dst),
            addresses => addresses.contains(&dst),
        };
        self.ports
            .into_iter()
            .filter(|port| match port.address {
                Some(address) => address == dst,
                None => has_node_ports,
            })
            .sorted_by_key(|port| (port.port, port.protocol.keyword()))
            // In `iptables` mode, a node port has a second rule for the loopback addresses.
            .dedup()
            .collect()
    }

    /// Guesses whether `dst` is in the Service CIDR. The rules don't contain that CIDR, so we check
    /// whether `dst` is close to the address of the `default/kubernetes` Service.
    fn is_in_service_cidr(&self, dst: IpAddr) -> bool {
        let prefix = IpFamily::of(dst).choose(SERVICE_PREFIX_V4, SERVICE_PREFIX_V6);
        let network = base::with_prefix(dst, prefix);
        self.ports
            .iter()
            .filter(|port| port.name.starts_with("default/kubernetes"))
            .filter_map(|port| port.address)
            .any(|address| network.contains(address))
    }
}
