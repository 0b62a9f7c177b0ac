//! One pod with a rule, and another one.

use std::net::Ipv4Addr;

use super::eviction::MIN_AGE;
use super::*;

const POD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 3));

fn with_rule(mut store: AnswerStore, pattern: &str) -> AnswerStore {
    store.set_pods([POD, OTHER].chunks(1), |_| {
        vec![Domains::new([pattern]).unwrap().into()]
    });
    store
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
    let (mut store, now) = (
        with_rule(AnswerStore::default(), "*.git.test"),
        Instant::now(),
    );
    store.learn(POD, &answer("a.git.test", 1, 100), now);
    assert_eq!(store.take_changes().added[0].comment, "100 a.git.test");
    store.learn(POD, &answer("a.git.test", 1, 1), now);
    for number in 0..100 {
        store.learn(POD, &answer(&format!("{number}.other.test"), 1, 500), now);
    }
    store.expire(now + Duration::from_secs(99));
    assert_eq!(store.take_changes(), GrantChanges::default());
    assert_eq!(store.names(POD, host(1)).len(), 101);
    store.expire(now + Duration::from_secs(100));
    let GrantChanges { added, removed } = store.take_changes();
    assert!(Domains::is_expired(added[0].number) && !Domains::is_expired(removed[0].number));
    store.set_pods([OTHER].chunks(1), |_| Vec::new());
    assert_eq!(store.take_changes().removed[0].number, added[0].number);
}

#[test]
fn pod_at_its_memory_limit_keeps_open_connections_and_does_not_affect_other_pods() {
    let (mut store, now) = (
        with_rule(AnswerStore::default(), "*.git.test"),
        Instant::now(),
    );
    let learned = (0..100_000)
        .take_while(|number| store.learn(POD, &answer("a.git.test", *number, 9), now))
        .count();
    assert!((8_000..10_000).contains(&learned), "{learned}");
    assert!(
        store.learn(POD, &answer("a.git.test", 0, 9), now)
            && store.learn(OTHER, &answer("a.git.test", 1, 9), now)
    );
    store.evict(POD, now, |_| false);
    assert_eq!(store.overfull(), [POD].into());
    store.evict(POD, now + MIN_AGE, |address| address == host(0));
    let grants = store.take_changes().added;
    assert!(
        store.overfull().is_empty()
            && (1_500..2_000).contains(&grants.len())
            && grants[0].address == host(0)
    );
}

#[test]
fn each_name_of_an_address_lasts_for_its_ttl() {
    let mut store = with_rule(AnswerStore::default(), "*.store.test");
    let now = Instant::now();
    for number in 0..1_000 {
        store.learn(
            POD,
            &answer(&format!("{number}.store.test"), 1, 100 + number),
            now,
        );
    }
    assert!(store.overfull().is_empty());
    assert_eq!(store.lookups(POD).addresses[&host(1)].names.len(), 1_000);
    let mut store = with_rule(store, "0.store.test");
    assert_eq!(store.take_all().added[0].comment, "100 0.store.test");
    let of_flow = store.lookup(POD, host(1)).names;
    assert_eq!(of_flow.len(), 17);
    assert_eq!(
        [&*of_flow[0], &*of_flow[16]],
        ["999.store.test", "0.store.test"]
    );
    store.expire(now + Duration::from_secs(100));
    assert!(Domains::is_expired(store.take_changes().added[0].number));
}

#[test]
fn many_names_for_an_address_in_use_evict_no_grant() {
    let mut store = with_rule(AnswerStore::default(), "*.git.test");
    let mut now = Instant::now();
    store.learn(POD, &answer("idle.git.test", 1, 600), now);
    store.learn(POD, &answer("open.git.test", 2, 0), now);
    for number in 0..6_000 {
        now += Duration::from_millis(10);
        let domain = ["git", "other"][number % 2];
        assert!(store.learn(
            POD,
            &answer(&format!("{number}.{domain}.test"), 3, 600),
            now
        ));
        assert!(store.learn(POD, &answer(&format!("{number}.other.test"), 2, 600), now));
        if number % 100 == 99 {
            store.expire(now);
            for pod in store.overfull() {
                store.evict(pod, now, |address| address != host(1));
            }
            assert!(store.overfull().is_empty());
        }
    }
    let grants = store.take_changes().added;
    let comments = Vec::from_iter(grants.iter().map(|grant| grant.comment.as_str()));
    assert_eq!(
        comments,
        ["600 idle.git.test", "0 open.git.test", "600 5998.git.test"]
    );
}

#[test]
fn flows_show_the_queried_name_unless_it_is_a_cluster_name() {
    for (chain, expected) in [
        ("index.svc.vendor.test lb.cloud.test", 0),
        ("db.default.svc.vendor.test lb.cloud.test", 0),
        ("a.svc.cluster.local.vendor.test lb.cloud.test", 0),
        ("a.test.edge.cdn.test a.test", 0),
        ("db.shop.svc.cluster.local", 0),
        (
            "db.shop.svc.cluster.local db.svc.vendor.test lb.cloud.test",
            1,
        ),
        (
            "a.git.test.shop.svc.k8s.example a.git.test lb.cloud.test",
            1,
        ),
        (
            "db.b.a.svc.cluster.local db.b.svc.cluster.local db.vendor.test",
            2,
        ),
    ] {
        let names: Arc<[Arc<str>]> = chain.split(' ').map(Arc::from).collect();
        let mut store = with_rule(AnswerStore::default(), "*.git.test");
        let answer = Answer {
            names: Arc::clone(&names),
            addresses: vec![(host(1), 9)],
        };
        store.learn(POD, &answer, Instant::now());
        assert_eq!(
            store.lookup(POD, host(1)).names,
            names[expected..=expected],
            "{chain}"
        );
    }
}

#[test]
fn restored_grants_are_compared_with_the_current_rules() {
    let (mut store, now) = (
        with_rule(AnswerStore::default(), "*.git.test"),
        Instant::now(),
    );
    store.learn(POD, &answer("a.git.test", 1, 0), now);
    store.learn(
        POD,
        &answer(&format!("{}git.test", "long.".repeat(40)), 2, 9),
        now,
    );
    store.expire(now);
    let grants = store.take_all().added;
    assert_eq!(grants.len(), 2);
    for (pattern, expected) in [("*.git.test", &grants[..]), ("b.git.test", &[])] {
        let mut next = AnswerStore::default();
        grants.iter().for_each(|grant| next.restore(grant, now));
        assert_eq!(with_rule(next, pattern).take_all().added, expected);
    }
}
