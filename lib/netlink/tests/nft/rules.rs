//! Compares encoded rules with those that `nft` creates from text.
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Family, Handle, Hook, IpFamily, Op, Table, Transaction, Type};

use crate::text::same;
use crate::tools::*;

/// Asserts that each rule equals the one that `nft` creates from the text next to it, in a table
/// with the chain, sets and maps that the rules use.
#[track_caller]
fn same_rules(rules: Vec<(&str, Expr)>) {
    let texts: Vec<_> = rules.iter().map(|(text, _)| *text).collect();
    let script = format!(
        "table inet t {{
            set s4 {{ type ipv4_addr; }}
            set s6 {{ type ipv6_addr; }}
            set sif {{ type ifname; }}
            map v4 {{ type ipv4_addr : verdict; }}
            map v6 {{ type ipv6_addr : verdict; }}
            map vif {{ type ifname : verdict; }}
            chain other {{ }}
            chain c {{ type nat hook prerouting priority dstnat; policy accept;\n{}\n}}
            chain p {{ type nat hook postrouting priority srcnat; policy accept; }}
        }}",
        texts.join("\n")
    );
    same(&script, |transaction| {
        for (name, key, verdicts) in [
            ("s4", Type::Ipv4Address, false),
            ("s6", Type::Ipv6Address, false),
            ("sif", Type::InterfaceName, false),
            ("v4", Type::Ipv4Address, true),
            ("v6", Type::Ipv6Address, true),
            ("vif", Type::InterfaceName, true),
        ] {
            if verdicts {
                transaction.add_verdict_map(name, key);
            } else {
                transaction.add_set(name, key);
            }
        }
        transaction.add_regular_chain("other");
        transaction.add_base_chain("c", Hook::DNAT_PREROUTING);
        transaction.add_base_chain("p", Hook::SNAT_POSTROUTING);
        for (_, rule) in rules {
            transaction.add_rule("c", rule, None);
        }
    });
}

fn net(text: &str) -> IpNetwork {
    text.parse().unwrap()
}

pub fn address_expressions_match_nft() {
    same_rules(vec![
        (
            "ip saddr 10.0.0.0/24 return",
            Expr::source(net("10.0.0.7/24"), Op::Equal).then(Expr::return_from_chain()),
        ),
        (
            "ip daddr 10.0.0.0/23 accept",
            Expr::destination(net("10.0.0.0/23"), Op::Equal).then(Expr::accept()),
        ),
        (
            "ip6 saddr fd00::/64 drop",
            Expr::source(net("fd00::/64"), Op::Equal).then(Expr::drop_packet()),
        ),
        (
            "ip6 daddr fd00::/61 drop",
            Expr::destination(net("fd00::/61"), Op::Equal).then(Expr::drop_packet()),
        ),
        (
            "ip saddr 10.1.0.0/16 drop",
            Expr::source(net("10.1.0.0/16"), Op::Equal).then(Expr::drop_packet()),
        ),
        (
            "ip saddr != 10.1.0.0/16 drop",
            Expr::source(net("10.1.0.0/16"), Op::NotEqual).then(Expr::drop_packet()),
        ),
        (
            "ip daddr 10.1.0.0/17 drop",
            Expr::destination(net("10.1.0.0/17"), Op::Equal).then(Expr::drop_packet()),
        ),
        (
            "ip6 daddr != fd01::/48 drop",
            Expr::destination(net("fd01::/48"), Op::NotEqual).then(Expr::drop_packet()),
        ),
        (
            "ip saddr 10.0.0.0/24 ip daddr != 224.0.0.0/4 accept",
            Expr::source(net("10.0.0.0/24"), Op::Equal)
                .then(Expr::destination(net("224.0.0.0/4"), Op::NotEqual))
                .then(Expr::accept()),
        ),
    ]);
}

pub fn network_expressions_match_nft() {
    let v4 = (1..=32).map(|length| format!("170.85.170.85/{length}"));
    let v6 = (1..=128).map(|length| format!("aaaa:5555:aaaa:5555:aaaa:5555:aaaa:5555/{length}"));
    let networks: Vec<IpNetwork> = v4.chain(v6).map(|text| net(&text)).collect();
    let text = |network: &IpNetwork| {
        let family = if network.is_ipv4() { "ip" } else { "ip6" };
        format!(
            "{family} saddr {}/{} drop",
            network.network(),
            network.prefix()
        )
    };
    let texts: Vec<_> = networks.iter().map(text).collect();
    let rule = |network: &IpNetwork| Expr::source(*network, Op::Equal).then(Expr::drop_packet());
    same_rules(
        texts
            .iter()
            .map(String::as_str)
            .zip(networks.iter().map(rule))
            .collect(),
    );
}

pub fn set_and_map_lookups_match_nft() {
    same_rules(vec![
        ("ip saddr vmap @v4", Expr::source_vmap(IpFamily::Ipv4, "v4")),
        (
            "ip6 saddr vmap @v6",
            Expr::source_vmap(IpFamily::Ipv6, "v6"),
        ),
        ("iifname vmap @vif", Expr::input_interface_vmap("vif")),
        (
            "ip saddr @s4 drop",
            Expr::source_in_set(IpFamily::Ipv4, "s4").then(Expr::drop_packet()),
        ),
        (
            "ip6 saddr @s6 drop",
            Expr::source_in_set(IpFamily::Ipv6, "s6").then(Expr::drop_packet()),
        ),
        (
            "iifname @sif drop",
            Expr::input_interface_in_set("sif").then(Expr::drop_packet()),
        ),
    ]);
}

pub fn metadata_expressions_match_nft() {
    same_rules(vec![
        (
            "udp dport 8472 accept",
            Expr::udp_destination_port(8472).then(Expr::accept()),
        ),
        (
            "udp dport 8472 udp dport set 8473",
            Expr::udp_destination_port(8472).then(Expr::set_udp_destination_port(8473)),
        ),
        (
            "oifname \"eth0\" accept",
            Expr::output_interface("eth0", Op::Equal).then(Expr::accept()),
        ),
        (
            "iifname \"eth0\" accept",
            Expr::input_interface("eth0", Op::Equal).then(Expr::accept()),
        ),
        (
            "iifname != \"eth0\" accept",
            Expr::input_interface("eth0", Op::NotEqual).then(Expr::accept()),
        ),
        (
            "iif \"lo\" accept",
            Expr::input_interface_index(1).then(Expr::accept()),
        ),
        (
            "fib daddr type local accept",
            Expr::destination_is_local().then(Expr::accept()),
        ),
        (
            "udp dport 7947 @th,64,32 0x68646c3d accept",
            Expr::udp_payload(7947, *b"hdl=").then(Expr::accept()),
        ),
        (
            "th dport 53 accept",
            Expr::destination_port(53).then(Expr::accept()),
        ),
        (
            "th sport 53 accept",
            Expr::source_port(53, Op::Equal).then(Expr::accept()),
        ),
        (
            "th sport != 53 accept",
            Expr::source_port(53, Op::NotEqual).then(Expr::accept()),
        ),
        (
            "meta mark 0x00002000 accept",
            Expr::mark(0x2000, Op::Equal).then(Expr::accept()),
        ),
        (
            "meta mark != 0x00002000 accept",
            Expr::mark(0x2000, Op::NotEqual).then(Expr::accept()),
        ),
        (
            "meta mark & 0x00002000 == 0x00002000 accept",
            Expr::mark_has_bits(0x2000).then(Expr::accept()),
        ),
        (
            "ct state established,related accept",
            Expr::ct_state_established_related().then(Expr::accept()),
        ),
        (
            "ct status dnat accept",
            Expr::ct_status_dnat().then(Expr::accept()),
        ),
        (
            "ct state established accept",
            Expr::ct_state_established().then(Expr::accept()),
        ),
    ]);
}

pub fn statements_match_nft() {
    same_rules(vec![
        ("return", Expr::return_from_chain()),
        (
            "meta mark set meta mark | 0x00004000",
            Expr::set_mark_bits(0x4000),
        ),
        ("jump other", Expr::jump("other")),
        ("goto other", Expr::goto("other")),
        ("accept", Expr::accept()),
        ("drop", Expr::drop_packet()),
    ]);
    let script = "table inet n {
        chain p { type nat hook postrouting priority srcnat; policy accept; masquerade
        }
        chain r { type filter hook prerouting priority raw; policy accept; notrack
        }
        chain o { type filter hook output priority raw; policy accept; udp dport 8472 notrack
        }
    }";
    let expected = listing_of(script);
    let mut transaction = Transaction::new(Table {
        family: Family::Inet,
        name: "n",
    });
    transaction.add_table();
    transaction.add_base_chain("p", Hook::SNAT_POSTROUTING);
    transaction.add_base_chain("r", Hook::RAW_PREROUTING);
    transaction.add_base_chain("o", Hook::RAW_OUTPUT);
    transaction.add_rule("p", Expr::masquerade(), None);
    transaction.add_rule("r", Expr::notrack(), None);
    transaction.add_rule(
        "o",
        Expr::udp_destination_port(8472).then(Expr::notrack()),
        None,
    );
    commit(Transaction::delete_table);
    Handle::new().unwrap().commit(&transaction).unwrap();
    assert_eq!(listing(), expected);
}
