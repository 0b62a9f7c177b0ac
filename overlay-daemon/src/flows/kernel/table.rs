//! The nftables table `inet heddle_flows`, which logs the first packet of each allowed connection
//! from or to a pod of this node.
//!
//! A connection either terminates on the node or leaves it, so it passes exactly one of the two
//! base chains, after destination NAT, the policies and the guards. Additional chains log TCP
//! SYN-ACKs before NAT or IPVS rewrites the server's address.

use netlink::nft::{Chain, Expr, Hook, Op, Transaction};

use crate::nft::destinations;

/// The log prefixes for connections without and with destination NAT.
pub(super) const DIRECT: &str = "allowed";
pub(super) const TRANSLATED: &str = "translated";

/// The log prefix for a server's SYN-ACK.
pub(super) const ACCEPTED: &str = "accepted";

// The names of the chains.
const POSTROUTING: &str = "leaving";
const INPUT: &str = "arriving";
const ALLOWED: &str = "log-allowed";
/// Enough for about 16,000 translated connections per second.
const MAX_DESTINATIONS: u32 = 65_536;

/// The priority offset that puts a chain ahead of NAT and IPVS on its hook.
const BEFORE_NAT: i32 = -110;

/// Adds the whole content of the table. Its rules log to the nflog `group`.
pub(super) fn fill(transaction: &mut Transaction, bridge: &str, group: u16) {
    destinations::add_maps(transaction, MAX_DESTINATIONS);
    add_first_packet_chains(transaction, bridge);
    add_answer_chains(transaction, bridge, group);
    add_log_rules(transaction, group);
}

/// Adds the chain [`ALLOWED`], and the base chains that send it the first packets from and to pods.
fn add_first_packet_chains(transaction: &mut Transaction, bridge: &str) {
    for (name, hook) in [
        (ALLOWED, None),
        // The kernel evaluates a NAT chain only for first packets. The guards precede this one, and
        // masquerading follows it.
        (POSTROUTING, Some(Hook::FIRST_SNAT_POSTROUTING.shifted(1))),
        // A filter chain, because all NAT chains on this hook run before the policies.
        (INPUT, Some(Hook::LATE_INPUT.shifted(1))),
    ] {
        transaction.add_chain(&Chain { name, hook });
    }
    let from_pods = || Expr::input_interface(bridge, Op::Equal);
    for (chain, packets) in [
        (POSTROUTING, from_pods()),
        (POSTROUTING, Expr::output_interface(bridge, Op::Equal)),
        // This chain sees all packets. Only the first of a connection has an unconfirmed conntrack
        // entry.
        (INPUT, Expr::ct_status_unconfirmed().then(from_pods())),
    ] {
        transaction.add_rule(chain, packets.then(Expr::goto(ALLOWED)), None);
    }
}

/// Adds the chains that log the SYN-ACKs from and to pods.
fn add_answer_chains(transaction: &mut Transaction, bridge: &str, group: u16) {
    for (name, hook) in [
        ("answer-forwarded", Hook::FORWARD),
        ("answer-sent", Hook::OUTPUT.shifted(BEFORE_NAT)),
        ("answer-arriving", Hook::LATE_INPUT.shifted(BEFORE_NAT)),
    ] {
        transaction.add_base_chain(name, hook);
        let from_pods = Expr::input_interface(bridge, Op::Equal);
        let to_pods = Expr::output_interface(bridge, Op::Equal);
        for packets in [from_pods, to_pods] {
            let rule = Expr::accepted_tcp_connection()
                .then(packets)
                .then(Expr::log(group, ACCEPTED))
                .then(Expr::accept());
            transaction.add_rule(name, rule, None);
        }
    }
}

/// Fills the chain [`ALLOWED`]. For a translated connection, it stores the original destination
/// before it logs.
fn add_log_rules(transaction: &mut Transaction, group: u16) {
    let rules = [
        // Skip the reset sent for a refused packet, which is the first packet of its connection to
        // get here.
        Expr::ct_direction_reply().then(Expr::accept()),
        Expr::ct_status_without_dnat()
            .then(Expr::log(group, DIRECT))
            .then(Expr::accept()),
    ];
    let translated = destinations::rules().chain([Expr::log(group, TRANSLATED)]);
    for rule in rules.into_iter().chain(translated) {
        transaction.add_rule(ALLOWED, rule, None);
    }
}
