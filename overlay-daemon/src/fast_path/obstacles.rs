//! Decides whether something on this node must see each packet of a connection.

use std::time::Duration;

use foreign_rules::{Interface, PacketRule, Passage, Role, Ruleset, UDP};
use itertools::Itertools;
use netlink::conntrack::{Connection, Tracked};
use netlink::{Handle, nft, xfrm};
use nix::net::if_::if_indextoname;
use node_api::config::Config;

use super::dns_clients::DnsClients;
use super::maps::{End, Ends, Transmission};
use super::pace::Pace;
use super::permit::Permit;
use super::queues::{self, Qdiscs};
use super::shortcut::{self, ShortcutObstacle};
use crate::system::ebpf::{TcxHook, tcx_programs};

/// The minimum time between two reads of what the kernel reports no changes of.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After a read, the next one waits for this multiple of its CPU time, so that large rulesets do not occupy the CPU.
const POLL_PAUSE: u32 = 200;
const NFTABLES_PAUSE: u32 = 20;
const MIN_PERMIT_INTERVAL: Duration = Duration::from_millis(400);

/// Why a connection stays on the slow path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("{0}")]
    Rule(PacketRule),
    #[error("connection tracking counts their bytes (net.netfilter.nf_conntrack_acct)")]
    Accounting,
    #[error("the connection helper {0:?} reads their packets")]
    Helper(String),
    #[error("the bridge {0} has a queueing discipline")]
    BridgeQueue(String),
    #[error("the bridge {0} has receive packet steering (RPS)")]
    BridgeSteering(String),
    #[error("the host has IPsec policies")]
    Ipsec,
    #[error("another eBPF program is attached to {0} by tcx")]
    Program(String),
    #[error("IPVS counts their packets")]
    Ipvs,
    #[error("a rule with domainNames needs their DNS answers")]
    DomainNames,
    #[error("the guard overlay_ports reads each datagram to port {0}")]
    Guard(u16),
    #[error("the timeout policy {0:?} of nftables may apply to their conntrack entries")]
    TimeoutPolicy(String),
    #[error("{0}")]
    Unreadable(String),
}

impl From<netlink::Error> for Obstacle {
    fn from(error: netlink::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

/// The rules and the bridge of this node.
pub struct Obstacles {
    route: Handle,
    nft: nft::Handle,
    rules: Ruleset,
    bridge: Interface,
    qdiscs: Qdiscs,
    vxlan_port: u16,
    /// Unlike our other rules, those for these UDP ports depend on the content of a packet.
    guarded_ports: Vec<u16>,
    dns_clients: DnsClients,
    /// The generation of nftables when the rules were read.
    generation: Option<u32>,
    reads: Pace,
    polls: Pace,
    permits: Pace,
    /// Increases with each change of the rules.
    revision: u64,
    /// Why the last read of nftables has failed. It keeps all connections on the slow path, as does `from_poll`.
    from_read: Option<Obstacle>,
    from_poll: Option<Obstacle>,
}

/// The rules and links with which a connection was found to have no obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clearance {
    revision: u64,
    /// Of the original direction and of the replies.
    pub ends: [Ends; 2],
    pub transmissions: [Transmission; 2],
}

impl Obstacles {
    /// `own_tables` are not evaluated.
    pub fn new(
        config: &Config,
        own_tables: Vec<&'static str>,
        dns_clients: DnsClients,
    ) -> netlink::Result<Self> {
        Ok(Self {
            route: Handle::new()?,
            nft: nft::Handle::new()?,
            rules: Ruleset::new(own_tables)?,
            bridge: Interface {
                name: config.bridge.clone(),
                ..Interface::default()
            },
            qdiscs: Qdiscs::default(),
            vxlan_port: config.vxlan_port,
            guarded_ports: config
                .guarded_ports()
                .into_iter()
                .map(|(_, port)| port)
                .collect(),
            dns_clients,
            generation: None,
            reads: Pace::new(Duration::ZERO, NFTABLES_PAUSE),
            polls: Pace::new(MIN_POLL_INTERVAL, POLL_PAUSE),
            permits: Pace::new(MIN_PERMIT_INTERVAL, NFTABLES_PAUSE),
            revision: 0,
            from_read: None,
            from_poll: None,
        })
    }

    /// Reads what has changed. Returns false if nftables has changed, but must not be read again yet.
    pub fn refresh(&mut self) -> bool {
        if let Some(start) = self.polls.start() {
            self.from_poll = self.poll().err();
            self.polls.finish(start);
        }
        let generation = self.nft.generation().ok();
        if generation.is_some() && generation == self.generation {
            return true;
        }
        let Some(start) = self.reads.start() else {
            return false;
        };
        self.from_read = self.rules.read_nftables().err().map(Obstacle::from);
        self.generation = generation.filter(|_| self.from_read.is_none());
        self.revision += 1;
        self.reads.finish(start);
        true
    }

    fn poll(&mut self) -> Result<(), Obstacle> {
        self.revision += u64::from(self.rules.read_legacy()?);
        self.bridge.index = self
            .route
            .link(&self.bridge.name)?
            .map_or(0, |bridge| bridge.index);
        // The programs would take packets past the check that they have arrived encrypted.
        if xfrm::has_policies()? {
            return Err(Obstacle::Ipsec);
        }
        self.qdiscs = Qdiscs::read(&mut self.route)?;
        self.check_bridge()
    }

    /// Fails if something must see the packets on the bridge, or moves them to another CPU than that which has seen them arrive.
    fn check_bridge(&self) -> Result<(), Obstacle> {
        let Interface { index, name, .. } = &self.bridge;
        if self.qdiscs.are_on(*index) {
            return Err(Obstacle::BridgeQueue(name.clone()));
        }
        let has_steering = queues::has_steering(name).map_err(|error| {
            Obstacle::Unreadable(format!("cannot read the receive queue of {name}: {error}"))
        })?;
        if has_steering {
            return Err(Obstacle::BridgeSteering(name.clone()));
        }
        for hook in [TcxHook::Ingress, TcxHook::Egress] {
            if count_programs(&self.bridge, hook)? > 0 {
                return Err(Obstacle::Program(name.clone()));
            }
        }
        Ok(())
    }

    /// Examines the shortcut past the VXLAN devices; `None` if it is too early for another examination.
    pub fn examine_shortcut(&mut self) -> Option<Result<Permit, ShortcutObstacle>> {
        let start = self.permits.start()?;
        if let Some(obstacle) = self.from_read.as_ref().or(self.from_poll.as_ref()) {
            return Some(Err(ShortcutObstacle::OfNode(obstacle.to_string())));
        }
        let permit = shortcut::examine(
            &mut self.route,
            &mut self.rules,
            &self.qdiscs,
            self.vxlan_port,
        );
        self.permits.finish(start);
        Some(permit)
    }

    fn transmission(&self, from: &Interface) -> Transmission {
        if from.is_port && self.qdiscs.has_shaper {
            Transmission::Clone
        } else {
            Transmission::Original
        }
    }

    fn of_entry(&self, entry: &Tracked) -> Option<Obstacle> {
        let Connection {
            protocol,
            original,
            reply,
        } = entry.connection;
        let ports = [original, reply]
            .into_iter()
            .flat_map(|packets| [packets.source_port, packets.destination_port]);
        // IPVS changes the entry without NAT (`ip_vs_update_conntrack`, net/netfilter/ipvs/ip_vs_nfct.c).
        let is_of_ipvs = original.destination != reply.source && !entry.has_destination_nat;
        (entry.is_counted.then_some(Obstacle::Accounting))
            .or_else(|| entry.helper.clone().map(Obstacle::Helper))
            .or_else(|| is_of_ipvs.then_some(Obstacle::Ipvs))
            .or_else(|| {
                self.dns_clients
                    .send(&original)
                    .then_some(Obstacle::DomainNames)
            })
            .or_else(|| {
                ports
                    .filter(|_| protocol == UDP)
                    .find(|port| self.guarded_ports.contains(port))
                    .map(Obstacle::Guard)
            })
            .or_else(|| {
                self.rules
                    .timeout_policy()
                    .map(|name| Obstacle::TimeoutPolicy(name.to_owned()))
            })
    }

    /// Examines a connection. `entry` may be the reply tuple. Reuses `earlier` while it is valid.
    pub fn clear(
        &mut self,
        connection: &Connection,
        entry: &Tracked,
        ends: [Ends; 2],
        earlier: Option<Clearance>,
    ) -> Result<Clearance, Obstacle> {
        if let Some(obstacle) = self.from_read.as_ref().or(self.from_poll.as_ref()) {
            return Err(obstacle.clone());
        }
        if let Some(obstacle) = self.of_entry(entry) {
            return Err(obstacle);
        }
        let links = [self.interfaces(ends[0])?, self.interfaces(ends[1])?];
        // A program that follows ours would miss the packets. On the links of pods, ours is a filter, which runs after all of them.
        for (from, _) in &links {
            if !from.is_port && count_programs(from, TcxHook::Ingress)? > 1 {
                return Err(Obstacle::Program(from.name.clone()));
            }
        }
        let clearance = Clearance {
            revision: self.revision,
            ends,
            transmissions: links.each_ref().map(|(from, _)| self.transmission(from)),
        };
        if earlier == Some(clearance) {
            return Ok(clearance);
        }
        let Connection {
            protocol,
            original,
            reply,
        } = *connection;
        let role = if reply == original.reversed() {
            Role::Forwarded
        } else {
            Role::Translated
        };
        for ((arriving, answer), (from, to)) in [(original, reply), (reply, original)]
            .into_iter()
            .zip(&links)
        {
            let leaving = answer.reversed();
            for packets in [arriving, arriving.routed(&leaving), leaving]
                .into_iter()
                .dedup()
            {
                let passage = Passage {
                    protocol,
                    packets,
                    is_reply: arriving != original,
                    role,
                    from,
                    to,
                    bridge: &self.bridge,
                };
                if let Some(rule) = self.rules.packet_rule(&passage)? {
                    return Err(Obstacle::Rule(rule));
                }
            }
        }
        Ok(clearance)
    }

    fn interfaces(&mut self, ends: Ends) -> netlink::Result<(Interface, Interface)> {
        Ok((self.interface(ends.from)?, self.interface(ends.to)?))
    }

    /// The link at one end of a way, as rules see it. A link that has been deleted has an empty name.
    fn interface(&mut self, end: End) -> netlink::Result<Interface> {
        let name = match if_indextoname(end.index) {
            Ok(name) if !name.is_empty() => name.to_string_lossy().into_owned(),
            // nix 0.31 returns an empty name after any failure. Netlink is slower, but tells a deleted link from an error.
            _ => {
                let link = self.route.link_by_index(end.index)?;
                link.map_or_else(String::new, |link| link.name)
            }
        };
        Ok(Interface {
            index: end.index,
            name,
            is_port: end.is_pod,
        })
    }
}

/// The number of tcx programs at a hook of a link. A failed query is an obstacle.
fn count_programs(link: &Interface, hook: TcxHook) -> Result<u32, Obstacle> {
    tcx_programs(link.index, hook).map_err(|error| {
        let name = &link.name;
        Obstacle::Unreadable(format!("cannot list the eBPF programs of {name}: {error}"))
    })
}
