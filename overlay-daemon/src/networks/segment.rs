//! The table `bridge heddle_networks` applies the compiled rules to the frames that the bridge forwards, which netfilter may not see.
//!
//! It compares ports, so no address or route in a container matters. Containers with the same chain in the rules form a class, whose set
//! has the ports that they may reach. The rules are symmetric, so it needs no connection tracking.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use netlink::nft::{
    Chain, Element, Expr, Family, FrameSource, Hook, Key, Table, Transaction, Type, Value,
};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::{Isolation, NO_COMMON_NETWORK};

use crate::enforcement::compiled::{Operation, change};

pub(super) const TABLE: Table = Table {
    family: Family::Bridge,
    ..NETWORKS_TABLE
};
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
/// The refused frames that are logged: per second, and at once.
const LOG_RATE: (u64, u32) = (1000, 5000);

/// The ports of the local members, by name.
pub(super) type Ports = BTreeMap<String, Port>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Port {
    /// One of its addresses.
    pub address: IpAddr,
    pub class: String,
    pub is_closed: bool,
}

/// The content of the table.
#[derive(Debug, Default)]
pub(super) struct Segment {
    pub ports: Ports,
    /// The ports that each class reaches.
    reached: BTreeMap<String, Vec<String>>,
}

impl Segment {
    pub fn new(ports: Ports, isolation: &Isolation) -> Self {
        let classes: BTreeMap<&String, IpAddr> = ports
            .values()
            .map(|port| (&port.class, port.address))
            .collect();
        let reached_from = |from: IpAddr| {
            let allowed: BTreeSet<&String> = classes
                .iter()
                .filter(|(_, to)| isolation.refusal(from, **to).is_none())
                .map(|(class, _)| *class)
                .collect();
            ports
                .iter()
                .filter(|(_, port)| allowed.contains(&port.class))
                .map(|(name, _)| name.clone())
                .collect()
        };
        let reached = classes
            .iter()
            .map(|(class, from)| ((*class).clone(), reached_from(*from)))
            .collect();
        Self { ports, reached }
    }

    /// `log_group` is `None` if the kernel cannot log packets.
    pub fn fill(&self, transaction: &mut Transaction, log_group: Option<u16>) {
        transaction.add_verdict_map(CLASSES, Type::InterfaceName);
        transaction.add_set(CLOSED, Type::InterfaceName);
        for (name, hook, rules) in [
            (REFUSE, None, refuse_rules(log_group)),
            (FORWARD, Some(Hook::FORWARD.shifted(-200)), forward_rules()),
            (INPUT, Some(Hook::LATE_INPUT), input_rules()),
        ] {
            transaction.add_chain(&Chain { name, hook });
            rules
                .into_iter()
                .for_each(|rule| transaction.add_rule(name, rule, None));
        }
        self.update(transaction, &Self::default());
    }

    pub fn update(&self, transaction: &mut Transaction, old: &Self) {
        for name in self
            .reached
            .keys()
            .filter(|class| !old.reached.contains_key(*class))
        {
            transaction.add_set(name, Type::InterfaceName);
            transaction.add_regular_chain(name);
            transaction.add_rule(
                name,
                Expr::output_interface_in_set(name).then(Expr::accept()),
                None,
            );
        }
        let (before, after) = (old.elements(), self.elements());
        for (operation, elements) in [
            (Operation::Delete, &before - &after),
            (Operation::Add, &after - &before),
        ] {
            for (set, port, chain) in elements {
                let value = chain
                    .filter(|_| operation == Operation::Add)
                    .map(|chain| Value::Jump(chain.to_owned()));
                change(
                    transaction,
                    operation,
                    set,
                    &[Element {
                        value,
                        ..Key::interface(port).into()
                    }],
                );
            }
        }
        for name in old
            .reached
            .keys()
            .filter(|class| !self.reached.contains_key(*class))
        {
            transaction.flush_chain(name);
            transaction.delete_chain(name);
            transaction.delete_set(name);
        }
    }

    /// Set, port, and in the map the chain.
    fn elements(&self) -> BTreeSet<(&str, &str, Option<&str>)> {
        let mut all = BTreeSet::new();
        for (name, port) in &self.ports {
            all.insert((CLASSES, name.as_str(), Some(port.class.as_str())));
            if port.is_closed {
                all.insert((CLOSED, name.as_str(), None));
            }
        }
        for (class, ports) in &self.reached {
            all.extend(
                ports
                    .iter()
                    .map(|port| (class.as_str(), port.as_str(), None)),
            );
        }
        all
    }
}

/// A frame for the host gets here only if `br_netfilter` has translated its destination, as for a published port.
fn forward_rules() -> Vec<Expr> {
    let refused = [
        Expr::input_interface_in_set(CLOSED),
        Expr::output_interface_in_set(CLOSED),
    ];
    let refused = refused.map(|frames| {
        frames
            .then(Expr::frame_is_for_other_hosts())
            .then(Expr::goto(REFUSE))
    });
    [Expr::input_interface_vmap(CLASSES)]
        .into_iter()
        .chain(refused)
        .collect()
}

/// The source check also admits these sources, by which `inet heddle_networks` cannot recognise a container.
fn input_rules() -> Vec<Expr> {
    let link_local =
        IpNetwork::new(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).into(), 64).into_iter();
    let sources = link_local.map(|range| (ETHER_TYPE_IPV6, FrameSource::Ipv6, range));
    let sources = sources.chain([(
        ETHER_TYPE_IPV4,
        FrameSource::Ipv4,
        IpNetwork::V4(Ipv4Addr::UNSPECIFIED.into()),
    )]);
    sources
        .map(|(protocol, source, range)| {
            Expr::protocol(protocol)
                .then(Expr::frame_address_in(source, range))
                .then(Expr::input_interface_in_set(CLOSED))
                .then(Expr::goto(REFUSE))
        })
        .collect()
}

/// Neighbours are found, so that the refused packet is that of the connection.
fn refuse_rules(log_group: Option<u16>) -> Vec<Expr> {
    let discovery = Expr::neighbour_discovery()
        .into_iter()
        .chain([Expr::protocol(ETHER_TYPE_ARP)]);
    let mut rules: Vec<Expr> = discovery
        .map(|frames| frames.then(Expr::accept()))
        .collect();
    if let Some(group) = log_group {
        let excess = Expr::over_rate(LOG_RATE.0, LOG_RATE.1).then(Expr::drop_packet());
        rules.extend(
            [excess, Expr::log(group, NO_COMMON_NETWORK)]
                .map(|rule| Expr::frame_is_unicast().then(rule)),
        );
    }
    rules.push(Expr::default().counted().then(Expr::drop_packet()));
    rules
}
