//! Makes a UDP server's reply come from the address that the client sent its request to.
//!
//! A server that listens on the wildcard address without `IP_PKTINFO` gets its source address from
//! the route to the client, and the client discards replies from an unexpected address. So rules in
//! the container record which address each datagram arrived at, and rewrite the source of any reply
//! that doesn't match a recorded flow. NAT can't do this: the reply would clash with the request's
//! conntrack entry.

use std::time::Duration;

use base::IpFamily;
use nix::errno::Errno;

use crate::error::Result;
use crate::netns::Netns;
use crate::nft::{
    Concatenation, DataMap, DynamicMap, DynamicSet, Expr, Family, Handle, Hook, KeyPart, Op, Table,
    Transaction, Type,
};

const TABLE: Table = Table::new(Family::Inet, "heddle_replies");
const REQUESTS: &str = "requests";
const REPLIES: &str = "replies";
/// How long a flow is remembered: as long as conntrack keeps a UDP stream.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The size of each set. The kernel preallocates buckets based on the lower 16 bits of the size
/// (`nft_rhash_init`), so this uses less memory than the default of 65,535.
const MAX_FLOWS: u32 = 1 << 16;

/// Writes the table. An existing one is replaced, because it may remember the address of a removed
/// interface.
pub(super) fn keep_asked_address(netns: &Netns) -> Result<()> {
    let mut handle = Handle::in_netns(netns)?;
    let mut transaction = Transaction::new(TABLE);
    if handle.has_table(TABLE)? {
        transaction.delete_table();
    }
    fill(&mut transaction);
    match handle.commit(&transaction) {
        // Packet rewriting is forbidden in a user namespace. The container works without the table.
        Err(error) if error.errno() == Some(Errno::EPERM) => Ok(()),
        committed => committed,
    }
}

fn fill(transaction: &mut Transaction) {
    transaction.add_table();
    transaction.add_base_chain(REQUESTS, Hook::LATE_INPUT);
    transaction.add_base_chain(REPLIES, Hook::RAW_REROUTE);
    for family in IpFamily::ALL {
        add_family(transaction, family);
    }
}

/// Adds the sets of one address family, the rule that records requests, and the rule that corrects
/// replies.
fn add_family(transaction: &mut Transaction, family: IpFamily) {
    // The key of `asked` is the client's address, its port and the local port. `flows` appends the
    // local address.
    let asked = family.choose("asked4", "asked6");
    let flows = family.choose("flows4", "flows6");
    transaction.add_dynamic_map(&DynamicMap {
        map: DataMap {
            name: asked,
            key: family.choose(Type::Ipv4AddressPorts, Type::Ipv6AddressPorts),
            value: Type::address(family),
        },
        size: MAX_FLOWS,
    });
    transaction.add_dynamic_set(&DynamicSet {
        name: flows,
        key: family.choose(Type::Ipv4Flow, Type::Ipv6Flow),
        size: MAX_FLOWS,
        timeout: Some(TIMEOUT),
    });

    let request = [KeyPart::Source, KeyPart::SourcePort, KeyPart::Port];
    let request = Concatenation::new(family, &request);
    let flow = request.and(KeyPart::Destination);
    // Without value parts, as for `flows`, `record` adds the key to a plain set. A full set ends
    // the rule, so `asked` gets no entry while `flows` is full, and a correct reply is never
    // rewritten.
    let record = Expr::udp()
        .then(Expr::of_family(family))
        .then(Expr::input_interface("lo", Op::NotEqual))
        .then(Expr::destination_is_local())
        .then(flow.record(flows, &[], TIMEOUT))
        .then(request.record(asked, &[KeyPart::Destination], TIMEOUT));
    transaction.add_rule(REQUESTS, record, None);

    // A reply has its request's key with source and destination swapped. Rewrite its source address
    // unless a request was sent to that address.
    let reply = [KeyPart::Destination, KeyPart::Port, KeyPart::SourcePort];
    let reply = Concatenation::new(family, &reply);
    let correct = Expr::udp()
        .then(reply.and(KeyPart::Source).not_in_set(flows))
        .then(reply.set_source(asked));
    transaction.add_rule(REPLIES, correct, None);
}
