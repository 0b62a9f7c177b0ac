//! Input from faulty members, strangers, damaged disks and later versions: no panic, and the node
//! keeps its own record.

use super::wire::{ClaimRequest, Message};
use super::*;

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        Just(0),
        Just(1),
        Just(u64::MAX),
        Just(u64::MAX - 1),
        any::<u64>()
    ]
}

fn name() -> impl Strategy<Value = String> {
    prop_oneof!["node-[0-3]", ".{0,20}", Just("x".repeat(300))]
}

fn socket() -> impl Strategy<Value = SocketAddr> {
    prop_oneof![(0..4_u8).prop_map(address), any::<SocketAddr>()]
}

fn record() -> impl Strategy<Value = Record> {
    let cidr = (any::<IpAddr>(), 0..=32_u8)
        .prop_map(|(ip, prefix)| IpNetwork::new(ip, prefix).expect("a prefix that fits"));
    let node = (
        name(),
        proptest::collection::vec(any::<IpAddr>(), 0..3),
        any::<[u8; 6]>(),
        proptest::collection::vec(cidr, 0..3),
    )
        .prop_map(|(name, endpoints, vtep_mac, pod_cidrs)| crate::Node {
            name,
            endpoints,
            vtep_mac,
            pod_cidrs,
            tunnel_keys: None,
            is_trusting: false,
        });
    let slot = proptest::option::of(prop_oneof![Just(u32::MAX), 0..20_u32]);
    let numbers = (number(), number(), any::<u32>(), number());
    (node, socket(), numbers, slot, any::<bool>()).prop_map(
        |(node, address, (instance, session, version, generation), slot, forgotten)| Record {
            node,
            address,
            instance,
            session,
            version,
            generation,
            slot,
            forgotten,
            key: PublicKey::default(),
            signature: signature::Signature::default(),
        },
    )
}

fn claim() -> impl Strategy<Value = ClaimRequest> {
    (
        name(),
        number(),
        number(),
        (any::<u32>(), number(), number()),
        socket(),
    )
        .prop_map(
            |(owner, instance, session, (slot, attempt, sent), elector)| ClaimRequest {
                owner,
                instance,
                session,
                slot: slot % 20,
                attempt,
                sent,
                elector,
                terms: wire::Terms::default(),
            },
        )
}

fn message() -> impl Strategy<Value = Message> {
    let records = proptest::collection::vec((record(), any::<bool>()), 0..4);
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..60).prop_map(Message::Swim),
        proptest::collection::vec(record(), 0..4).prop_map(Message::Updates),
        (record(), any::<u32>()).prop_map(|(own, hash)| Message::Digest {
            own: Box::new(own),
            buckets: wire::Buckets([hash; crate::record::BUCKETS]),
        }),
        (records, any::<u64>(), any::<bool>()).prop_map(|(records, wanted, more)| {
            Message::Records {
                records,
                wanted,
                more,
            }
        }),
        claim().prop_map(Message::Claim),
        (claim(), any::<bool>()).prop_map(|(of, granted)| Message::Answer { of, granted }),
        (number(), any::<u32>(), number()).prop_map(|(instance, slot, attempt)| {
            Message::Release {
                instance,
                slot,
                attempt,
            }
        }),
    ]
}

/// Processes the messages and checks that the node still knows itself.
fn process_all(messages: Vec<(u8, Message)>) {
    let mut now = Time {
        monotonic: Duration::ZERO,
        wall: Duration::from_secs(1_790_000_000),
    };
    let (mut machine, _) = Machine::new(settings(0, &["k"]), None, now);
    for (from, message) in messages {
        let bytes = message.encode().unwrap();
        machine.receive(address(from), opened(from, &bytes), now);
        now.monotonic = machine
            .next_tick()
            .clamp(now.monotonic, now.monotonic + Duration::from_secs(5));
        machine.handle(Input::Tick, now);
        assert!(machine.nodes().any(|member| member.node.name == "node-0"));
    }
}

proptest! {
    #[test]
    fn arbitrary_messages_do_not_panic(messages in proptest::collection::vec((1..4_u8, message()), 1..8)) {
        process_all(messages);
    }

    #[test]
    fn truncated_and_modified_datagrams_are_rejected(cut in 0usize..400, bit in 0usize..3200) {
        let mut net = Net::new();
        (0..2).for_each(|node| net.start(node, &["k"]));
        let (from, _, bytes) = net.sent.iter().find(|(_, to, _)| *to == address(0)).cloned().unwrap();
        let mut short = bytes.clone();
        short.truncate(cut % bytes.len());
        let mut turned = bytes.clone();
        turned[bit / 8 % bytes.len()] ^= 1 << (bit % 8);
        let now = net.time();
        let (mut gossip, _) = Gossip::new(settings(0, &["k"]), None, now);
        for bytes in [short, turned] {
            gossip.handle(Input::Datagram { from, bytes }, now);
        }
        let counters = gossip.counters();
        prop_assert_eq!(counters.wrong_key + counters.malformed + counters.version, 2);
        prop_assert_eq!(gossip.nodes().count(), 1);
    }

    #[test]
    fn arbitrary_stored_state_does_not_panic(text in ".{0,200}", instance in number(), session in number(), attempt in number(), known in proptest::collection::vec(record(), 0..4)) {
        drop(serde_json::from_str::<PersistentState>(&text));
        let stored = PersistentState {
            instance,
            session,
            last_attempt: attempt,
            claim: Some(Claim { slot: 3, attempt }),
            last_majority_wall: Some(session),
            known,
            ..PersistentState::default()
        };
        let now = Time { monotonic: Duration::ZERO, wall: Duration::from_secs(1) };
        let (mut machine, _) = Machine::new(settings(0, &["k"]), Some(stored), now);
        let later = Time { monotonic: Duration::from_secs(20), ..now };
        machine.handle(Input::Tick, later);
    }
}

/// Later versions may add messages and fields.
#[test]
fn unknown_messages_and_fields_are_ignored() {
    let now = Time {
        monotonic: Duration::ZERO,
        wall: Duration::from_secs(1_790_000_000),
    };
    let (mut machine, _) = Machine::new(settings(0, &["k"]), None, now);
    machine.receive(address(1), opened(1, &[200, 1, 2, 3]), now);
    assert_eq!((machine.malformed(), machine.nodes().count()), (1, 1));
    let (other, _) = Machine::new(settings(1, &["k"]), None, now);
    let mut bytes = Message::Updates(vec![other.record().clone()])
        .encode()
        .unwrap();
    bytes.extend_from_slice(b"another field");
    machine.receive(address(1), opened(1, &bytes), now);
    assert_eq!((machine.malformed(), machine.nodes().count()), (1, 2));
}

#[test]
fn state_of_other_versions_can_be_read() {
    let stored: PersistentState =
        serde_json::from_str(include_str!("fixtures/gossip.json")).unwrap();
    assert_eq!(
        stored.claim,
        Some(Claim {
            slot: 7,
            attempt: 3
        })
    );
    assert_eq!((stored.grants.len(), stored.known.len()), (1, 1));
    // Later versions may add keys. A downgrade must not lose the claim.
    let mut later: serde_json::Value = serde_json::to_value(&stored).unwrap();
    later["colour"] = "blue".into();
    later["grants"][0]["weight"] = 5.into();
    later["known"][0]["zone"] = "west".into();
    assert_eq!(
        serde_json::from_value::<PersistentState>(later).unwrap(),
        stored
    );
}
