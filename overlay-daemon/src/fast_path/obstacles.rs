//! Decides whether something on this node must see each packet of a connection.
//!
//! [`ObstacleFinder::refresh`] keeps a copy of the host's rules and queueing disciplines. nftables
//! is reread when its generation changes; everything else has no change notifications and is
//! polled. The examinations work on that copy.

mod node;

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use foreign_rules::{Interface, PacketFlow, PacketRule, Role, Ruleset, UDP, has_legacy_ebtables};
use itertools::Itertools;
use netlink::conntrack::{Connection, Tracked};
use netlink::{Handle, nft, sysctl, xfrm};
use nix::net::if_::if_indextoname;
use node_api::config::{Config, FastPath};
use node_api::names::DEVICES;
use node_api::tunnels::EncryptionMode;
use node_host::forwarding::bridge_netfilter;

use super::dns_clients::DnsClients;
use super::maps::{End, Ends, Forwarding, Transmission};
use super::obstacle::{Obstacle, programs};
use super::padding;
use super::queues::{self, Qdiscs};
use super::shortcut;
use super::shortcut_maps::ShortcutConfig;
use super::throttle::Throttle;
use crate::system::pod_links::recorded_gate_programs;
use crate::system::tcx::TcxHook;

/// The minimum interval for polling state that has no change notifications.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a poll, as a multiple of its CPU time, so that large rulesets don't hog the CPU.
const POLL_PAUSE: u32 = 200;
/// Like [`POLL_PAUSE`], but for reading nftables and examining the shortcut.
const SHORT_PAUSE: u32 = 20;
/// The minimum time between two examinations of the shortcut.
const MIN_SHORTCUT_INTERVAL: Duration = Duration::from_millis(400);

/// Finds obstacles, using a copy of this node's rules and bridge state.
pub struct ObstacleFinder {
    route: Handle,
    nft: nft::Handle,
    rules: Ruleset,
    bridge: Interface,
    qdiscs: Qdiscs,
    vxlan_port: u16,
    has_encryption: bool,
    /// Whether ebtables-legacy rules and XDP programs count as obstacles. We cannot inspect what
    /// they do.
    avoids_opaque_filters: bool,
    /// The links of the pods that were found to have no XDP program since the last poll.
    pods_without_xdp: BTreeSet<u32>,
    /// The UDP ports of the guard `overlay_ports`. Unlike our other rules, it depends on the
    /// content of a packet.
    guarded_ports: Vec<u16>,
    dns_clients: DnsClients,
    /// The nftables generation at which the rules were read.
    generation: Option<u32>,
    nftables_throttle: Throttle,
    poll_throttle: Throttle,
    shortcut_throttle: Throttle,
    /// Incremented whenever `rules` changes.
    revision: u64,
    /// Like `revision`, for iptables-legacy alone.
    legacy_revision: u64,
    /// The rule that needs frames to cross the bridge, with the revision at which it was sought.
    bridge_rule: (u64, Option<PacketRule>),
    own_tables: Vec<&'static str>,
    /// Why the last nftables read failed.
    from_nftables: Option<Obstacle>,
    /// The obstacle that the last poll found, or why it failed.
    from_poll: Option<Obstacle>,
}

/// The finding that a connection has no obstacle. It is valid until the rules or links change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffloadVerdict {
    /// The revision of the rules.
    pub revision: u64,
    /// The links for the original direction, then for the replies.
    pub ends: [Ends; 2],
    /// How the programs must forward the packets, in the same order.
    pub forwarding: [Forwarding; 2],
}

/// The links of one direction of a connection, as rules see them.
struct Interfaces {
    from: Interface,
    to: Interface,
}

impl ObstacleFinder {
    /// Opens the sockets. nftables tables named in `own_tables` are not evaluated.
    pub fn new(
        config: &Config,
        mode: EncryptionMode,
        own_tables: Vec<&'static str>,
        dns_clients: DnsClients,
    ) -> netlink::Result<Self> {
        Ok(Self {
            route: Handle::new()?,
            nft: nft::Handle::new()?,
            rules: Ruleset::new(own_tables.clone())?,
            bridge: Interface {
                name: config.bridge.clone(),
                ..Interface::default()
            },
            qdiscs: Qdiscs::default(),
            vxlan_port: config.vxlan_port,
            has_encryption: mode.has_tunnels(),
            avoids_opaque_filters: config.fast_path == FastPath::Auto,
            pods_without_xdp: BTreeSet::new(),
            guarded_ports: mode
                .guarded_ports(config)
                .into_iter()
                .map(|(_, port)| port)
                .collect(),
            dns_clients,
            generation: None,
            nftables_throttle: Throttle::new(Duration::ZERO, SHORT_PAUSE),
            poll_throttle: Throttle::new(MIN_POLL_INTERVAL, POLL_PAUSE),
            shortcut_throttle: Throttle::new(MIN_SHORTCUT_INTERVAL, SHORT_PAUSE),
            revision: 0,
            legacy_revision: 0,
            bridge_rule: (0, None),
            own_tables,
            from_nftables: None,
            from_poll: None,
        })
    }

    /// Rereads whatever has changed. Returns false if nftables has changed but the throttle does
    /// not allow another read yet.
    pub fn refresh(&mut self) -> bool {
        if let Some(start) = self.poll_throttle.start() {
            self.from_poll = self.poll().err();
            self.poll_throttle.finish(start);
        }
        // An unreadable generation counts as a change. If nftables fails as a whole, the read below
        // reports that.
        let generation = self.nft.generation().ok();
        if generation.is_some() && generation == self.generation {
            return true;
        }
        let Some(start) = self.nftables_throttle.start() else {
            return false;
        };
        match self.rules.read_nftables() {
            Ok(()) => {
                self.from_nftables = None;
                self.generation = generation;
            }
            Err(error) => {
                self.from_nftables = Some(error.into());
                self.generation = None;
            }
        }
        self.revision += 1;
        self.nftables_throttle.finish(start);
        true
    }

    /// A number that changes whenever iptables-legacy does.
    pub fn legacy_revision(&self) -> u64 {
        self.legacy_revision
    }

    /// The names of Heddle's nftables tables.
    pub fn own_tables(&self) -> &[&'static str] {
        &self.own_tables
    }

    /// Whether frames between two pods bypass the IP hooks, and with them conntrack. `address`
    /// selects the family.
    pub fn is_bridge_untracked(&self, address: IpAddr) -> bool {
        let is_off = match sysctl::get(bridge_netfilter(address)) {
            Ok(value) => value == "0",
            // br_netfilter is not loaded, so the bridge's own option has no effect either.
            Err(error) => return error.is_not_found(),
        };
        let option = IpFamily::of(address).choose("nf_call_iptables", "nf_call_ip6tables");
        let path = format!("/sys/class/net/{}/bridge/{option}", self.bridge.name);
        is_off && fs::read_to_string(path).is_ok_and(|value| value.trim() == "0")
    }

    /// Reads iptables-legacy, the bridge, IPsec and the queueing disciplines. An error is an
    /// obstacle that affects all connections.
    fn poll(&mut self) -> Result<(), Obstacle> {
        let has_changed = self.rules.read_legacy()?;
        if has_changed {
            self.revision += 1;
            self.legacy_revision += 1;
        }
        // The bridge is missing until the first pod is added. No link has the index 0.
        let bridge = self.route.link(&self.bridge.name)?;
        self.bridge.index = bridge.as_ref().map_or(0, |bridge| bridge.index);
        self.pods_without_xdp.clear();
        if self.avoids_opaque_filters && has_legacy_ebtables()? {
            return Err(Obstacle::Ebtables);
        }
        if self.avoids_opaque_filters && bridge.as_ref().is_some_and(|bridge| bridge.has_xdp) {
            return Err(Obstacle::Xdp(self.bridge.name.clone()));
        }
        // The programs would take packets past the check that they have arrived encrypted.
        if xfrm::has_policies()? {
            return Err(Obstacle::Ipsec);
        }
        self.qdiscs = Qdiscs::read(&mut self.route)?;
        self.check_bridge(
            &bridge
                .as_ref()
                .map(recorded_gate_programs)
                .unwrap_or_default(),
        )
    }

    /// Fails if something on the bridge must see the packets, or moves them off the CPU on which
    /// they arrived.
    fn check_bridge(&mut self, own_programs: &[u32]) -> Result<(), Obstacle> {
        let Interface { index, name, .. } = &self.bridge;
        if self.qdiscs.are_in_use(&mut self.route, *index)? {
            return Err(Obstacle::BridgeQueue(name.clone()));
        }
        queues::check_steering(name)?;
        for hook in [TcxHook::Ingress, TcxHook::Egress] {
            if !programs(*index, name, hook)?
                .iter()
                .all(|id| own_programs.contains(id))
            {
                return Err(Obstacle::Program(name.clone()));
            }
        }
        Ok(())
    }

    /// What keeps all connections of the node on the slow path, according to the last refresh.
    fn node_obstacle(&self) -> Option<&Obstacle> {
        self.from_nftables.as_ref().or(self.from_poll.as_ref())
    }

    /// Examines the shortcut past the VXLAN devices. Returns `None` if it is too early to do so
    /// again.
    pub fn examine_shortcut(&mut self) -> Option<Result<ShortcutConfig, Obstacle>> {
        let start = self.shortcut_throttle.start()?;
        if self.has_encryption {
            self.shortcut_throttle.finish(start);
            return Some(Err(Obstacle::Encryption));
        }
        if let Some(obstacle) = self.node_obstacle() {
            // Nothing was read, so no pause follows.
            return Some(Err(obstacle.clone()));
        }
        let shortcut = shortcut::examine(
            &mut self.route,
            &mut self.rules,
            &self.qdiscs,
            self.vxlan_port,
        );
        self.shortcut_throttle.finish(start);
        Some(shortcut)
    }

    /// Looks for a rule or setting that must see each packet of a connection. `ends` has the links
    /// for `connection.original` first, even if the conntrack entry has the directions the other
    /// way round. `entry` is `None` if the connection is untracked. If `earlier` is still valid,
    /// the rules are not checked again.
    pub fn examine_connection(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: [Ends; 2],
        earlier: Option<OffloadVerdict>,
    ) -> Result<OffloadVerdict, Obstacle> {
        if let Some(obstacle) = self.node_obstacle() {
            return Err(obstacle.clone());
        }
        if let Some(entry) = entry {
            self.check_entry(entry)?;
        }
        self.check_ports(entry.map_or(connection, |entry| &entry.connection))?;
        let links = [self.interfaces(ends[0])?, self.interfaces(ends[1])?];
        for Interfaces { from, .. } in &links {
            // Any tcx program after ours would miss the packets; the count includes our own. On a
            // pod's link (a bridge port), our program is a filter, and runs after all tcx programs
            // anyway.
            if !from.is_port && programs(from.index, &from.name, TcxHook::Ingress)?.len() > 1 {
                return Err(Obstacle::Program(from.name.clone()));
            }
            if from.is_port && self.avoids_opaque_filters {
                self.check_xdp(from)?;
            }
        }
        let verdict = OffloadVerdict {
            revision: self.revision,
            ends,
            // A direction's destination after NAT is the source of the opposite direction.
            forwarding: [
                self.forwarding(&links[0], connection.reply.source)?,
                self.forwarding(&links[1], connection.original.source)?,
            ],
        };
        if earlier != Some(verdict) {
            let role = match entry {
                None => Role::Bridged,
                Some(_) if connection.reply == connection.original.reversed() => Role::Forwarded,
                Some(_) => Role::Translated,
            };
            self.check_rules(connection, &links, role)?;
        }
        Ok(verdict)
    }

    /// Fails if the pod behind this port has an XDP program. Generic XDP skips redirected packets
    /// (`netif_receive_generic_xdp` in net/core/dev.c).
    fn check_xdp(&mut self, port: &Interface) -> Result<(), Obstacle> {
        if self.pods_without_xdp.contains(&port.index) {
            return Ok(());
        }
        if let Some(link) = self.route.link_by_index(port.index)?
            && self.route.peer(&link)?.is_some_and(|peer| peer.has_xdp)
        {
            return Err(Obstacle::Xdp(format!("the peer of {}", port.name)));
        }
        self.pods_without_xdp.insert(port.index);
        Ok(())
    }

    /// Fails if the conntrack entry shows that something needs all packets of its connection.
    fn check_entry(&self, entry: &Tracked) -> Result<(), Obstacle> {
        let Connection {
            original, reply, ..
        } = entry.connection;
        if entry.is_counted {
            return Err(Obstacle::Accounting);
        }
        if let Some(helper) = &entry.helper {
            return Err(Obstacle::Helper(helper.clone()));
        }
        // IPVS changes the entry without NAT (`ip_vs_update_conntrack`,
        // net/netfilter/ipvs/ip_vs_nfct.c).
        if original.destination != reply.source && !entry.has_destination_nat {
            return Err(Obstacle::Ipvs);
        }
        if let Some(name) = self.rules.timeout_policy() {
            return Err(Obstacle::TimeoutPolicy(name.to_owned()));
        }
        Ok(())
    }

    /// Fails if the connection uses a port on which one of our own rules must inspect every packet.
    fn check_ports(&self, connection: &Connection) -> Result<(), Obstacle> {
        if self.dns_clients.are_queries(&connection.original) {
            return Err(Obstacle::DomainNames);
        }
        let directions = [connection.original, connection.reply];
        let ports = directions.map(|packets| [packets.source_port, packets.destination_port]);
        let mut ports = ports.into_iter().flatten();
        match ports.find(|port| self.guarded_ports.contains(port)) {
            Some(port) if connection.protocol == UDP => Err(Obstacle::Guard(port)),
            _ => Ok(()),
        }
    }

    /// Fails if one of the host's rules must see each packet, in either direction and at any stage
    /// of NAT.
    fn check_rules(
        &mut self,
        connection: &Connection,
        links: &[Interfaces; 2],
        role: Role,
    ) -> Result<(), Obstacle> {
        let Connection {
            protocol,
            original,
            reply,
        } = *connection;
        for (arriving, answer, Interfaces { from, to }) in
            [(original, reply, &links[0]), (reply, original, &links[1])]
        {
            // The packets as they arrive, after destination NAT, and after source NAT.
            let leaving = answer.reversed();
            let stages = [arriving, arriving.routed(&leaving), leaving];
            for packets in stages.into_iter().dedup() {
                let flow = PacketFlow {
                    protocol,
                    packets,
                    is_reply: arriving != original,
                    role,
                    from,
                    to,
                    bridge: &self.bridge,
                };
                if let Some(rule) = self.rules.packet_rule(&flow)? {
                    return Err(Obstacle::Rule(rule));
                }
            }
        }
        Ok(())
    }

    fn forwarding(
        &mut self,
        links: &Interfaces,
        destination: IpAddr,
    ) -> netlink::Result<Forwarding> {
        Ok(Forwarding {
            transmission: self.transmission(&links.from),
            length_limit: padding::length_limit(&mut self.route, &links.to, destination)?,
        })
    }

    /// How the programs must forward packets that arrive on a link. If the host has a shaper, a
    /// pod's packets are cloned, so that they don't fill their socket's send buffer while queued.
    /// Multi-segment packets from a VXLAN device are not forwarded, because the device leaves them
    /// in a state that only the slow path corrects.
    fn transmission(&self, from: &Interface) -> Transmission {
        if from.is_port && self.qdiscs.has_shaper {
            Transmission::Clone
        } else if DEVICES.contains(&from.name.as_str()) {
            Transmission::SingleSegments
        } else {
            Transmission::Original
        }
    }

    fn interfaces(&mut self, ends: Ends) -> netlink::Result<Interfaces> {
        Ok(Interfaces {
            from: self.interface(ends.from)?,
            to: self.interface(ends.to)?,
        })
    }

    /// The link at one end of a path, as rules see it. A link that has been deleted has an empty
    /// name.
    fn interface(&mut self, end: End) -> netlink::Result<Interface> {
        let name = match if_indextoname(end.index) {
            Ok(name) if !name.is_empty() => name.to_string_lossy().into_owned(),
            // nix 0.31 returns an empty name on any failure. Netlink is slower, but distinguishes a
            // deleted link from an error.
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
