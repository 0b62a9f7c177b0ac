//! The rules for a pair of bridge ports where only one side, the client, may open connections to
//! the other, the server. This happens when the client has several interfaces: it shares a network
//! with the server through one of them, but sends from another.
//!
//! We avoid conntrack, because in the `bridge` family it would slow down every frame on every
//! bridge of the host. TCP and ICMP need no state: we refuse SYNs and echo requests that come from
//! the server. For UDP and SCTP, an nftables set remembers the flows that the client has opened.

use base::Protocol;
use netlink::nft::{Expr, IpFamily, Transaction};

use super::flows::Flows;

/// The chain for frames from the client to the server.
pub const REQUESTS: &str = "requests";
/// The chain for frames from the server to the client.
pub const REPLIES: &str = "replies";

/// Adds both chains and their sets. `refuse` turns a match into a rule that refuses the matching
/// frames.
pub fn add(transaction: &mut Transaction, refuse: fn(Expr) -> Expr) {
    Flows::General.define(transaction);
    let mut requests = Vec::new();
    let mut replies = vec![refuse(Expr::tcp_connection_attempt())];
    for protocol in [Protocol::Udp, Protocol::Sctp] {
        let packets = || Expr::transport(protocol.number());
        requests.extend(Flows::General.record(&packets()));
        replies.extend(accept_later_fragments(protocol));
        for family in IpFamily::ALL {
            replies.push(packets().then(Flows::General.accept_reply(family)));
            replies.push(refuse(packets().then(Flows::General.lack_reply(family))));
        }
    }
    replies.extend(IpFamily::ALL.map(|family| refuse(Expr::frame_with_echo_request(family))));
    for (chain, mut rules) in [(REQUESTS, requests), (REPLIES, replies)] {
        rules.push(Expr::accept());
        transaction.add_chain_with_rules(chain, None, rules);
    }
}

/// The rules for non-first fragments, which have no ports. Accepting them is harmless, because they
/// are useless without the first fragment.
pub fn accept_later_fragments(protocol: Protocol) -> [Expr; 2] {
    IpFamily::ALL.map(|family| {
        Expr::transport(protocol.number())
            .then(Expr::frame_with_later_fragment(family))
            .then(Expr::accept())
    })
}
