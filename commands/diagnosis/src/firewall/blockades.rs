//! Evaluates the rules of other programs for the packets of each [`Opening`].

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use foreign_rules::{FilterHook, FirstPacket};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, nft};
use node_api::config::Config;
use node_api::status::Status;
use overlay_daemon::inspect;

use super::{Opening, openings};
use crate::packet_filter::{self, Filter, ForeignChain, Program, first_pod};

/// A chain of this host that refuses packets of the cluster.
#[derive(Clone, Debug)]
pub struct Blockade {
    chain: ForeignChain,
    /// What it refuses, with only the refused ports.
    pub openings: Vec<Opening>,
    /// False if a rule that cannot be evaluated may accept each of these packets.
    pub is_certain: bool,
}

/// The chains that refuse what the node needs. `status` supplies the addresses of the peers.
///
/// # Errors
/// If the rules cannot be read.
pub fn blockades(config: &Config, status: Option<&Status>) -> netlink::Result<Vec<Blockade>> {
    let mut evaluation = Evaluation {
        nft: nft::Handle::new()?,
        found: Vec::new(),
    };
    let mut route = Handle::new()?;
    // Without an uplink, the rules for any interface are evaluated.
    let uplink = inspect::uplink(&mut route, config).ok();
    let own = uplink.iter().flat_map(|uplink| &uplink.endpoints);
    let families: Vec<IpFamily> = own.map(|address| IpFamily::of(*address)).collect();
    let from_peers = packet_filter::packets_from_peers(&mut route, config, status);
    for opening in openings(config) {
        match &opening {
            Opening::Ports {
                from: Some(range), ..
            } => {
                evaluation.add_ports(&opening, first_pod(*range), Some(&config.bridge))?;
            }
            Opening::Ports { from: None, .. } => {
                for family in &families {
                    let input = uplink.as_ref().map(|uplink| &uplink.name);
                    evaluation.add_ports(&opening, peer_address(status, *family), input)?;
                }
            }
            Opening::Forwarding(range) => evaluation.add_forwarding(*range, &from_peers)?,
        }
    }
    // A cluster of Kubernetes can have unknown ranges.
    if config.cluster_cidrs.is_empty() {
        for range in status.iter().flat_map(|status| &status.pod_cidrs) {
            evaluation.add_forwarding(*range, &from_peers)?;
        }
    }
    Ok(evaluation.found)
}

/// The address of some peer, or else the unspecified one.
fn peer_address(status: Option<&Status>, family: IpFamily) -> IpAddr {
    let peers = status.iter().flat_map(|status| status.peers.values());
    let mut endpoints = peers.filter_map(|peer| peer.endpoint);
    endpoints
        .find(|address| IpFamily::of(*address) == family)
        .unwrap_or(unspecified(family))
}

fn unspecified(family: IpFamily) -> IpAddr {
    family.choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into())
}

struct Evaluation {
    nft: nft::Handle,
    found: Vec<Blockade>,
}

impl Evaluation {
    fn add_ports(
        &mut self,
        opening: &Opening,
        source: IpAddr,
        input: Option<&String>,
    ) -> netlink::Result<()> {
        let Opening::Ports {
            protocol,
            ports,
            from,
        } = opening
        else {
            return Ok(());
        };
        for port in ports {
            let packet = FirstPacket {
                source,
                destination: unspecified(IpFamily::of(source)),
                input: input.cloned(),
                output: None,
                protocol: protocol.number(),
                port: Some(*port),
            };
            let refused = Opening::Ports {
                protocol: *protocol,
                ports: vec![*port],
                from: *from,
            };
            self.add(FilterHook::Prerouting, &packet, &refused)?;
            self.add(FilterHook::Input, &packet, &refused)?;
        }
        Ok(())
    }

    fn add_forwarding(
        &mut self,
        range: IpNetwork,
        from_peers: &[FirstPacket],
    ) -> netlink::Result<()> {
        for packet in from_peers
            .iter()
            .filter(|packet| range.contains(packet.destination))
        {
            let reversed = FirstPacket {
                source: packet.destination,
                destination: packet.source,
                input: packet.output.clone(),
                output: packet.input.clone(),
                ..*packet
            };
            self.add(FilterHook::Forward, packet, &Opening::Forwarding(range))?;
            self.add(FilterHook::Forward, &reversed, &Opening::Forwarding(range))?;
        }
        Ok(())
    }

    /// Records the chains that refuse the packet. A chain has one entry for each refusing rule.
    fn add(
        &mut self,
        hook: FilterHook,
        packet: &FirstPacket,
        opening: &Opening,
    ) -> netlink::Result<()> {
        for chain in packet_filter::refusing_chains(&mut self.nft, hook, packet)? {
            let is_certain = !chain.refusal.has_exceptions;
            match self.found.iter_mut().find(|found| found.chain == chain) {
                Some(found) => found.add(opening),
                None => self.found.push(Blockade {
                    chain,
                    openings: vec![opening.clone()],
                    is_certain,
                }),
            }
        }
        Ok(())
    }
}

impl Blockade {
    /// The base chain, in the terms of its program.
    pub fn chain(&self) -> String {
        self.chain.to_string()
    }

    /// Whether it refuses the datagrams by which nodes reach each other.
    pub fn separates_nodes(&self) -> bool {
        let is_between_nodes = |opening: &Opening| {
            matches!(
                opening,
                Opening::Ports {
                    protocol: base::Protocol::Udp,
                    from: None,
                    ..
                }
            )
        };
        self.openings.iter().any(is_between_nodes)
    }

    /// Whether it refuses the packets that containers of different nodes exchange.
    pub fn separates_containers(&self) -> bool {
        self.openings
            .iter()
            .any(|opening| matches!(opening, Opening::Forwarding(_)))
    }

    /// Whether it is the policy of the iptables chain FORWARD, which a running daemon overrides for the cluster.
    pub fn is_opened_by_daemon(&self, config: &Config) -> bool {
        config.forward_rules && self.chain.is_forward_policy()
    }

    /// The commands that make the firewall accept the packets.
    pub fn commands(&self) -> Vec<String> {
        let of_opening = |opening: &Opening| match self.chain.filter() {
            Filter::Ufw => opening
                .ufw_rules()
                .iter()
                .map(|rule| format!("ufw {rule}"))
                .collect(),
            Filter::Firewalld => {
                let runtime = opening.firewalld_commands().into_iter();
                runtime
                    .flat_map(|command| [format!("{command} --permanent"), command])
                    .collect()
            }
            Filter::Other(Program::Iptables(program)) => {
                opening.iptables_commands(&program, &self.chain.name)
            }
            Filter::Other(Program::Nftables(chain)) => opening.nft_commands(&chain),
        };
        self.openings.iter().flat_map(of_opening).unique().collect()
    }

    fn add(&mut self, new: &Opening) {
        for opening in &mut self.openings {
            if let (
                Opening::Ports {
                    protocol,
                    ports,
                    from,
                },
                Opening::Ports {
                    protocol: new_protocol,
                    ports: more,
                    from: new_from,
                },
            ) = (opening, new)
                && protocol == new_protocol
                && from == new_from
            {
                *ports = ports.iter().chain(more).copied().sorted().dedup().collect();
                return;
            }
        }
        if !self.openings.contains(new) {
            self.openings.push(new.clone());
        }
    }
}

/// The refusing rule, and what it refuses.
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
