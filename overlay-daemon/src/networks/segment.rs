//! The table `bridge heddle_networks` applies the compiled rules to the frames that the bridge
//! forwards, which netfilter may not see.
//!
//! The table matches on bridge ports, so a container's addresses and routes are irrelevant. Bridge
//! ports whose addresses have the same chains in the compiled rules form a *class*. Each `class` has
//! nftables sets that list the bridge ports that it may reach.
//!
//! Most pairs of bridge ports may connect in both directions or in neither, so their rules need no
//! state. `one_way` has the rules for pairs that may connect in only one direction. `port_lists`
//! has the rules for networks that are limited to some TCP, UDP or SCTP ports. Both
//! remember `flows`.

mod class;
pub(super) mod flows;
mod one_way;
mod port_lists;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use cni::networks::DEFAULT;
use ipnetwork::{IpNetwork, Ipv6Network};
use itertools::Itertools;
use netlink::nft::{
    Element, Expr, Family, FrameSource, Hook, Key, Table, Transaction, Type, Value,
};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::NO_COMMON_NETWORK;

use self::class::Receiver;
use self::flows::Flows;
use super::port_sets::{self, Lists};
use crate::names::outputs::LocalResident;
use crate::nft::update_set;

pub const TABLE: Table = Table::new(Family::Bridge, NETWORKS_TABLE.name);
/// Maps a port to the chain of its class.
const CLASSES: &str = "classes";
/// The set of the bridge ports that are not attached to the default network.
const CLOSED: &str = "closed";
/// The set of the closed ports whose containers have another interface in the default network.
const SIBLINGS: &str = "siblings-of-default";
const FROM_CLOSED: &str = "from-closed";
const TO_CLOSED: &str = "to-closed";
const FORWARD: &str = "forward";
const INPUT: &str = "input";
const REFUSE: &str = "refuse";
/// `ETH_P_IP`, `ETH_P_ARP` and `ETH_P_IPV6`, include/uapi/linux/if_ether.h.
const ETHER_TYPE_IPV4: u16 = 0x0800;
const ETHER_TYPE_ARP: u16 = 0x0806;
const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// The rate (per second) and burst limits for logging refused frames.
const LOG_RATE: u64 = 1000;
const LOG_BURST: u32 = 5000;
/// In the `bridge` family, the `filter` priority is -200 (`NF_BR_PRI_FILTER_BRIDGED`).
const FORWARD_HOOK: Hook = Hook::FORWARD.shifted(-200);
const LINK_LOCAL: Ipv6Network =
    Ipv6Network::new_checked(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64)
        .expect("a valid prefix length");

/// The ports of the local residents, by name.
pub(super) type BridgePorts = BTreeMap<String, BridgePort>;

/// A local resident's bridge port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BridgePort {
    /// The name of the chain for this port's class. The names of the class's sets start with it
    /// too.
    pub class: String,
    pub local: Arc<LocalResident>,
}

/// Whether and how a port's container belongs to the default network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefaultNetwork {
    Attached,
    /// The container is in the default network through another interface. Through this port, it may
    /// open connections to the default network, but may not accept connections from there.
    OnOtherInterface,
    Absent,
}

impl BridgePort {
    pub fn is_closed(&self) -> bool {
        self.default_network() != DefaultNetwork::Attached
    }

    fn default_network(&self) -> DefaultNetwork {
        if self.local.resident.attached.contains(DEFAULT) {
            DefaultNetwork::Attached
        } else if self.local.resident.networks.contains(DEFAULT) {
            DefaultNetwork::OnOtherInterface
        } else {
            DefaultNetwork::Absent
        }
    }
}

/// The content of the table.
#[derive(Debug, Default)]
pub(super) struct Segment {
    pub ports: Arc<BridgePorts>,
    /// Each class with the limited networks of its containers.
    classes: BTreeMap<String, Vec<String>>,
    lists: Lists,
    /// The port names in each nftables set, by set name.
    sets: BTreeMap<String, BTreeSet<String>>,
}

impl Segment {
    pub fn new(ports: Arc<BridgePorts>, lists: Lists) -> Self {
        let is_limited = |network: &str| lists.contains_key(network);
        let by_class = ports.iter().into_group_map_by(|(_, port)| &port.class);
        // All residents of a class have the same networks, so one stands for the class.
        let example = |members: &[(_, &BridgePort)]| Arc::clone(&members[0].1.local);
        let mut classes = BTreeMap::new();
        let mut sets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (&class, senders) in &by_class {
            let sender = &example(senders).resident;
            let limited = sender.networks.names().filter(|it| is_limited(it));
            classes.insert(class.clone(), limited.map(str::to_owned).collect());
            for receivers in by_class.values() {
                let receiver = &example(receivers).resident;
                let forth = sender.reach(receiver, is_limited);
                for relation in Receiver::of(forth, receiver.reach(sender, is_limited)) {
                    let names = receivers.iter().map(|(name, _)| (*name).clone());
                    sets.entry(relation.set(class)).or_default().extend(names);
                }
            }
        }
        for (name, port) in ports.iter() {
            let networks = port.local.resident.networks.names();
            let members = networks
                .filter(|it| is_limited(it))
                .map(port_lists::members);
            let closed: &[&str] = match port.default_network() {
                DefaultNetwork::Attached => &[],
                DefaultNetwork::OnOtherInterface => &[CLOSED, SIBLINGS],
                DefaultNetwork::Absent => &[CLOSED],
            };
            let closed = closed.iter().map(ToString::to_string);
            for set in members.chain(closed) {
                sets.entry(set).or_default().insert(name.clone());
            }
        }
        Self {
            lists,
            classes,
            ports,
            sets,
        }
    }

    /// The names of the sets that remember flows.
    pub fn flow_sets(&self) -> impl Iterator<Item = String> {
        let all = port_lists::flows(&self.lists).chain([Flows::General]);
        all.flat_map(Flows::sets)
    }

    /// Adds the whole content to an empty table. `log_group` is `None` if the kernel cannot log
    /// packets.
    pub fn fill(&self, transaction: &mut Transaction, log_group: Option<u16>) {
        transaction.add_verdict_map(CLASSES, Type::InterfaceName);
        transaction.add_set(CLOSED, Type::InterfaceName);
        transaction.add_set(SIBLINGS, Type::InterfaceName);
        transaction.add_chain_with_rules(REFUSE, None, refuse_rules(log_group));
        flows::define_overflows(transaction);
        one_way::add(transaction, refuse);
        port_lists::add_portless_chain(transaction);
        transaction.add_chain_with_rules(FROM_CLOSED, None, from_closed_rules());
        transaction.add_chain_with_rules(TO_CLOSED, None, to_closed_rules());
        transaction.add_chain_with_rules(FORWARD, Some(FORWARD_HOOK), forward_rules());
        transaction.add_chain_with_rules(INPUT, Some(Hook::LATE_INPUT), input_rules());
        // The classes and the elements are added as the difference from an empty table.
        self.update(transaction, &Self::default());
    }

    /// Adds the operations that turn `old` into `self`. Elements refer to the classes' chains, and
    /// those to the networks' chains, so new chains are added first and old ones are deleted last.
    pub fn update(&self, transaction: &mut Transaction, old: &Self) {
        port_sets::update(transaction, &old.lists, &self.lists, |transaction| {
            port_lists::write(transaction, &old.lists, &self.lists);
            for (name, limited) in &self.classes {
                if !old.classes.contains_key(name) {
                    class::add(transaction, name, limited);
                }
            }
            self.update_elements(transaction, old);
            for name in old.classes.keys() {
                if !self.classes.contains_key(name) {
                    class::delete(transaction, name);
                }
            }
            port_lists::delete_unused(transaction, &old.lists, &self.lists);
        });
    }

    fn update_elements(&self, transaction: &mut Transaction, old: &Self) {
        let empty = BTreeSet::new();
        for set in old.sets.keys().merge(self.sets.keys()).dedup() {
            let [old, new] = [old, self].map(|segment| segment.sets.get(set).unwrap_or(&empty));
            update_set(transaction, set, old, new, |port| {
                Key::interface(port).into()
            });
        }
        let jump = |&(port, class): &(&String, &String)| Element {
            value: Some(Value::Jump(class.clone())),
            ..Key::interface(port).into()
        };
        update_set(transaction, CLASSES, &old.jumps(), &self.jumps(), jump);
    }

    /// The content of the map `CLASSES`: each port's name with its class.
    fn jumps(&self) -> BTreeSet<(&String, &String)> {
        let ports = self.ports.iter();
        ports.map(|(name, port)| (name, &port.class)).collect()
    }
}

/// Builds a rule that refuses the frames that `frames` matches, unless they are addressed to the
/// host's MAC address. The bridge only forwards a frame with that address after `br_netfilter` has
/// applied DNAT to it, as for a published port.
fn refuse(frames: Expr) -> Expr {
    frames
        .then(Expr::frame_is_for_other_hosts())
        .then(Expr::goto(REFUSE))
}

/// The rules for frames between bridge ports. The class chains accept the frames between residents
/// that may communicate. A port without a resident counts as being in the default network.
fn forward_rules() -> Vec<Expr> {
    vec![
        Expr::input_interface_vmap(CLASSES),
        Expr::input_interface_in_set(CLOSED).then(Expr::goto(FROM_CLOSED)),
        Expr::output_interface_in_set(CLOSED).then(Expr::goto(TO_CLOSED)),
    ]
}

fn from_closed_rules() -> Vec<Expr> {
    vec![
        refuse(Expr::output_interface_in_set(CLOSED)),
        Expr::input_interface_in_set(SIBLINGS).then(Expr::goto(one_way::REQUESTS)),
        refuse(Expr::default()),
    ]
}

fn to_closed_rules() -> Vec<Expr> {
    vec![
        Expr::output_interface_in_set(SIBLINGS).then(Expr::goto(one_way::REPLIES)),
        refuse(Expr::default()),
    ]
}

/// The rules for frames to the host. A closed port may not send from a link-local or unspecified
/// address: the source check allows these, but `inet heddle_networks` cannot identify a container
/// by them.
fn input_rules() -> Vec<Expr> {
    let refuse = |ether_type: u16, field: FrameSource, sources: IpNetwork| {
        Expr::protocol(ether_type)
            .then(Expr::frame_address_in(field, sources))
            .then(Expr::input_interface_in_set(CLOSED))
            .then(Expr::goto(REFUSE))
    };
    let unspecified = IpNetwork::V4(Ipv4Addr::UNSPECIFIED.into());
    vec![
        refuse(
            ETHER_TYPE_IPV6,
            FrameSource::Ipv6,
            IpNetwork::V6(LINK_LOCAL),
        ),
        refuse(ETHER_TYPE_IPV4, FrameSource::Ipv4, unspecified),
    ]
}

/// The rules that log and drop a refused frame.
fn refuse_rules(log_group: Option<u16>) -> Vec<Expr> {
    let mut rules = Vec::new();
    // Let NDP and ARP through, so that we refuse and log the connection's own packet.
    for frames in Expr::neighbour_discovery() {
        rules.push(frames.then(Expr::accept()));
    }
    rules.push(Expr::protocol(ETHER_TYPE_ARP).then(Expr::accept()));
    if let Some(group) = log_group {
        let drop_excess = Expr::over_rate(LOG_RATE, LOG_BURST).then(Expr::drop_packet());
        rules.push(Expr::frame_is_unicast().then(drop_excess));
        rules.push(Expr::frame_is_unicast().then(Expr::log(group, NO_COMMON_NETWORK)));
    }
    rules.push(Expr::default().counted().then(Expr::drop_packet()));
    rules
}
