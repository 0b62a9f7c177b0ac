//! Properties that must hold for arbitrary input. Used by this crate's tests and by `fuzz/`.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use crate::message::{Body, Message};
use crate::{MAX_DATAGRAM, Output, PeerTable, Replica, Table};

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 32, 1, 0));

/// Feeds `bytes` to a replica as a peer's datagram: as is, with the correct echo, and as the
/// records in a delta and in a chunk.
pub fn datagram(bytes: &[u8]) {
    let now = Duration::ZERO;
    let mut replica = Replica::new(Arc::default(), [0; 32], now);
    let is_up = true;
    replica.set_peer(PEER, is_up, now);
    replica.restore(
        PEER,
        PeerTable {
            table: Arc::default(),
            is_hidden: false,
        },
    );
    replica.advance(now);
    let Some(Output::Send(_, query)) = replica.take_output() else {
        unreachable!("a new peer is queried");
    };
    let Some(query) = Message::decode(&query) else {
        unreachable!("a query is valid");
    };
    let empty_hash = query.hash;
    receive(&mut replica, bytes);
    let echo = query.token;
    if let Some(message) = Message::decode(bytes) {
        for body in [Body::Query, message.body.clone()] {
            let with_echo = Message {
                echo,
                body,
                ..message
            };
            if let Some(datagram) = with_echo.encode() {
                receive(&mut replica, &datagram);
            }
        }
    }
    let hash = Table::decode(bytes).map_or(empty_hash, |table| table.hash());
    let bodies = [
        Body::Query,
        Body::Chunk {
            table: hash,
            offset: 0,
            bytes,
        },
        Body::Delta {
            base: hash,
            removed: bytes,
            added: bytes,
        },
        Body::Delta {
            base: empty_hash,
            removed: &[],
            added: bytes,
        },
    ];
    for body in bodies {
        let message = Message {
            echo,
            hash,
            body,
            ..query
        };
        if let Some(datagram) = message.encode() {
            receive(&mut replica, &datagram);
        }
    }
}

/// Delivers a datagram, and checks that the node only sends valid datagrams and holds valid tables.
fn receive(replica: &mut Replica, bytes: &[u8]) {
    replica.receive(PEER, bytes, Duration::ZERO);
    replica.advance(Duration::ZERO);
    while let Some(output) = replica.take_output() {
        if let Output::Send(_, datagram) = output {
            assert!(datagram.len() <= MAX_DATAGRAM && Message::decode(&datagram).is_some());
        }
    }
    if let Some(PeerTable { table, .. }) = replica.copy(PEER) {
        assert_eq!(Table::decode(table.bytes()).as_ref(), Some(&**table));
    }
}
