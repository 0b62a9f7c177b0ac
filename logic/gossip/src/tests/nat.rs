//! Tests the pings that find a path to a hidden node. Also tests that a list of electors fits in a
//! datagram.

use super::*;
use crate::election::{Ballot, ElectorList, Holders, Proposal, Request};
use crate::limits::{MAX_ELECTORS, MAX_PAYLOAD};
use crate::wire::{ListMessage, Message};

const ROUTER: SocketAddr =
    SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 1)), 40_000);

fn sent_to(address: SocketAddr, outputs: Vec<Output>) -> Vec<Vec<u8>> {
    let bytes = |output| match output {
        Output::Send { to, bytes, .. } if to == address => Some(bytes),
        _ => None,
    };
    outputs.into_iter().filter_map(bytes).collect()
}

/// The datagrams that return to the source.
fn answers(node: &mut Gossip, from: SocketAddr, bytes: &[u8]) -> Vec<Vec<u8>> {
    sent_to(
        from,
        node.handle(
            Input::Datagram {
                from,
                bytes: bytes.to_vec(),
            },
            Net::new().time(),
        ),
    )
}

/// A node and its first datagram to node 0.
fn greeting(node: u8, reach: Reach, key: &str) -> (Gossip, Vec<u8>) {
    let (gossip, outputs) = Gossip::new(
        Settings {
            reach,
            ..settings(node, &[key])
        },
        None,
        Net::new().time(),
    );
    (
        gossip,
        sent_to(address(0), outputs).pop().unwrap_or_default(),
    )
}

#[test]
fn replies_are_not_amplified_until_the_source_answers_a_ping() {
    let (mut elector, _) = greeting(0, Reach::Local, "k");
    assert!(answers(&mut elector, ROUTER, &greeting(5, Reach::Hidden, "other").1).is_empty());
    let (mut hidden, digest) = greeting(5, Reach::Hidden, "k");
    let pings = answers(&mut elector, ROUTER, &digest);
    assert!(pings.len() == 1 && pings[0].len() < digest.len());
    let pongs = answers(&mut hidden, address(0), &pings[0]);
    assert_eq!(hidden.seen_at(Net::new().time()), Some(ROUTER.ip()));

    // Another process has another secret.
    let (mut restarted, _) = Gossip::new(
        Settings {
            seed: [99; 32],
            ..settings(0, &["k"])
        },
        None,
        Net::new().time(),
    );
    answers(&mut restarted, ROUTER, &digest);
    assert!(answers(&mut restarted, ROUTER, &pongs[0]).is_empty());
    assert_eq!(answers(&mut elector, ROUTER, &pongs[0]).len(), 1);
}

#[test]
fn replies_to_a_new_public_address_are_not_reported_as_an_unknown_key() {
    let ((mut elector, _), now) = (greeting(0, Reach::Local, "k"), Net::new().time());
    let settings = Settings {
        reach: Reach::Public([203, 0, 113, 1].into()),
        discovers_address: true,
        ..settings(5, &["k"])
    };
    let (mut moved, outputs) = Gossip::new(settings, None, now);
    answers(
        &mut moved,
        address(0),
        &greeting(6, Reach::Local, "other").1,
    );
    assert_eq!(moved.mismatches(now).count(), 1);
    for reply in answers(&mut elector, ROUTER, &sent_to(address(0), outputs)[0]) {
        answers(&mut moved, address(0), &reply);
    }
    assert_eq!(moved.record().address.ip(), ROUTER.ip());
    assert_eq!(moved.mismatches(now).count(), 0);
}

#[test]
fn longest_list_fits_a_datagram_and_its_holders_are_appended() {
    let seats = |first: u16| {
        Vec::from_iter(
            (first..)
                .take(MAX_ELECTORS)
                .map(|host| SocketAddr::from(([host; 8], u16::MAX))),
        )
    };
    let holders = |seats: &[SocketAddr]| Holders {
        by_seat: seats.iter().map(|seat| (*seat, NodeId(u64::MAX))).collect(),
        is_automatic: true,
    };
    let message = |holders: &dyn Fn(&[SocketAddr]) -> Holders| {
        let list = ElectorList {
            number: u64::MAX,
            addresses: seats(10),
            previous: seats(20),
            holders: holders(&[seats(10), seats(20)].concat()),
        };
        let ballot = Ballot {
            round: u64::MAX,
            nonce: u64::MAX,
        };
        let request = Request::Accept(Proposal {
            ballot,
            addresses: seats(30),
            holders: holders(&seats(30)),
        });
        Message::List(ListMessage::Request {
            list,
            elector: seats(10)[0],
            request,
        })
    };
    let bytes = message(&holders)
        .encode_with(wire::Summary::default())
        .unwrap();
    assert!(bytes.len() <= MAX_PAYLOAD, "{}", bytes.len());
    assert_eq!(
        Message::decode_with_summary(&bytes).unwrap().0,
        message(&holders)
    );
    assert_eq!(
        Message::decode(&bytes).unwrap(),
        message(&|_| Holders::default())
    );
}
