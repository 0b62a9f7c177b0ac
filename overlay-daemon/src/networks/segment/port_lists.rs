//! The rules for networks that are limited to a list of port numbers. A frame only reaches these
//! rules if no unlimited network allows it. If no port list allows the frame either, evaluation
//! returns to the calling chain, and the frame is refused.

use std::collections::BTreeMap;

use base::{PortList, PortRange, Protocol};
use netlink::nft::{Expr, IpFamily, Op, Transaction, Type};

use super::one_way::{REPLIES, REQUESTS};

pub const CHAIN: &str = "port-lists";
/// The chain for frames that carry no port numbers but may belong to an allowed flow. It accepts
/// ICMP "unreachable" errors and non-first UDP fragments.
const PORTLESS: &str = "portless";

/// The allowed port numbers of each limited network, by network name.
pub type Lists = BTreeMap<String, PortList>;

/// Names the set of the bridge ports whose containers are in `network` through any interface.
pub fn clients(network: &str) -> String {
    format!("in-{network}")
}

/// Names the set of the bridge ports whose own interface is attached to `network`.
pub fn servers(network: &str) -> String {
    format!("on-{network}")
}

pub fn add_chains(transaction: &mut Transaction) {
    transaction.add_regular_chain(CHAIN);
    let unreachable = IpFamily::ALL.map(Expr::frame_with_unreachable);
    let mut rules = Vec::from(unreachable.map(|frames| frames.then(Expr::accept())));
    // The first rule returns for every UDP packet that has a source port, so only non-first
    // fragments reach the second. Accepting them is harmless, because they are useless without the
    // first fragment.
    let udp = Protocol::Udp.number();
    rules.push(source_ports(udp, 0, u16::MAX).then(Expr::return_from_chain()));
    rules.push(Expr::transport(udp).then(Expr::accept()));
    transaction.add_chain_with_rules(PORTLESS, None, rules);
}

/// Adds the sets of new networks, and rewrites the chain.
pub fn update(transaction: &mut Transaction, old: &Lists, new: &Lists) {
    if old == new {
        return;
    }
    for network in new.keys().filter(|it| !old.contains_key(*it)) {
        transaction.add_set(&clients(network), Type::InterfaceName);
        transaction.add_set(&servers(network), Type::InterfaceName);
    }
    // A request's source port may happen to be in a list too, which makes the request look like a
    // reply. So put all rules for requests before the rules for replies.
    let (mut requests, mut others) = (Vec::new(), Vec::new());
    for (network, list) in new {
        let between = |from: String, to: String| {
            Expr::input_interface_in_set(&from).then(Expr::output_interface_in_set(&to))
        };
        let forth = || between(clients(network), servers(network));
        let back = || between(servers(network), clients(network));
        for &PortRange {
            protocol,
            first,
            last,
        } in list.ranges()
        {
            let to_port = Expr::destination_ports(protocol.number(), first, last);
            requests.push(to_port.then(forth()).then(Expr::goto(REQUESTS)));
            let from_port = source_ports(protocol.number(), first, last);
            others.push(from_port.then(back()).then(Expr::goto(REPLIES)));
        }
        if list.ranges().iter().any(|it| it.protocol == Protocol::Udp) {
            others.extend([forth(), back()].map(|frames| frames.then(Expr::jump(PORTLESS))));
        }
    }
    transaction.flush_chain(CHAIN);
    for rule in requests.into_iter().chain(others) {
        transaction.add_rule(CHAIN, rule, None);
    }
}

/// Deletes the sets of the networks that are not in `new`. Call it after [`update`], which removes
/// the rules that refer to them.
pub fn delete_sets(transaction: &mut Transaction, old: &Lists, new: &Lists) {
    for network in old.keys().filter(|it| !new.contains_key(*it)) {
        transaction.delete_set(&clients(network));
        transaction.delete_set(&servers(network));
    }
}

fn source_ports(protocol: u8, first: u16, last: u16) -> Expr {
    Expr::transport(protocol).then(Expr::source_ports(&(first..=last), Op::Equal))
}
