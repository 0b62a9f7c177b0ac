//! The table `bridge heddle_networks` applies the compiled rules to the frames that the bridge
//! forwards, which netfilter may not see.
//!
//! The table matches on bridge ports, so a container's addresses and routes are irrelevant.
//! Containers that share a chain in the compiled rules form a class, and each class has a set of
//! the ports that it may reach. The rules are symmetric, so the table needs no connection tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnetwork::{IpNetwork, Ipv6Network};
use netlink::nft::{
    Element, Expr, Family, FrameSource, Hook, Key, Table, Transaction, Type, Value,
};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::{Isolation, NO_COMMON_NETWORK};

pub(super) const TABLE: Table = Table::new(Family::Bridge, NETWORKS_TABLE.name);
/// Maps a port to the chain of its class.
const CLASSES: &str = "classes";
/// The ports of containers that are not in the default network.
const CLOSED: &str = "closed";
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

/// The ports of the local members, by name.
pub(super) type BridgePorts = BTreeMap<String, BridgePort>;

/// A local member's bridge port.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BridgePort {
    /// One of the member's addresses.
    pub address: IpAddr,
    /// The name of the member's chain in the compiled rules. It also names the class's chain and
    /// set.
    pub class: String,
    pub is_closed: bool,
}

/// The content of the table.
#[derive(Debug, Default)]
pub(super) struct Segment {
    pub ports: Arc<BridgePorts>,
    /// The names of the ports that each class reaches.
    reached: BTreeMap<String, Vec<String>>,
}

/// A port in a set or in the map.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PortElement<'a> {
    set: &'a str,
    port: &'a str,
    /// For a map element, the chain that the port jumps to.
    chain: Option<&'a str>,
}

impl Segment {
    /// Asks the compiled rules which classes reach each other.
    pub fn new(ports: Arc<BridgePorts>, isolation: &Isolation) -> Self {
        // The rules treat all members of a class alike, so one address stands for each class.
        let examples: BTreeMap<&String, IpAddr> = ports
            .values()
            .map(|port| (&port.class, port.address))
            .collect();
        let mut reached = BTreeMap::new();
        for (&class, &source) in &examples {
            let reached_classes: BTreeSet<&String> = examples
                .iter()
                .filter(|(_, destination)| isolation.refusal(source, **destination).is_none())
                .map(|(class, _)| *class)
                .collect();
            let reached_ports = ports
                .iter()
                .filter(|(_, port)| reached_classes.contains(&port.class))
                .map(|(name, _)| name.clone())
                .collect();
            reached.insert(class.clone(), reached_ports);
        }
        Self { ports, reached }
    }

    /// Adds the whole content to an empty table. `log_group` is `None` if the kernel cannot log
    /// packets.
    pub fn fill(&self, transaction: &mut Transaction, log_group: Option<u16>) {
        transaction.add_verdict_map(CLASSES, Type::InterfaceName);
        transaction.add_set(CLOSED, Type::InterfaceName);
        transaction.add_regular_chain(REFUSE);
        add_rules(transaction, REFUSE, refuse_rules(log_group));
        transaction.add_base_chain(FORWARD, FORWARD_HOOK);
        add_rules(transaction, FORWARD, forward_rules());
        transaction.add_base_chain(INPUT, Hook::LATE_INPUT);
        add_rules(transaction, INPUT, input_rules());
        // The classes and the elements are added as the difference from an empty table.
        self.update(transaction, &Self::default());
    }

    /// Adds the operations that turn `old` into `self`. Elements refer to the classes' chains, so
    /// new classes are added first and old ones are deleted last.
    pub fn update(&self, transaction: &mut Transaction, old: &Self) {
        for class in self.classes_missing_in(old) {
            transaction.add_set(class, Type::InterfaceName);
            transaction.add_regular_chain(class);
            let rule = Expr::output_interface_in_set(class).then(Expr::accept());
            transaction.add_rule(class, rule, None);
        }
        let old_elements = old.elements();
        let new_elements = self.elements();
        for removed in old_elements.difference(&new_elements) {
            let element = Element::from(Key::interface(removed.port));
            transaction.delete_elements(removed.set, &[element]);
        }
        for added in new_elements.difference(&old_elements) {
            let element = Element {
                value: added.chain.map(|chain| Value::Jump(chain.to_owned())),
                ..Key::interface(added.port).into()
            };
            transaction.add_elements(added.set, &[element]);
        }
        for class in old.classes_missing_in(self) {
            transaction.flush_chain(class);
            transaction.delete_chain(class);
            transaction.delete_set(class);
        }
    }

    /// The classes that are in `self` but not in `other`.
    fn classes_missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let classes = self.reached.keys();
        classes.filter(|class| !other.reached.contains_key(*class))
    }

    /// The elements of all sets and of the map.
    fn elements(&self) -> BTreeSet<PortElement<'_>> {
        let mut elements = BTreeSet::new();
        for (name, port) in self.ports.iter() {
            elements.insert(PortElement {
                set: CLASSES,
                port: name,
                chain: Some(&port.class),
            });
            if port.is_closed {
                elements.insert(PortElement {
                    set: CLOSED,
                    port: name,
                    chain: None,
                });
            }
        }
        for (class, ports) in &self.reached {
            for port in ports {
                elements.insert(PortElement {
                    set: class,
                    port,
                    chain: None,
                });
            }
        }
        elements
    }
}

fn add_rules(transaction: &mut Transaction, chain: &str, rules: Vec<Expr>) {
    for rule in rules {
        transaction.add_rule(chain, rule, None);
    }
}

/// The rules for frames between ports. Frames that the source's class chain does not accept are
/// refused if either port is closed.
fn forward_rules() -> Vec<Expr> {
    // A frame for the host gets here only if `br_netfilter` has translated its destination, as for
    // a published port.
    let refuse = |frames: Expr| {
        frames
            .then(Expr::frame_is_for_other_hosts())
            .then(Expr::goto(REFUSE))
    };
    vec![
        Expr::input_interface_vmap(CLASSES),
        refuse(Expr::input_interface_in_set(CLOSED)),
        refuse(Expr::output_interface_in_set(CLOSED)),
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
