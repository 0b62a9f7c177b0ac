//! Evaluates other programs' firewall rules against each [`Opening`].
//!
//! Each opening is turned into sample packets. The chains that refuse a sample become
//! [`Blockade`]s, which collect the refused openings and know the commands that would accept them.

use std::net::IpAddr;
use std::{fmt, iter};

use base::IpFamily;
use feature_types::members::TRANSIT_PREFIX;
use foreign_rules::{FilterHook, FirstPacket, UDP};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, nft};
use node_api::config::Config;
use node_api::names::TUNNEL;
use node_api::status::{Peer, PeerPath, Status};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::inspect::{self, Uplink};

use super::{Opening, expected_openings, firewalld, is_relay, vpn};
use crate::packet_filter::{self, Filter, ForeignChain, Program, first_pod};

/// A firewall chain on this host that refuses cluster traffic.
#[derive(Clone, Debug)]
pub struct Blockade {
    chain: ForeignChain,
    /// The openings that the chain refuses, each with only the refused ports.
    pub openings: Vec<Opening>,
    /// False if a rule that we cannot evaluate might accept these packets.
    pub is_certain: bool,
    /// See [`vpn::vpn_interfaces`].
    vpn_interfaces: Option<Vec<String>>,
}

/// Finds the chains that refuse traffic that the node needs. `status` supplies the peers'
/// addresses.
pub fn blockades(config: &Config, status: Option<&Status>) -> netlink::Result<Vec<Blockade>> {
    find(config, status, usize::MAX)
}

/// Like [`blockades`], but checks the node-to-node ports only in the address family that the nodes
/// prefer.
pub fn blockades_in_use(
    config: &Config,
    status: Option<&Status>,
) -> netlink::Result<Vec<Blockade>> {
    find(config, status, 1)
}

/// Finds the blockades. The node-to-node ports are checked only for the uplink's first `families`
/// addresses; the uplink has one address per family.
fn find(
    config: &Config,
    status: Option<&Status>,
    families: usize,
) -> netlink::Result<Vec<Blockade>> {
    let mut route = Handle::new()?;
    let mut evaluation = Evaluation {
        nft: nft::Handle::new()?,
        vpn_interfaces: vpn::vpn_interfaces(&mut route, config, status)?,
        found: Vec::new(),
    };
    // Without an uplink, the ports for other hosts are not evaluated. The daemon reports a missing
    // uplink.
    let from_nodes = match inspect::uplink(&mut route, config) {
        Ok(mut uplink) => {
            uplink.endpoints.truncate(families);
            arrivals_from_nodes(&mut route, &uplink, config, status)?
        }
        Err(_) => Vec::new(),
    };
    let mut from_peers = packet_filter::packets_from_peers(&mut route, config, status);
    from_peers.extend(is_relay(status).then(|| FirstPacket {
        source: TRANSIT_PREFIX.broadcast(),
        destination: first_pod(TRANSIT_PREFIX),
        input: Some(TUNNEL.to_owned()),
        output: Some(TUNNEL.to_owned()),
        protocol: UDP,
        port: None,
    }));
    // A port with a source range is tested with a pod on the bridge, and any other port with a peer
    // on the uplink.
    for opening in expected_openings(config, EncryptionMode::stored(config), status) {
        match &opening {
            Opening::Ports {
                from: Some(range), ..
            } => {
                let from_pod = Arrival {
                    source: first_pod(*range),
                    destination: IpFamily::of(range.ip()).unspecified(),
                    input: config.bridge.clone(),
                };
                evaluation.evaluate_ports(&opening, &from_pod)?;
            }
            Opening::Ports { from: None, .. } => {
                for arrival in &from_nodes {
                    evaluation.evaluate_ports(&opening, arrival)?;
                }
            }
            Opening::Forwarding(range) => evaluation.evaluate_forwarding(*range, &from_peers)?,
            Opening::Access {
                from: Some(from),
                to,
            } => {
                for sample in from_peers.iter().filter(|it| to.contains(it.destination)) {
                    let source = first_pod(*from);
                    let input = packet_filter::interface_to(&mut route, source);
                    let packet = FirstPacket {
                        source,
                        input,
                        ..sample.clone()
                    };
                    evaluation.evaluate_packet(FilterHook::Forward, &packet, &opening)?;
                }
            }
            // A firewall that keeps outsiders out is not a fault.
            Opening::Access { from: None, .. } => {}
        }
    }
    // On Kubernetes, the cluster CIDRs can be unknown. There is then no opening for forwarding, so
    // this node's pod CIDRs are evaluated instead.
    if config.cluster_cidrs.is_empty() {
        for range in status.iter().flat_map(|status| &status.pod_cidrs) {
            evaluation.evaluate_forwarding(*range, &from_peers)?;
        }
    }
    Ok(evaluation.found)
}

/// How a packet for this host arrives. An unspecified address acts as a wildcard.
struct Arrival {
    source: IpAddr,
    destination: IpAddr,
    input: String,
}

/// Describes how packets from other nodes arrive. For each address family of the uplink, there is
/// one sample on the uplink. If the uplink is a VPN, there is also one sample on every other
/// interface that leads to a node.
fn arrivals_from_nodes(
    route: &mut Handle,
    uplink: &Uplink,
    config: &Config,
    status: Option<&Status>,
) -> netlink::Result<Vec<Arrival>> {
    let others = vpn::nodes_on_other_interfaces(route, uplink, config, status)?;
    let mut arrivals = Vec::new();
    for &endpoint in &uplink.endpoints {
        let family = IpFamily::of(endpoint);
        // Our rules in firewalld recognise a VPN's packets by their destination.
        let destination = if uplink.is_vpn {
            endpoint
        } else {
            family.unspecified()
        };
        let on_uplink = (peer_address(status, family), uplink.name.clone());
        let elsewhere = others.iter().filter(|(ip, _)| IpFamily::of(*ip) == family);
        for (source, input) in iter::once(on_uplink).chain(elsewhere.cloned()) {
            arrivals.push(Arrival {
                source,
                destination,
                input,
            });
        }
    }
    Ok(arrivals)
}

/// The underlay address of some peer, or else the unspecified address, which stands for any source.
fn peer_address(status: Option<&Status>, family: IpFamily) -> IpAddr {
    let peers = status.iter().flat_map(|status| status.peers.values());
    let mut endpoints = peers.filter_map(|peer| peer.endpoint);
    endpoints
        .find(|address| IpFamily::of(*address) == family)
        .unwrap_or(family.unspecified())
}

/// Collects the blockades while the openings are evaluated one by one.
struct Evaluation {
    nft: nft::Handle,
    vpn_interfaces: Option<Vec<String>>,
    found: Vec<Blockade>,
}

impl Evaluation {
    /// Records the chains that refuse `arrival` on any of the opening's ports. Openings without
    /// ports, such as [`Opening::Forwarding`], are ignored.
    fn evaluate_ports(&mut self, opening: &Opening, arrival: &Arrival) -> netlink::Result<()> {
        let Opening::Ports {
            protocol,
            ports,
            from,
        } = opening
        else {
            return Ok(());
        };
        for port in ports {
            // A packet without an output interface is addressed to the host itself.
            let packet = FirstPacket {
                source: arrival.source,
                destination: arrival.destination,
                input: Some(arrival.input.clone()),
                output: None,
                protocol: protocol.number(),
                port: Some(*port),
            };
            let refused = Opening::Ports {
                protocol: *protocol,
                ports: vec![*port],
                from: *from,
            };
            self.evaluate_packet(FilterHook::Prerouting, &packet, &refused)?;
            self.evaluate_packet(FilterHook::Input, &packet, &refused)?;
        }
        Ok(())
    }

    /// Records the chains that refuse to forward one of the sample packets to `range`, or its
    /// reply.
    fn evaluate_forwarding(
        &mut self,
        range: IpNetwork,
        from_peers: &[FirstPacket],
    ) -> netlink::Result<()> {
        let to_range = from_peers
            .iter()
            .filter(|packet| range.contains(packet.destination));
        for packet in to_range {
            let reversed = FirstPacket {
                source: packet.destination,
                destination: packet.source,
                input: packet.output.clone(),
                output: packet.input.clone(),
                ..*packet
            };
            self.evaluate_packet(FilterHook::Forward, packet, &Opening::Forwarding(range))?;
            self.evaluate_packet(FilterHook::Forward, &reversed, &Opening::Forwarding(range))?;
        }
        Ok(())
    }

    /// Records each chain that refuses `packet` as blocking `opening`. A chain gets one blockade
    /// per refusing rule.
    fn evaluate_packet(
        &mut self,
        hook: FilterHook,
        packet: &FirstPacket,
        opening: &Opening,
    ) -> netlink::Result<()> {
        for chain in packet_filter::refusing_chains(&mut self.nft, hook, packet)? {
            let is_certain = !chain.refusal.has_exceptions;
            match self.found.iter_mut().find(|found| found.chain == chain) {
                Some(found) => found.add_opening(opening),
                None => self.found.push(Blockade {
                    chain,
                    openings: vec![opening.clone()],
                    is_certain,
                    vpn_interfaces: self.vpn_interfaces.clone(),
                }),
            }
        }
        Ok(())
    }
}

impl Blockade {
    /// Describes the base chain the way iptables or nft would name it.
    pub fn chain(&self) -> String {
        self.chain.to_string()
    }

    pub fn is_of_firewalld(&self) -> bool {
        matches!(self.chain.filter(), Filter::Firewalld)
    }

    /// Whether the chain refuses the UDP traffic between nodes.
    pub fn separates_nodes(&self) -> bool {
        !self.node_ports().is_empty()
    }

    /// Whether the chain refuses UDP traffic that the path to `peer` depends on.
    pub fn separates_from(&self, peer: &Peer, config: &Config) -> bool {
        let unused: &[u16] = if peer.path == PeerPath::Wireguard {
            &[config.vxlan_port, config.probe_port]
        } else {
            &[config.wireguard_port]
        };
        self.node_ports().iter().any(|port| !unused.contains(port))
    }

    /// The UDP ports that the chain closes to other nodes.
    pub fn node_ports(&self) -> &[u16] {
        let ports = self.openings.iter().find_map(|opening| match opening {
            Opening::Ports {
                protocol: base::Protocol::Udp,
                ports,
                from: None,
            } => Some(ports.as_slice()),
            _ => None,
        });
        ports.unwrap_or_default()
    }

    /// Whether the chain refuses traffic between containers on different nodes.
    pub fn separates_containers(&self) -> bool {
        self.openings
            .iter()
            .any(|opening| matches!(opening, Opening::Forwarding(_)))
    }

    /// Whether the chain keeps `pod` from reaching one of the daemon's ports.
    pub fn closes_daemon_to(&self, pod: IpAddr) -> bool {
        self.openings.iter().any(|opening| matches!(opening, Opening::Ports { from: Some(range), .. } if range.contains(pod)))
    }

    /// Whether the cause is the policy of iptables' FORWARD chain, which a running daemon overrides
    /// for cluster traffic.
    pub fn is_opened_by_daemon(&self, config: &Config) -> bool {
        config.forward_rules && self.chain.is_forward_policy()
    }

    /// The commands that make the firewall accept the packets.
    pub fn commands(&self, config: &Config) -> Vec<String> {
        let mut refused = self.openings.clone();
        if config.admitted_networks().is_none() {
            for opening in &self.openings {
                if let Opening::Forwarding(to) = *opening {
                    refused.push(Opening::Access { from: None, to });
                }
            }
        }
        let each = refused.iter();
        let interfaces = self.vpn_interfaces.as_deref();
        let commands = match self.chain.filter() {
            Filter::Ufw => each
                .flat_map(|opening| opening.ufw_rules(interfaces))
                .map(|rule| format!("ufw {rule}"))
                .collect(),
            Filter::Firewalld => firewalld::commands(&refused, config.has_overlay_source()),
            Filter::Other(Program::Iptables(program)) => {
                let chain = self.chain.place_of_exception();
                each.flat_map(|opening| opening.iptables_commands(&program, chain))
                    .collect()
            }
            Filter::Other(Program::Nftables(chain)) => each
                .flat_map(|opening| opening.nft_commands(&chain))
                .collect(),
        };
        commands.into_iter().unique().collect()
    }

    /// Adds a refused opening. Ports with the same protocol and source are merged into one opening.
    fn add_opening(&mut self, new: &Opening) {
        if let Opening::Ports {
            protocol,
            ports,
            from,
        } = new
            && let Some(known) = self.ports_mut(*protocol, *from)
        {
            known.extend(ports);
            known.sort_unstable();
            known.dedup();
        } else if !self.openings.contains(new) {
            self.openings.push(new.clone());
        }
    }

    /// The refused ports that are already recorded for this protocol and source.
    fn ports_mut(
        &mut self,
        wanted_protocol: base::Protocol,
        wanted_from: Option<IpNetwork>,
    ) -> Option<&mut Vec<u16>> {
        self.openings.iter_mut().find_map(|opening| match opening {
            Opening::Ports {
                protocol,
                ports,
                from,
            } if *protocol == wanted_protocol && *from == wanted_from => Some(ports),
            _ => None,
        })
    }
}

/// Names the refusing rule, and the packets that the rule refuses.
impl fmt::Display for Blockade {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let verb = if self.is_certain {
            "drops or rejects"
        } else {
            "may drop or reject"
        };
        write!(
            f,
            "{} {verb} {}",
            self.chain.rule(),
            self.openings.iter().join("; ")
        )
    }
}
