//! Which datagrams reach a feature.

use gossip::PrivateKey;
use gossip::signature::Purpose;
use serde::{Deserialize, Serialize};

use super::*;

const PEER: [u8; 4] = [10, 0, 1, 0];
const STRANGER: [u8; 4] = [192, 0, 2, 1];

/// The peer with the number N has the CIDR 10.0.N.0/24, and `key(N)`.
#[derive(Debug)]
struct Nodes;

impl Roster for Nodes {
    fn overlay_address(&self, _: IpAddr) -> Option<IpAddr> {
        None
    }

    fn is_peer_address(&self, address: IpAddr) -> bool {
        address == IpAddr::from(PEER)
    }

    fn has_peer(&self, _: &str) -> bool {
        true
    }

    fn signer_for(&self, addresses: &[IpAddr]) -> Option<Signer> {
        let [IpAddr::V4(address)] = addresses else {
            return None;
        };
        let number = address.octets()[2];
        Some(Signer {
            name: number.to_string().into(),
            key: key(number).public(),
        })
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Claim {
    sequence: u64,
    node: u8,
}

impl SignedMessage for Claim {
    const KIND: Kind = Kind::PodAddresses;
    const PURPOSE: Purpose = Purpose::PodAddresses;

    fn addresses(&self) -> Vec<IpAddr> {
        vec![[10, 0, self.node, 2].into()]
    }

    fn sequence(&self) -> u64 {
        self.sequence
    }
}

fn key(node: u8) -> PrivateKey {
    PrivateKey::new([node; 32])
}

fn channel() -> Channel {
    let channel = Channel::default();
    channel.set_roster(Nodes);
    channel
}

#[tokio::test]
async fn only_probes_are_accepted_from_strangers_and_in_any_length() {
    for (kind, from, length, is_delivered) in [
        (Kind::ProbeRequest, STRANGER, 9000, true),
        (Kind::PathQuery, STRANGER, 128, false),
        (Kind::SummaryQuery, STRANGER, 1200, false),
        (Kind::Groups, STRANGER, 12, false),
        (Kind::Names, STRANGER, 100, false),
        (Kind::Names, PEER, MAX_MESSAGE, true),
        (Kind::Names, PEER, MAX_MESSAGE + 1, false),
    ] {
        let channel = channel();
        let mut queue = channel.register(&[kind], 1);
        let mut bytes = kind.header(0);
        bytes.resize(length, 0);
        channel.dispatch(&bytes, (from, 1).into()).await;
        assert_eq!(
            queue.try_recv().is_ok(),
            is_delivered,
            "{kind:?} from {from:?}"
        );
        assert_eq!(channel.rejected(kind), u64::from(!is_delivered));
    }
}

#[tokio::test]
async fn a_full_queue_delays_no_other_kind() {
    let channel = channel();
    let (names, probes) = (
        channel.register(&[Kind::Names], 1),
        channel.register(&[Kind::ProbeRequest], 1),
    );
    for kind in [Kind::Names, Kind::Names, Kind::Groups, Kind::ProbeRequest] {
        channel.dispatch(&kind.header(0), (PEER, 1).into()).await;
    }
    assert_eq!((names.len(), probes.len()), (1, 1));
}

#[tokio::test]
async fn a_signed_kind_is_never_delivered_unverified() {
    let channel = channel();
    let queue = channel.register(&[Kind::PodAddresses], 1);
    channel
        .dispatch(&Kind::PodAddresses.header(0), (PEER, 1).into())
        .await;
    assert!(queue.is_empty());
}

#[test]
fn only_the_content_that_the_owner_has_signed_is_accepted() {
    let mut inbox = channel().register_signed::<Claim>(1);
    let claim = Claim {
        sequence: 7,
        node: 1,
    };
    assert_eq!(inbox.verify(&sign(&claim, &key(2)).unwrap()), None);
    let datagram = sign(&claim, &key(1)).unwrap();
    for index in 0..datagram.len() {
        let mut changed = datagram.clone();
        changed[index] ^= 1;
        assert_eq!(inbox.verify(&changed), None, "byte {index}");
        assert_eq!(inbox.verify(&datagram[..index]), None);
    }
    assert_eq!(inbox.verify(&datagram), Some(("1".into(), claim)));
}

#[test]
fn repeated_messages_are_ignored() {
    let mut inbox = channel().register_signed::<Claim>(1);
    let mut accept = |node, sequence| {
        inbox
            .verify(&sign(&Claim { sequence, node }, &key(node)).unwrap())
            .is_some()
    };
    assert!(accept(1, 5) && accept(1, 6) && accept(2, 5));
    assert!(!accept(1, 6) && !accept(1, 5) && accept(1, 7));
}
