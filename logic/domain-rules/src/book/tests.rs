//! One pod with a rule, and another one.
#![allow(clippy::unwrap_used)]

use std::net::Ipv4Addr;

use super::*;

const POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 3));

fn with_rule(mut book: Book, pattern: &str) -> Book {
    book.set_pods([POD, OTHER].chunks(1), |_| {
        vec![Domains::new([pattern]).unwrap().into()]
    });
    book
}

fn host(number: u32) -> IpAddr {
    Ipv4Addr::from(0xc612_0000 + number).into()
}

fn answer(name: &str, number: u32, ttl: u32) -> Answer {
    Answer {
        names: [name.into()].into(),
        addresses: vec![(host(number), ttl)],
    }
}

#[test]
fn later_answers_neither_shorten_nor_displace_a_grant() {
    let (mut book, now) = (with_rule(Book::default(), "*.git.test"), Instant::now());
    book.learn(POD, &answer("a.git.test", 1, 100), now);
    assert_eq!(book.take_changes().added[0].comment, "100 a.git.test");
    book.learn(POD, &answer("a.git.test", 1, 1), now);
    for number in 0..100 {
        book.learn(POD, &answer(&format!("{number}.other.test"), 1, 500), now);
    }
    book.expire(now + Duration::from_secs(99));
    assert_eq!(book.take_changes(), GrantChanges::default());
    assert_eq!(book.names(POD, host(1)).len(), 8);
    book.expire(now + Duration::from_secs(100));
    let GrantChanges { added, removed } = book.take_changes();
    assert!(Domains::is_expired(added[0].number) && !Domains::is_expired(removed[0].number));
    book.set_pods([OTHER].chunks(1), |_| Vec::new());
    assert_eq!(book.take_changes().removed[0].number, added[0].number);
}

#[test]
fn a_full_pod_keeps_its_open_connections_and_leaves_others_their_room() {
    let (mut book, now) = (with_rule(Book::default(), "*.git.test"), Instant::now());
    let learned = (0..100_000)
        .take_while(|number| book.learn(POD, &answer("a.git.test", *number, 9), now))
        .count();
    assert!((8_000..10_000).contains(&learned), "{learned}");
    assert!(
        book.learn(POD, &answer("a.git.test", 0, 9), now)
            && book.learn(OTHER, &answer("a.git.test", 1, 9), now)
    );
    book.evict(POD, now, |_| false);
    assert_eq!(book.overfull(), [POD].into());
    book.evict(POD, now + MIN_AGE, |address| address == host(0));
    let grants = book.take_changes().added;
    assert!(
        book.overfull().is_empty()
            && (1_500..2_000).contains(&grants.len())
            && grants[0].address == host(0)
    );
}

#[test]
fn restored_grants_are_compared_with_the_current_rules() {
    let (mut book, now) = (with_rule(Book::default(), "*.git.test"), Instant::now());
    book.learn(POD, &answer("a.git.test", 1, 0), now);
    book.learn(
        POD,
        &answer(&format!("{}git.test", "long.".repeat(40)), 2, 9),
        now,
    );
    book.expire(now);
    let grants = book.take_all().added;
    assert_eq!(grants.len(), 2);
    for (pattern, expected) in [("*.git.test", &grants[..]), ("b.git.test", &[])] {
        let mut next = Book::default();
        grants.iter().for_each(|grant| next.restore(grant, now));
        assert_eq!(with_rule(next, pattern).take_all().added, expected);
    }
}
