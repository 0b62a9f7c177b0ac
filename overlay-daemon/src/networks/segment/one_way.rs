//! The rules for a pair of bridge ports where only one side, the client, may open connections to
//! the other, the server. This happens when the client has several interfaces: it shares a network
//! with the server through one of them, but sends from another.
//!
//! We avoid conntrack, because in the `bridge` family it would slow down every frame on every
//! bridge of the host. TCP and ICMP need no state: we refuse SYNs and echo requests that come from
//! the server. For UDP and SCTP, an nftables set remembers the flows that the client has opened.

use std::time::Duration;

use base::Protocol;
use netlink::nft::KeyPart::{Destination, Port, Source, SourcePort};
use netlink::nft::{Concatenation, DynamicSet, Expr, IpFamily, Transaction, Type};

/// The chain for frames from the client to the server.
pub const REQUESTS: &str = "requests";
/// The chain for frames from the server to the client.
pub const REPLIES: &str = "replies";
/// The names of the sets that remember the flows, for IPv4 and IPv6.
pub const FLOW_SETS: [&str; 2] = ["flows4", "flows6"];
/// How long an idle flow is remembered. This matches conntrack's timeout for UDP streams in most
/// distributions. Requests and replies must use the same value: otherwise an element could have
/// more time left than its own timeout, and `nft` could not reload a saved ruleset.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The capacity of each flow set, chosen to match the typical size of the conntrack table. Once a
/// set is full, replies to new flows are refused.
const MAX_FLOWS: u32 = 262_144;

/// Adds both chains and their sets. `refuse` turns a match into a rule that refuses the matching
/// frames.
pub fn add(transaction: &mut Transaction, refuse: fn(Expr) -> Expr) {
    let mut requests = Vec::new();
    let mut replies = vec![refuse(Expr::tcp_connection_attempt())];
    for (family, set) in IpFamily::ALL.into_iter().zip(FLOW_SETS) {
        transaction.add_dynamic_set(&DynamicSet {
            name: set,
            key: family.choose(Type::Ipv4Flow, Type::Ipv6Flow),
            size: MAX_FLOWS,
            timeout: Some(TIMEOUT),
        });
        let request = Concatenation::in_frame(family, &[Source, SourcePort, Port, Destination]);
        let reply = Concatenation::in_frame(family, &[Destination, Port, SourcePort, Source]);
        for protocol in [Protocol::Udp, Protocol::Sctp] {
            let packets = || Expr::transport(protocol.number());
            requests.push(packets().then(request.record(set, &[], TIMEOUT)));
            // A non-first fragment has no ports, so it matches neither rule and is accepted. That
            // is harmless, because it is useless without the first fragment.
            replies.push(refuse(packets().then(reply.not_in_set(set))));
            let is_known = packets().then(reply.in_set(set));
            replies.push(is_known.then(reply.record(set, &[], TIMEOUT)));
        }
        replies.push(refuse(Expr::frame_with_echo_request(family)));
    }
    for (chain, mut rules) in [(REQUESTS, requests), (REPLIES, replies)] {
        rules.push(Expr::accept());
        transaction.add_chain_with_rules(chain, None, rules);
    }
}
