//! The temporary table `inet heddle_ended`, which drops late replies to ended connections.
//!
//! A reply can still be on its way to a pod when we delete the conntrack entry, for example through
//! the former holder. Conntrack would take it for a new connection from the server, and the pod's
//! next packets for replies. These are neither checked nor translated, so they would leave with the
//! pod's own address for as long as the pod keeps sending.

use std::time::Duration;

use base::IpFamily;
use netlink::conntrack::Tuple;
use netlink::nft::KeyPart::{Destination, Port, Source, SourcePort};
use netlink::nft::{
    Concatenation, DynamicSet, Element, Expr, Family, Handle, Hook, Key, Table, Transaction, Type,
};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::nft;

pub(super) const TABLE: Table = Table::new(Family::Inet, "heddle_ended");
/// How long replies are dropped: conntrack's default timeout for a UDP stream.
pub(super) const LIFETIME: Duration = Duration::from_secs(120);
const CHAIN: &str = "forward";
/// The capacity of each set, which matches the typical size of the conntrack table.
const MAX_CONNECTIONS: u32 = 262_144;

/// Keeps the replies to these connections from creating a conntrack entry. They are accepted again
/// as soon as the pod's next packet has created one.
pub(super) fn block(connections: &[Tuple]) -> netlink::Result<()> {
    if connections.is_empty() {
        return Ok(());
    }
    let mut transaction = Transaction::new(TABLE);
    transaction.add_table();
    transaction.add_base_chain(CHAIN, Hook::FORWARD);
    transaction.flush_chain(CHAIN);
    // A packet to a Service or host port is no late reply, even if it has the same ports after
    // translation, as with SIP.
    transaction.add_rule(CHAIN, Expr::ct_status_dnat().then(Expr::accept()), None);
    for family in IpFamily::ALL {
        let set = family.choose("replies4", "replies6");
        transaction.add_dynamic_set(&DynamicSet {
            name: set,
            key: family.choose(Type::Ipv4Flow, Type::Ipv6Flow),
            size: MAX_CONNECTIONS,
            timeout: Some(LIFETIME),
        });
        let packet = Concatenation::new(family, &[Source, SourcePort, Port, Destination]);
        let is_late = Expr::ct_status_unconfirmed().then(packet.in_set(set));
        transaction.add_rule(CHAIN, is_late.counted().then(Expr::drop_packet()), None);
        let replies: Vec<_> = connections
            .iter()
            .filter(|connection| IpFamily::of(connection.source) == family)
            .map(reply_to)
            .collect();
        transaction.add_missing_elements(set, &replies);
    }
    Handle::new()?.commit(&transaction)
}

fn reply_to(connection: &Tuple) -> Element {
    let server = (connection.destination, connection.destination_port);
    let pod = (connection.source, connection.source_port);
    Key::flow(server.into(), pod.into()).into()
}

/// Whether the table exists, or the kernel does not say.
pub(super) fn has_table() -> bool {
    let found = Handle::new().and_then(|mut nft| nft.has_table(TABLE));
    found.unwrap_or(true)
}

/// Deletes the table, if it exists. Call this once its elements have expired.
pub(super) async fn delete_table() {
    // The task fails only if it panics, and the panic is already printed.
    if let Ok(Err(error)) = spawn_blocking(|| nft::delete_table(TABLE)).await {
        warn!(%error, "cannot delete the nftables table {}", TABLE.name);
    }
}
