//! Reads the local pods from the kernel: their sources from the source check, their published ports
//! from `portmap`, and their links.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cni_plugins::{disconnection, published_targets};
use itertools::Itertools;
use netlink::tc::Direction;
use netlink::{Event, Handle, Link, nft};
use node_api::config::{Config, FastPath};
use node_host::source_check;

use super::AttachedLinks;
use crate::fast_path::member_maps::{LocalPod, Port};
use crate::fast_path::members::SharedMembers;
use crate::fast_path::obstacle::Obstacle;
use crate::fast_path::programs::LinkKind;
use crate::fast_path::throttle::Throttle;
use crate::system::ebpf::kernel_is_at_least;
use crate::system::pod_links::is_own_filter;
use crate::system::tcx::{TcxHook, tcx_programs};

/// The shortest time between two inspections of all pods, for the changes that cause no event.
const MIN_INSPECTION_INTERVAL: Duration = Duration::from_secs(1);
/// That time as a multiple of an inspection's CPU time. An idle host has to pay it, too.
const INSPECTION_PAUSE: u32 = 1000;

pub struct Pods {
    bridge_name: String,
    /// Whether the programs deliver packets to the pods, as well as take packets from them.
    has_open_pairs: bool,
    avoids_xdp: bool,
    route: Handle,
    nft: nft::Handle,
    attached: Arc<AttachedLinks>,
    /// The attached links that have not changed since they were read.
    links: HashMap<u32, (Link, Delivery)>,
    /// The generation of nftables at the last read, and its outcome. `None` after a change.
    last_read: Option<(u32, Result<Link, Obstacle>)>,
    /// The published ports, as last read. They are kept while their table is missing, because the
    /// source check returns first after a flush.
    published: BTreeMap<IpAddr, BTreeSet<Port>>,
    inspections: Throttle,
    /// Incremented whenever pods are read because of a change.
    revision: u64,
}

/// How the programs may deliver packets to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    IntoPod,
    /// Something on the host's end of the link must see them.
    ToPort,
    /// Generic XDP in the pod would miss redirected packets.
    Never,
}

impl Pods {
    pub fn new(config: &Config, has_open_pairs: bool) -> netlink::Result<Self> {
        Ok(Self {
            bridge_name: config.bridge.clone(),
            has_open_pairs,
            avoids_xdp: config.fast_path == FastPath::Auto,
            route: Handle::new()?,
            nft: nft::Handle::new()?,
            attached: Arc::default(),
            links: HashMap::new(),
            last_read: None,
            published: BTreeMap::new(),
            inspections: Throttle::new(MIN_INSPECTION_INTERVAL, INSPECTION_PAUSE),
            revision: 0,
        })
    }

    pub fn note(&mut self, event: Event) {
        match event {
            Event::Link(index) => {
                self.links.remove(&index);
            }
            Event::Overrun => self.links.clear(),
            _ => return,
        }
        self.last_read = None;
    }

    /// Brings the pods in `members` up to date, and returns the bridge.
    pub fn update(
        &mut self,
        attached: &Arc<AttachedLinks>,
        members: &SharedMembers,
    ) -> Result<Link, Obstacle> {
        let generation = self.nft.generation()?;
        let unchanged = self
            .last_read
            .take()
            .filter(|(last, _)| *last == generation && Arc::ptr_eq(attached, &self.attached));
        let inspection = self.inspections.start().filter(|_| self.has_open_pairs);
        let outcome = match unchanged {
            Some((_, outcome)) if inspection.is_none() || !self.has_other_deliveries()? => outcome,
            _ => {
                self.attached = Arc::clone(attached);
                self.revision += 1;
                self.read(members)
            }
        };
        if let Some(start) = inspection {
            self.inspections.finish(start);
        }
        if !matches!(outcome, Err(Obstacle::Unreadable(_))) {
            self.last_read = Some((generation, outcome.clone()));
        }
        outcome
    }

    /// A number that changes whenever the pods or links may have.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The links that have the programs.
    pub fn links(&self) -> impl Iterator<Item = (&Link, LinkKind)> {
        let attached = self.attached.iter();
        attached.filter_map(|(index, kind)| Some((&self.links.get(index)?.0, *kind)))
    }

    /// Inspects the pods for programs, whose arrival causes no event. Returns whether any changed.
    fn has_other_deliveries(&mut self) -> Result<bool, Obstacle> {
        let known = std::mem::take(&mut self.links);
        let count = known.len();
        for (index, (link, delivery)) in known {
            if self.delivery(&link)? == delivery {
                self.links.insert(index, (link, delivery));
            }
        }
        Ok(self.links.len() < count)
    }

    fn read(&mut self, members: &SharedMembers) -> Result<Link, Obstacle> {
        let attached = Arc::clone(&self.attached);
        self.links.retain(|index, _| attached.contains_key(index));
        for &index in attached.keys() {
            if !self.links.contains_key(&index)
                && let Some(link) = self.route.link_by_index(index)?
            {
                let delivery = self.delivery(&link)?;
                self.links.insert(index, (link, delivery));
            }
        }
        let bridge = self.route.link(&self.bridge_name)?;
        let is_plain =
            |bridge: &Link| bridge.up && bridge.bridge.is_some_and(|it| !it.vlan_filtering);
        let bridge = bridge
            .filter(is_plain)
            .ok_or_else(|| Obstacle::Bridge(self.bridge_name.clone()))?;
        // The plugin has disconnected a container while the daemon did not answer.
        if self.nft.has_table(disconnection::TABLE)? {
            return Err(Obstacle::NoNetworkRules);
        }
        let pods = self.read_pods(&bridge)?;
        let is_empty = pods.is_empty();
        members.lock().set_pods(pods);
        if is_empty {
            return Err(Obstacle::NoSourceCheck);
        }
        Ok(bridge)
    }

    fn read_pods(&mut self, bridge: &Link) -> netlink::Result<BTreeMap<IpAddr, LocalPod>> {
        if self.has_open_pairs
            && let Some(targets) = published_targets(&mut self.nft)?
        {
            self.published.clear();
            for (protocol, target) in targets {
                let ports = self.published.entry(target.ip()).or_default();
                ports.insert((protocol, target.port()));
            }
        }
        let ports: HashMap<&str, _> = self
            .links
            .values()
            .filter(|(link, _)| {
                link.master == Some(bridge.index) && link.port.is_some_and(|port| port.forwarding)
            })
            .map(|(link, delivery)| (link.name.as_str(), (link, *delivery)))
            .collect();
        let sources = source_check::own_sources(&mut self.nft)?.into_iter();
        let sources = sources
            .filter(
                |(_, _, address)| !matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local()),
            )
            .filter_map(|(port, mac, address)| Some((address, (ports.get(port.as_str())?, mac))));
        let mut pods = BTreeMap::new();
        for (address, owners) in sources.into_group_map() {
            // With several MACs, only ARP can tell where the address is.
            if let [(&(link, delivery), mac)] = owners[..]
                && delivery != Delivery::Never
            {
                let pod = LocalPod {
                    link: link.index,
                    mac,
                    mtu: link.mtu.min(bridge.mtu),
                    enters_pod: delivery == Delivery::IntoPod,
                    published: self
                        .published
                        .get(&address)
                        .into_iter()
                        .flatten()
                        .copied()
                        .collect(),
                };
                pods.insert(address, pod);
            }
        }
        Ok(pods)
    }

    fn delivery(&mut self, link: &Link) -> Result<Delivery, Obstacle> {
        if !self.has_open_pairs || self.attached.get(&link.index) != Some(&LinkKind::Pod) {
            return Ok(Delivery::ToPort);
        }
        if self.avoids_xdp && self.route.peer(link)?.is_some_and(|peer| peer.has_xdp) {
            return Ok(Delivery::Never);
        }
        let filters = self.route.clsact_filters(link.index, Direction::Egress)?;
        // Before Linux 6.7, the pod's interface statistics would miss packets that enter directly.
        let is_unobserved = kernel_is_at_least(6, 7)
            && filters.iter().all(is_own_filter)
            && tcx_programs(link.index, TcxHook::Egress) == Ok(0);
        Ok(if is_unobserved {
            Delivery::IntoPod
        } else {
            Delivery::ToPort
        })
    }
}
