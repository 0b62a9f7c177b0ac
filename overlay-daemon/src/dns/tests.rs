//! The decisions of the server that the lab's cases do not reach.

use base::Protocol;
use hickory_proto::op::{self, Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use node_host::resolver_files::parse_servers;

use super::fuzzing::zone;
use super::host_files::Hosts;
use super::message::Query;
use super::zone::{Lookup, Zone};
use crate::names::scope::Viewer;

fn encode(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(op::Query::query(Name::from_ascii(name).unwrap(), kind));
    message.to_vec().unwrap()
}

fn look_up(zone: &Zone, name: &str, kind: RecordType) -> String {
    let query = Query::parse(&encode(name, kind), Protocol::Udp).unwrap();
    format!("{:?}", zone.look_up(&query, &Viewer::Host))
}

#[test]
fn names_of_the_cluster_are_never_forwarded() {
    let zone = zone();
    for (name, kind, expected) in [
        (
            "WEB.heddle.Internal.",
            RecordType::A,
            "Found([Address(10.32.0.2)])",
        ),
        ("web.", RecordType::A, "Found([Address(10.32.0.2)])"),
        ("web.", RecordType::NS, "Foreign"),
        ("web.heddle.internal.", RecordType::AAAA, "Found([])"),
        ("prod.heddle.internal.", RecordType::A, "Found([])"),
        ("heddle.internal.", RecordType::SOA, "Found([Authority(0)])"),
        (
            "32.10.in-addr.arpa.",
            RecordType::SOA,
            "Found([Authority(0)])",
        ),
        ("localhost.", RecordType::A, "Found([Address(127.0.0.1)])"),
        ("app.LocalHost.", RecordType::AAAA, "Found([Address(::1)])"),
        ("localhost.", RecordType::MX, "Found([])"),
        (
            "1.0.0.127.in-addr.arpa.",
            RecordType::PTR,
            "Found([Pointer(\"localhost\")])",
        ),
        ("notlocalhost.", RecordType::A, "Foreign"),
        (r"many\.prod.heddle.internal.", RecordType::A, "Missing"),
        ("web.xheddle.internal.", RecordType::A, "Foreign"),
        (
            "2.0.32.10.in-addr.arpa.",
            RecordType::PTR,
            "Found([Pointer(\"web.heddle.internal\")])",
        ),
        ("2.9.32.10.in-addr.arpa.", RecordType::PTR, "Missing"),
        ("x.2.0.32.10.in-addr.arpa.", RecordType::PTR, "Missing"),
        ("0.32.10.in-addr.arpa.", RecordType::PTR, "Found([])"),
        ("10.in-addr.arpa.", RecordType::PTR, "Foreign"),
        ("2.0.33.10.in-addr.arpa.", RecordType::PTR, "Foreign"),
        (
            "zz.0.0.0.0.0.0.0.0.2.3.d.f.ip6.arpa.",
            RecordType::PTR,
            "Missing",
        ),
    ] {
        assert_eq!(look_up(&zone, name, kind), expected, "{name}");
    }
}

#[test]
fn negative_answers_carry_their_zones_soa_record() {
    for (name, records, code, apex) in [
        (
            "a.b.Heddle.internal.",
            None,
            ResponseCode::NXDomain,
            "Heddle.internal.",
        ),
        (
            "web.heddle.internal.",
            Some(&[][..]),
            ResponseCode::NoError,
            "heddle.internal.",
        ),
        (
            "2.9.32.10.in-addr.arpa.",
            None,
            ResponseCode::NXDomain,
            "32.10.in-addr.arpa.",
        ),
        ("web.", Some(&[]), ResponseCode::NoError, "web."),
    ] {
        let query = Query::parse(&encode(name, RecordType::AAAA), Protocol::Udp).unwrap();
        let response = Message::from_vec(&zone().respond(&query, records)).unwrap();
        assert_eq!(response.metadata.response_code, code);
        let expected = format!("{apex} 0 IN SOA {apex} {apex} 0 0 0 0 0");
        assert_eq!(
            Vec::from_iter(response.authorities.iter().map(ToString::to_string)),
            [expected]
        );
    }
}

#[test]
fn reverse_zones_cover_exactly_the_cluster_cidrs() {
    let mut zone = zone();
    zone.cluster_cidrs = ["10.32.0.0/15", "192.168.4.0/24", "fd32::/15"]
        .map(|text| text.parse().unwrap())
        .into();
    assert_eq!(
        zone.apexes().join(" "),
        "32.10.in-addr.arpa 33.10.in-addr.arpa 4.168.192.in-addr.arpa 2.3.d.f.ip6.arpa 3.3.d.f.ip6.arpa heddle.internal"
    );
}

#[test]
fn marked_queries_are_neither_truncated_nor_forwarded_with_the_mark() {
    let plain = encode("many.prod.heddle.internal.", RecordType::A);
    for (mark, is_truncated) in [(0, true), (0x40, false)] {
        let mut bytes = plain.clone();
        bytes[3] |= mark;
        let query = Query::parse(&bytes, Protocol::Udp).unwrap();
        let Lookup::Found(records) = zone().look_up(&query, &Viewer::Host) else {
            panic!("no records");
        };
        let response = Message::from_vec(&query.answer(&records)).unwrap();
        assert_eq!(
            (response.metadata.truncation, response.answers.len()),
            (is_truncated, 29)
        );
        assert_eq!(query.with_id([plain[0], plain[1]]), plain);
    }
}

#[test]
fn reverse_lookups_from_docker_omit_the_cluster_domain() {
    let zone = zone();
    let record = names::Record {
        name: "db.shop.-name",
        address: [10, 32, 1, 2].into(),
        origin: names::Origin::Container,
    };
    let entry = names::NodeTable {
        cidrs: zone.cluster_cidrs.clone(),
        is_hidden: false,
        table: names::Table::new([record]).0.into(),
    };
    zone.directory.update(|content| content.insert("n2", entry));
    let viewer = Viewer::Container {
        networks: "shop".parse().unwrap(),
        namespace: None,
        addresses: Vec::new(),
    };
    for (mark, name) in [(0, "db.shop.heddle.internal"), (0x40, "db.shop")] {
        let mut bytes = encode("2.1.32.10.in-addr.arpa.", RecordType::PTR);
        bytes[3] |= mark;
        let query = Query::parse(&bytes, Protocol::Udp).unwrap();
        let found = format!("{:?}", zone.look_up(&query, &viewer));
        assert_eq!(found, format!("Found([Pointer({name:?})])"));
    }
}

#[test]
fn incomplete_directory_denies_no_name() {
    let zone = zone();
    zone.directory.update(|content| content.is_complete = false);
    assert_eq!(
        look_up(&zone, "db.heddle.internal.", RecordType::A),
        "Undecided"
    );
    assert_eq!(
        look_up(&zone, "2.9.32.10.in-addr.arpa.", RecordType::PTR),
        "Undecided"
    );
    assert!(look_up(&zone, "web.heddle.internal.", RecordType::A).contains("10.32.0.2"));
}

#[test]
fn only_the_response_to_the_forwarded_question_is_adopted() {
    let parse = |bytes: &[u8]| Query::parse(bytes, Protocol::Udp).unwrap();
    let asked = parse(&encode("Example.test.", RecordType::A));
    let response = |name, kind, id| parse(&parse(&encode(name, kind)).with_id(id)).answer(&[]);
    let mut valid = response("example.test.", RecordType::A, [1, 2]);
    assert_eq!(asked.adopt([1, 2], &mut valid), Some(ResponseCode::NoError));
    assert_eq!(valid, asked.answer(&[]));
    for mut other in [
        response("example.test.", RecordType::A, [1, 3]),
        response("example.text.", RecordType::A, [1, 2]),
        response("example.test.", RecordType::MX, [1, 2]),
    ] {
        assert_eq!(asked.adopt([1, 2], &mut other), None);
    }
}

#[test]
fn files_of_the_host_are_read_leniently() {
    let servers = parse_servers(
        "options retrans:3\nnameserver x\n#nameserver ::2\nnameserver fe80::1%lo\nnameserver 127.0.0.53;stub\n",
    );
    assert_eq!(format!("{servers:?}"), "[[fe80::1%1]:53, 127.0.0.53:53]");
    assert_eq!(format!("{:?}", parse_servers("")), "[127.0.0.1:53]");
    let hosts = Hosts::parse(
        "127.0.1.1 n1\n::1 n1\n0.0.0.0 ads\nff02::1 all\n192.0.2.7 Files a..b # old\n",
    );
    assert_eq!(
        format!("{:?}", hosts.addresses),
        r#"{"files": [192.0.2.7]}"#
    );
}
