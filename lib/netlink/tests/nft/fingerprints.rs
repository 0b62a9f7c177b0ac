//! The fingerprint of transactions equals that of the kernel's dump, until another program changes
//! the table.
use std::net::IpAddr;
use std::time::Duration;

use netlink::nft::{
    Chain, DataMap, DynamicSet, Expr, Fingerprint, Handle, Hook, IpFamily, Op, ServiceKey,
    Transaction, Type,
};

use crate::sandbox::run;
use crate::tools::*;

fn dumped() -> Fingerprint {
    Handle::new().unwrap().fingerprint(TABLE).unwrap()
}

#[track_caller]
fn write(expected: &mut Fingerprint, fill: impl FnOnce(&mut Transaction)) {
    commit(|transaction| {
        fill(transaction);
        expected.apply(transaction);
    });
    assert_eq!(dumped(), *expected, "{}", listing());
}

fn fill(transaction: &mut Transaction) {
    transaction.add_table();
    for (name, hook) in [
        ("c", None),
        ("d", None),
        ("base", Some(Hook::RAW_PREROUTING)),
    ] {
        transaction.add_chain(&Chain { name, hook });
    }
    for (name, key, verdicts) in [
        ("s", Type::Ipv4Address, false),
        ("m", Type::Ipv4Address, true),
        ("numbered", Type::Ipv6Numbered, false),
        ("services", Type::Ipv6Service, false),
    ] {
        if verdicts {
            transaction.add_verdict_map(name, key);
        } else {
            transaction.add_set(name, key);
        }
    }
    transaction.add_map(&DataMap {
        name: "targets",
        key: Type::Service,
        value: Type::Ipv4AddressPort,
    });
    transaction.add_dynamic_set(&DynamicSet {
        name: "seen",
        key: Type::Ipv4Address,
        size: 100,
        timeout: Some(Duration::from_secs(30)),
    });
    transaction.add_network_set("networks", IpFamily::Ipv4);
    let networks = ["0.0.0.0/8", "10.0.0.0/24", "10.0.1.0/24", "255.0.0.0/8"];
    transaction.add_networks(
        "networks",
        &networks.map(|network| network.parse().unwrap()),
    );
    transaction.add_elements("s", &[element(key("0.0.0.0")), element(key("10.0.0.1"))]);
    transaction.add_elements("m", &[jump(key("10.0.0.1"), "d", "note")]);
    transaction.add_rule("base", Expr::source_vmap(IpFamily::Ipv4, "m"), None);
    transaction.add_rule("base", Expr::default().counted(), None);
}

pub fn dump_and_transaction_have_the_same_fingerprint() {
    let mut expected = Fingerprint::default();
    assert_eq!(dumped(), expected);
    write(&mut expected, fill);
    let service = ServiceKey {
        family: IpFamily::Ipv4,
        by_address: false,
    };
    for rule in [
        Expr::source_in_set(IpFamily::Ipv6, "numbered").numbered(Type::Ipv6Numbered, 0),
        Expr::service_in_set(IpFamily::Ipv6, "services"),
        Expr::service_dnat(service, "targets"),
        Expr::source_missing_in_set("10.0.0.0/8".parse().unwrap(), "s"),
        Expr::source_over_rate("seen", IpFamily::Ipv4, 100, 100),
        Expr::sender_is_root(Op::NotEqual).then(Expr::over_rate(50, 100)),
        Expr::udp().then(Expr::set_udp_destination_port(8472)),
        Expr::source_ports(&(600..=1023), Op::Equal).then(Expr::notrack()),
        Expr::destination_ports(6, 0, 80).then(Expr::goto("d")),
        Expr::ct_original_port_differs(53).then(Expr::masquerade_to(&(600..=1023))),
        Expr::ct_direction_reply().then(Expr::masquerade_randomly()),
        Expr::return_route_missing().then(Expr::drop_packet()),
        Expr::set_mark_bits(1).then(Expr::masquerade()),
        Expr::ct_status_unconfirmed().then(Expr::log(7, "prefix")),
        Expr::track_dns_query_separately(),
        Expr::frame_with_later_fragment(IpFamily::Ipv6).then(Expr::accept()),
        Expr::reject_tcp(),
        Expr::reject_prohibited(),
    ] {
        write(&mut expected, |transaction| {
            transaction.add_rule("c", rule, Some("note"))
        });
    }
    write(&mut expected, |transaction| {
        transaction.flush_chain("c");
        transaction.delete_elements("m", &[element(key("10.0.0.1"))]);
        transaction.delete_elements("s", &[element(key("10.0.0.1"))]);
        transaction.delete_chain("d");
        transaction.delete_set("networks");
    });
    write(&mut expected, Transaction::delete_table);
}

pub fn large_set_is_read_while_other_tables_change() {
    let mut expected = Fingerprint::default();
    write(&mut expected, fill);
    let addresses = (1..50_000_u32).map(|number| IpAddr::from(number.to_be_bytes()));
    let elements: Vec<_> = addresses.map(|address| element(address.into())).collect();
    commit(|transaction| {
        transaction.add_elements("s", &elements);
        expected.apply(transaction);
    });
    // The kernel resizes the hash table in the background.
    assert!((0..500).any(|_| dumped() == expected));
    std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            (0..50).for_each(|number| _ = run("nft", &[&format!("add table ip t{number}")]))
        });
        while !other.is_finished() {
            assert!(dumped() == expected);
        }
    });
}

pub fn only_counters_and_dynamic_elements_may_differ() {
    let counter =
        "delete rule inet t base handle $H; add rule inet t base counter packets 7 bytes 7";
    for (script, is_equal) in [
        (counter, true),
        ("add element inet t seen { 10.0.0.1 }", true),
        (
            "add table ip t; add table inet u; add chain inet u c; add counter inet u n",
            true,
        ),
        ("delete element inet t s { 0.0.0.0 }", false),
        (
            "delete element inet t m { 10.0.0.1 }; add element inet t m { 10.0.0.1 comment \"note\" : goto d }",
            false,
        ),
        (
            "flush chain inet t base; add rule inet t base ip saddr @m; add rule inet t base counter",
            false,
        ),
        (
            "delete set inet t seen; add set inet t seen { type ipv4_addr; flags dynamic; timeout 30s; size 1; }",
            false,
        ),
        ("add quota inet t q { 1 bytes }", false),
    ] {
        let mut expected = Fingerprint::default();
        write(&mut expected, |transaction| {
            transaction.add_table();
            transaction.delete_table();
            fill(transaction);
        });
        let rules = Handle::new().unwrap().rule_handles(TABLE, "base").unwrap();
        run(
            "nft",
            &[&script.replace("$H", &rules[1].handle.to_string())],
        );
        assert_eq!(dumped() == expected, is_equal, "{script}");
    }
}
