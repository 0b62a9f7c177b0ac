//! The chains and sets of each network that is limited to a list of port numbers. A frame only
//! reaches them if no unlimited network allows it. If the list does not allow the frame either,
//! evaluation returns to the calling chain.

use base::{PortList, Protocol};
use netlink::nft::{Expr, IpFamily, Transaction, Type};

use super::flows::Flows;
use super::one_way::{REPLIES, accept_later_fragments};
use crate::networks::port_sets::{Lists, Ports};

/// The chain for frames that carry no port numbers but may belong to an allowed flow. It accepts
/// ICMP "unreachable" errors and non-first UDP fragments.
const PORTLESS: &str = "portless";

/// Names the set of the bridge ports whose containers are in `network` through any interface.
pub fn members(network: &str) -> String {
    format!("in-{network}")
}

/// Names the chain for frames from a client.
pub fn requests(network: &str) -> String {
    format!("requests-{network}")
}

/// Names the chain for frames from a server.
pub fn replies(network: &str) -> String {
    format!("replies-{network}")
}

/// The sets that remember the networks' flows.
pub fn flows(lists: &Lists) -> impl Iterator<Item = Flows<'_>> {
    let networks = lists.iter().filter(|(_, list)| has_flows(list));
    networks.map(|(network, _)| Flows::OfNetwork(network))
}

fn has_flows(list: &PortList) -> bool {
    list.ranges().iter().any(|it| it.protocol != Protocol::Tcp)
}

pub fn add_portless_chain(transaction: &mut Transaction) {
    let unreachable = IpFamily::ALL.map(Expr::frame_with_unreachable);
    let mut rules = Vec::from(unreachable.map(|frames| frames.then(Expr::accept())));
    rules.extend(accept_later_fragments(Protocol::Udp));
    transaction.add_chain_with_rules(PORTLESS, None, rules);
}

/// Writes the chains of the networks whose lists are new or have changed. Their flows are kept.
pub fn write(transaction: &mut Transaction, old: &Lists, new: &Lists) {
    for (network, list) in new {
        let former = old.get(network);
        if former == Some(list) {
            continue;
        }
        if former.is_none() {
            transaction.add_set(&members(network), Type::InterfaceName);
        }
        let flows = Flows::OfNetwork(network);
        if has_flows(list) && !former.is_some_and(has_flows) {
            flows.define(transaction);
        }
        let chains = [requests(network), replies(network)];
        for (chain, rules) in chains.iter().zip(rules(list, flows)) {
            if former.is_some() {
                transaction.flush_chain(chain);
            }
            transaction.add_chain_with_rules(chain, None, rules);
        }
    }
}

/// The rules for requests, and those for replies.
fn rules(list: &PortList, flows: Flows) -> [Vec<Expr>; 2] {
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    for ports in Ports::of_list(list) {
        if ports.protocol != Protocol::Tcp {
            requests.extend(flows.record(&ports.as_destination()));
            let accept = |family| ports.as_source().then(flows.accept_reply(family));
            replies.extend(IpFamily::ALL.map(accept));
        }
        requests.push(ports.as_destination().then(Expr::accept()));
        replies.push(ports.as_source().then(Expr::goto(REPLIES)));
        if ports.protocol == Protocol::Udp {
            requests.push(Expr::jump(PORTLESS));
            replies.push(Expr::jump(PORTLESS));
        }
    }
    [requests, replies]
}

/// Deletes what only `old` needs. No class may refer to it any more.
pub fn delete_unused(transaction: &mut Transaction, old: &Lists, new: &Lists) {
    for (network, list) in old {
        let current = new.get(network);
        if current.is_none() {
            for chain in [requests(network), replies(network)] {
                transaction.flush_chain(&chain);
                transaction.delete_chain(&chain);
            }
            transaction.delete_set(&members(network));
        }
        if has_flows(list) && !current.is_some_and(has_flows) {
            for set in Flows::OfNetwork(network).sets() {
                transaction.delete_set(&set);
            }
        }
    }
}
