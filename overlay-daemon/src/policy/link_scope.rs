//! Stops the packets that would bypass the policies because they don't use a pod's own address:
//! link-local IPv6, multicast and broadcast. The rules cannot tell whose they are, so they apply to
//! all pods of a node, but only while a policy selects one of them.

use std::net::{Ipv4Addr, Ipv6Addr};

use base::with_prefix;
use ipnetwork::IpNetwork;
use netlink::nft::{Chain, Expr, Key, Op, Transaction, Type};

use crate::enforcement::compiled::change;
use crate::nft::Operation;

const CHAIN: &str = "link-scope";
/// Has the bridge's name while the rules apply, and is otherwise empty.
const RESTRICTED: &str = "restricted";

pub(super) fn add_chain(transaction: &mut Transaction) {
    transaction.add_set(RESTRICTED, Type::InterfaceName);
    transaction.add_chain(&Chain {
        name: CHAIN,
        hook: None,
    });
    for packets in Expr::neighbour_discovery() {
        transaction.add_rule(CHAIN, packets.then(Expr::return_from_chain()), None);
    }
    let destinations = [
        link_local(),
        with_prefix(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8),
        with_prefix(Ipv4Addr::new(224, 0, 0, 0).into(), 4),
        with_prefix(Ipv4Addr::BROADCAST.into(), 32),
    ];
    let to_link = destinations.map(|network| Expr::destination(network, Op::Equal));
    for packets in to_link.into_iter().chain([from_link_local()]) {
        let rule = packets.counted().then(Expr::drop_packet());
        transaction.add_rule(CHAIN, rule, None);
    }
}

/// The rule for forwarded packets. With `br_netfilter`, they include those that the bridge passes
/// from pod to pod; without it, the pods' ports are isolated.
pub(super) fn between_pods(bridge: &str) -> Expr {
    Expr::output_interface(bridge, Op::Equal).then(if_restricted())
}

/// The rule for packets to this node. Those from a pod's own address are left to its policies.
pub(super) fn to_node() -> Expr {
    from_link_local().then(if_restricted())
}

/// Turns the rules on or off.
pub(super) fn restrict(transaction: &mut Transaction, operation: Operation, bridge: &str) {
    let element = Key::interface(bridge).into();
    change(transaction, operation, RESTRICTED, &[element]);
}

fn if_restricted() -> Expr {
    Expr::input_interface_in_set(RESTRICTED).then(Expr::jump(CHAIN))
}

fn from_link_local() -> Expr {
    Expr::source(link_local(), Op::Equal)
}

fn link_local() -> IpNetwork {
    with_prefix(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).into(), 10)
}
