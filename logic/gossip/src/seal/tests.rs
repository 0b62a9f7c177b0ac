//! Tests of encryption, authentication and replay protection.

use std::collections::HashSet;

use proptest::prelude::*;

use super::*;
use crate::limits::{MAX_CLOCK_SKEW, SEAL_OVERHEAD};

fn private_key(name: &str) -> PrivateKey {
    PrivateKey::new([name.as_bytes()[0]; 32])
}

fn seal(keys: &[&str], name: &str, session: u64) -> Seal {
    let keys: Vec<Key> = keys
        .iter()
        .map(|key| Key::from_secret(key.as_bytes()))
        .collect();
    let mut seal = Seal::new(&keys, "cluster", name.into(), private_key(name));
    seal.set_session(session);
    seal
}

const RECEIVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

impl Seal {
    fn seal_to_receiver(&mut self, payload: &[u8]) -> Vec<u8> {
        self.seal(payload, RECEIVER).unwrap()
    }

    fn received(&mut self, datagram: &[u8]) -> Result<Opened, Rejected> {
        self.open(datagram, RECEIVER, Duration::ZERO, |_| true)
    }
}

#[test]
fn datagram_is_valid_for_one_cluster_and_receiver() {
    let datagram = seal(&["k"], "a", 1).seal_to_receiver(b"x");
    let other_address = "192.0.2.2".parse().unwrap();
    let misdirected = seal(&["k"], "b", 1).open(&datagram, other_address, Duration::ZERO, |_| true);
    assert_eq!(misdirected, Err(Rejected::WrongKey));
    let mut other_cluster = Seal::new(
        &[Key::from_secret(b"k")],
        "other",
        "b".into(),
        private_key("b"),
    );
    assert_eq!(other_cluster.received(&datagram), Err(Rejected::WrongKey));
    assert!(seal(&["k"], "b", 1).received(&datagram).is_ok());
}

/// A cloned virtual machine continues with the same state.
#[test]
fn clones_use_different_nonces() {
    let mut clones = [seal(&["k"], "a", 1), seal(&["k"], "a", 1)];
    let [first, second] = clones.each_mut().map(|clone| clone.seal_to_receiver(b"x"));
    assert_ne!(first[1..=NONCE_BYTES], second[1..=NONCE_BYTES]);
}

#[test]
fn sessions_in_the_future_are_rejected() {
    let now = Duration::from_secs(1_790_000_000);
    let latest = now + MAX_CLOCK_SKEW;
    for (session, is_accepted) in [(latest, true), (latest + Duration::from_secs(1), false)] {
        let datagram = seal(&["k"], "a", session.as_micros() as u64).seal_to_receiver(b"x");
        let opened = seal(&["k"], "b", 1).open(&datagram, RECEIVER, now, |_| true);
        assert_eq!(opened.is_ok(), is_accepted, "{opened:?}");
    }
}

#[test]
fn datagram_is_accepted_once_by_holders_of_the_key() {
    let (mut a, mut b) = (seal(&["k"], "a", 1), seal(&["k"], "b", 1));
    let datagram = a.seal_to_receiver(b"hello");
    assert!(!datagram.windows(5).any(|part| part == b"hello"));
    assert!(datagram.len() <= SEAL_OVERHEAD + "a".len() + "hello".len());
    assert_eq!(
        b.received(&datagram),
        Ok(Opened {
            sender: "a".into(),
            session: 1,
            key: private_key("a").public(),
            payload: b"hello".to_vec()
        })
    );
    assert_eq!(b.received(&datagram), Err(Rejected::Replay));
    assert_eq!(
        seal(&["other"], "b", 1).received(&datagram),
        Err(Rejected::WrongKey)
    );
    assert_eq!(a.received(&datagram), Err(Rejected::Replay));
    assert_eq!(
        seal(&["k"], "a", 2).received(&datagram),
        Err(Rejected::DuplicateName)
    );
    assert_eq!(
        seal(&["k"], "a", 0).received(&datagram),
        Err(Rejected::DuplicateName)
    );
    assert_eq!(
        seal(&[], "b", 1).received(&a.seal_to_receiver(b"x")),
        Err(Rejected::WrongKey)
    );
    assert_eq!(seal(&[], "a", 1).seal(b"x", RECEIVER), None);
    assert_eq!(b.received(&[]), Err(Rejected::Malformed));
}

#[test]
fn adjacent_steps_of_a_key_rotation_are_compatible() {
    let stages: [&[&str]; 4] = [&["old"], &["old", "new"], &["new", "old"], &["new"]];
    for pair in stages.windows(2) {
        for (from, to) in [(0, 1), (1, 0)] {
            let datagram = seal(pair[from], "a", 1).seal_to_receiver(b"x");
            assert!(
                seal(pair[to], "b", 1).received(&datagram).is_ok(),
                "{pair:?}"
            );
        }
    }
}

#[test]
fn every_modified_bit_is_detected() {
    let datagram = seal(&["k"], "a", 1).seal_to_receiver(b"hello");
    for bit in 0..datagram.len() * 8 {
        let mut altered = datagram.clone();
        altered[bit / 8] ^= 1 << (bit % 8);
        let expected = if bit < 8 {
            Rejected::Version
        } else {
            Rejected::WrongKey
        };
        assert_eq!(seal(&["k"], "b", 1).received(&altered), Err(expected));
    }
    for length in 0..datagram.len() {
        assert!(seal(&["k"], "b", 1).received(&datagram[..length]).is_err());
    }
}

/// A member knows the encryption key, but not the private key of another member.
#[test]
fn datagram_with_the_key_of_another_node_is_rejected() {
    let mut forged = seal(&["k"], "a", 1);
    forged.public_key = private_key("c").public();
    let datagram = forged.seal_to_receiver(b"x");
    let received = seal(&["k"], "b", 1).received(&datagram);
    assert_eq!(received, Err(Rejected::WrongSignature));
}

/// Its sessions do not end those of the node.
#[test]
fn sessions_are_tracked_per_node_key() {
    let (mut a, mut b) = (seal(&["k"], "a", 5), seal(&["k"], "b", 1));
    let mut other = seal(&["k"], "a", 9);
    other.private_key = private_key("c");
    other.public_key = other.private_key.public();
    assert!(b.received(&other.seal_to_receiver(b"1")).is_ok());
    assert!(b.received(&a.seal_to_receiver(b"2")).is_ok());
}

#[test]
fn new_session_ends_the_previous_one() {
    let (mut old, mut new, mut b) = (
        seal(&["k"], "a", 5),
        seal(&["k"], "a", 6),
        seal(&["k"], "b", 1),
    );
    assert!(b.received(&old.seal_to_receiver(b"1")).is_ok());
    let late = old.seal_to_receiver(b"2");
    assert!(b.received(&new.seal_to_receiver(b"3")).is_ok());
    assert_eq!(b.received(&late), Err(Rejected::EndedSession("a".into())));
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200), known_version: bool) {
        let mut bytes = bytes;
        if known_version && let Some(first) = bytes.first_mut() {
            *first = VERSION;
        }
        prop_assert!(seal(&["k", "l"], "b", 1).received(&bytes).is_err());
    }

    /// Compares the window with a model that remembers all counters.
    #[test]
    fn replay_window_accepts_each_counter_once(steps in proptest::collection::vec((0u64..3, 1u64..3000), 1..300)) {
        let mut window = ReplayWindow::default();
        let (mut session, mut highest, mut seen) = (0, 0, HashSet::new());
        for (in_session, counter) in steps {
            if in_session > session {
                (session, highest) = (in_session, 0);
                seen.clear();
            }
            let fresh = in_session == session && counter + WINDOW - 64 > highest && !seen.contains(&counter);
            prop_assert_eq!(window.accept(in_session, counter), fresh);
            if in_session == session {
                highest = highest.max(counter);
                seen.insert(counter);
            }
        }
    }
}
