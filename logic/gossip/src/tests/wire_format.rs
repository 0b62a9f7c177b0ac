//! Compares our encoding with the bytes that the previous release sends and expects. If one of
//! these tests fails, a rolling upgrade would split the cluster.

use super::*;
use crate::election::{Ballot, ElectorList, Holders, Page, Proposal, Reply, Request};
use crate::keyring::{RotationPhase, Step};
use crate::record::Identity;
use crate::removals::{REMOVALS_PER_MESSAGE, Removal};
use crate::wire::{
    Buckets, Challenge, ClaimRequest, KeyMessage, ListMessage, Message, Summary, Terms,
};

const SESSION: u64 = 1_790_000_000_000_000;
const SUMMARY: Summary = Summary {
    number: 3,
    removals: 4,
};

fn removal() -> Removal {
    Removal {
        number: u64::MAX,
        key: private_key(2).public(),
        name: u64::MAX - 1,
        slot: Some(u32::MAX),
    }
}

fn claim() -> ClaimRequest {
    ClaimRequest {
        owner: "node-1".into(),
        instance: 1,
        session: 2,
        slot: 3,
        attempt: 4,
        sent: 5,
        elector: address(0),
        terms: Terms {
            keep: true,
            resume: false,
        },
    }
}

/// One message of each kind, except those about lists of electors.
fn messages() -> Vec<Message> {
    let own = record("node-1", 1, SESSION, 1);
    let challenge = Challenge {
        node: own.id(),
        address: address(1),
        sent: 6,
        cookie: [7; 16],
    };
    vec![
        Message::Swim(vec![1, 2]),
        Message::Suspected {
            identity: Identity {
                generation: 1,
                id: record::name_hash("node-1"),
                addr: address(1),
            },
            incarnation: 2,
        },
        Message::Updates(vec![own.tombstone()]),
        Message::Digest {
            own: Box::new(own.clone()),
            buckets: Buckets([own.hash(); record::BUCKETS]),
        },
        Message::Records {
            records: vec![(own, true)],
            wanted: 5,
            more: false,
        },
        Message::Claim(claim()),
        Message::Answer {
            of: claim(),
            granted: true,
        },
        Message::Release {
            instance: 1,
            slot: 2,
            attempt: 3,
        },
        Message::Cloned {
            original: address(1),
        },
        Message::Key(KeyMessage {
            step: Step {
                generation: 1,
                fingerprint: 2,
                phase: RotationPhase::Used,
            },
            masked_key: vec![3; 4],
            members: 5,
            wants_reply: false,
            is_deferred: true,
        }),
        Message::Ping(challenge),
        Message::Pong(challenge),
        Message::Removals {
            removals: vec![removal()],
            wants_reply: true,
        },
    ]
}

/// One message of each kind that concerns lists of electors.
fn list_messages() -> Vec<Message> {
    let holders = Holders {
        by_seat: [(address(1), NodeId(8))].into(),
        is_automatic: true,
    };
    let list = ElectorList {
        number: 1,
        addresses: vec![address(1)],
        previous: vec![address(0)],
        holders: holders.clone(),
    };
    let ballot = Ballot { round: 2, nonce: 3 };
    let proposal = Proposal {
        ballot,
        addresses: vec![address(2)],
        holders,
    };
    let page = Page {
        serves: 1,
        from: 2,
        next: Some(4),
        grants: vec![Grant {
            slot: 3,
            owner: "node-1".into(),
            instance: 5,
            session: 6,
            attempt: 7,
            key: PublicKey::UNKNOWN,
            is_kept: true,
        }],
    };
    let requests = [
        Request::Prepare(ballot),
        Request::Accept(proposal.clone()),
        Request::Grants(4),
        Request::Progress,
        Request::Presence,
    ]
    .map(|request| ListMessage::Request {
        list: list.clone(),
        elector: address(1),
        request,
    });
    let replies = [
        Reply::Promised(ballot, Some(proposal)),
        Reply::Accepted(ballot),
        Reply::Outbid(ballot),
        Reply::Grants(page),
        Reply::Serving,
        Reply::Present,
    ]
    .map(|reply| ListMessage::Reply {
        number: 1,
        elector: address(1),
        reply,
    });
    let others = [
        ListMessage::Current(list),
        ListMessage::Claim {
            number: 1,
            claim: claim(),
        },
        ListMessage::Answer {
            number: 1,
            of: claim(),
            granted: false,
        },
    ];
    let all = others.into_iter().chain(requests).chain(replies);
    all.map(Message::List).collect()
}

#[test]
fn messages_have_the_recorded_encoding() {
    let messages = [messages(), list_messages()].concat();
    let recorded: Vec<&str> = include_str!("fixtures/messages.hex").lines().collect();
    assert_eq!(messages.len(), recorded.len());
    for (message, recorded) in messages.into_iter().zip(recorded) {
        let bytes = message.encode_with(SUMMARY).unwrap();
        assert_eq!(hex::encode(&bytes), recorded, "{message:?}");
        assert_eq!(Message::decode_with_summary(&bytes).unwrap().0, message);
    }
}

/// The datagram is node 1's first digest for node 0.
#[test]
fn recorded_datagram_is_accepted() {
    let mut net = Net::new();
    net.start(0, &["k"]);
    let bytes = hex::decode(include_str!("fixtures/datagram.hex").trim()).unwrap();
    let from = address(1);
    net.command(0, Input::Datagram { from, bytes });
    assert_eq!(net.nodes[&0].counters().rejected(), 0);
    assert!(member_record(&net, 0, "node-1").is_some());
}

#[test]
fn largest_message_of_removals_fits_into_a_datagram() {
    let message = Message::Removals {
        removals: vec![removal(); REMOVALS_PER_MESSAGE],
        wants_reply: true,
    };
    assert!(message.encode_with(SUMMARY).unwrap().len() <= limits::MAX_PAYLOAD);
}
