//! The table `bridge heddle_networks` applies the compiled rules to the frames that the bridge
//! forwards, which netfilter may not see.
//!
//! The table matches on bridge ports, so a container's addresses and routes are irrelevant. Bridge
//! ports whose addresses have the same chains in the compiled rules form a *class*. Each class has
//! nftables sets that list the bridge ports that it may reach.
//!
//! Most pairs of bridge ports may connect in both directions or in neither, so their rules need no
//! state. `one_way` has the rules for pairs that may connect in only one direction. `port_lists`
//! has the rules for networks that are limited to some TCP, UDP or SCTP ports.

mod one_way;
mod port_lists;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use cni::networks::DEFAULT;
use ipnetwork::{IpNetwork, Ipv6Network};
use itertools::Itertools;
use netlink::nft::{
    Element, Expr, Family, FrameSource, Hook, Key, Table, Transaction, Type, Value,
};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::{Isolation, NO_COMMON_NETWORK};

pub(super) use self::one_way::FLOW_SETS;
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
    /// One of the resident's addresses.
    pub address: IpAddr,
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

/// Which side may open connections between the port that sends a frame and the port that receives
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Initiator {
    Either,
    Sender,
    Receiver,
}

impl Initiator {
    const ALL: [Self; 3] = [Self::Either, Self::Sender, Self::Receiver];

    /// Returns the name of the set that lists the receiving ports for which `self` applies when a
    /// port of `class` is the sender.
    fn set(self, class: &str) -> String {
        match self {
            Self::Either => class.to_owned(),
            Self::Sender => format!("{class}-servers"),
            Self::Receiver => format!("{class}-clients"),
        }
    }

    fn verdict(self) -> Expr {
        match self {
            Self::Either => Expr::accept(),
            Self::Sender => Expr::goto(one_way::REQUESTS),
            Self::Receiver => Expr::goto(one_way::REPLIES),
        }
    }
}

/// The content of the table.
#[derive(Debug, Default)]
pub(super) struct Segment {
    pub ports: Arc<BridgePorts>,
    classes: BTreeSet<String>,
    lists: port_lists::Lists,
    /// The port names in each nftables set, by set name.
    sets: BTreeMap<String, BTreeSet<String>>,
}

impl Segment {
    /// Asks the compiled rules which classes reach each other.
    pub fn new(ports: Arc<BridgePorts>, isolation: &Isolation) -> Self {
        // The rules treat all residents of a class alike, so one address stands for each class.
        let examples: BTreeMap<&String, IpAddr> = ports
            .values()
            .map(|port| (&port.class, port.address))
            .collect();
        let may_connect = |source, destination| isolation.refusal(source, destination).is_none();
        let mut sets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (&class, &sender) in &examples {
            let mut initiators = BTreeMap::new();
            for (&other, &receiver) in &examples {
                let initiator = match (may_connect(sender, receiver), may_connect(receiver, sender))
                {
                    (true, true) => Initiator::Either,
                    (true, false) => Initiator::Sender,
                    (false, true) => Initiator::Receiver,
                    (false, false) => continue,
                };
                initiators.insert(other, initiator.set(class));
            }
            for (name, port) in ports.iter() {
                if let Some(set) = initiators.get(&port.class) {
                    sets.entry(set.clone()).or_default().insert(name.clone());
                }
            }
        }
        let lists = isolation.port_lists();
        for (name, port) in ports.iter() {
            let resident = &port.local.resident;
            let is_limited = |network: &&str| lists.contains_key(*network);
            let clients = resident
                .networks
                .names()
                .filter(is_limited)
                .map(port_lists::clients);
            let servers = resident
                .attached
                .names()
                .filter(is_limited)
                .map(port_lists::servers);
            let closed: &[&str] = match port.default_network() {
                DefaultNetwork::Attached => &[],
                DefaultNetwork::OnOtherInterface => &[CLOSED, SIBLINGS],
                DefaultNetwork::Absent => &[CLOSED],
            };
            let closed = closed.iter().map(ToString::to_string);
            for set in clients.chain(servers).chain(closed) {
                sets.entry(set).or_default().insert(name.clone());
            }
        }
        Self {
            lists,
            classes: examples.into_keys().cloned().collect(),
            ports,
            sets,
        }
    }

    /// Adds the whole content to an empty table. `log_group` is `None` if the kernel cannot log
    /// packets.
    pub fn fill(&self, transaction: &mut Transaction, log_group: Option<u16>) {
        transaction.add_verdict_map(CLASSES, Type::InterfaceName);
        transaction.add_set(CLOSED, Type::InterfaceName);
        transaction.add_set(SIBLINGS, Type::InterfaceName);
        transaction.add_chain_with_rules(REFUSE, None, refuse_rules(log_group));
        one_way::add(transaction, refuse);
        port_lists::add_chains(transaction);
        transaction.add_chain_with_rules(FROM_CLOSED, None, from_closed_rules());
        transaction.add_chain_with_rules(TO_CLOSED, None, to_closed_rules());
        transaction.add_chain_with_rules(FORWARD, Some(FORWARD_HOOK), forward_rules());
        transaction.add_chain_with_rules(INPUT, Some(Hook::LATE_INPUT), input_rules());
        // The classes and the elements are added as the difference from an empty table.
        self.update(transaction, &Self::default());
    }

    /// Adds the operations that turn `old` into `self`. Elements refer to the classes' chains, so
    /// new classes are added first and old ones are deleted last.
    pub fn update(&self, transaction: &mut Transaction, old: &Self) {
        for class in self.classes.difference(&old.classes) {
            transaction.add_regular_chain(class);
            for initiator in Initiator::ALL {
                if initiator == Initiator::Receiver {
                    // Jump to the port lists before the rule for replies. That rule's chain refuses
                    // every new connection, even to a port number that a list allows.
                    transaction.add_rule(class, Expr::jump(port_lists::CHAIN), None);
                }
                let set = initiator.set(class);
                transaction.add_set(&set, Type::InterfaceName);
                let rule = Expr::output_interface_in_set(&set).then(initiator.verdict());
                transaction.add_rule(class, rule, None);
            }
        }
        port_lists::update(transaction, &old.lists, &self.lists);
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
        port_lists::delete_sets(transaction, &old.lists, &self.lists);
        for class in old.classes.difference(&self.classes) {
            transaction.flush_chain(class);
            transaction.delete_chain(class);
            for initiator in Initiator::ALL {
                transaction.delete_set(&initiator.set(class));
            }
        }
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
