//! The two verdicts of `foreign-rules` for a whole node, on rules in a real kernel.
use anyhow::{Context, ensure};
use foreign_rules::{Interface, PacketRule, PodTraffic, Ruleset};
use lab::inspect::sh;
use lab::{Case, Need, Node, Result, cases};

use super::verdicts;

pub fn cases() -> Vec<Case> {
    let programs = ["ip", "nft", "iptables-legacy", "iptables-nft"];
    cases![
        programs.map(Need::Program);
        verdicts::stock_rules_of_iptables_pass: [Need::Program("ipset")],
        verdicts::stock_rules_of_nftables_pass,
        verdicts::rules_of_nftables_for_pairs_are_found,
        verdicts::flowtables_are_found: [Need::VirtualMachine],
        verdicts::rules_of_iptables_for_pairs_are_found,
        verdicts::rules_that_need_the_bridge_are_found,
        verdicts::changes_of_the_legacy_nat_table_are_noticed,
    ]
}

/// A part of the finding's text; `None` if there must be no finding.
type Expected = Option<&'static str>;

const PASSES: Expected = None;
const COUNTS: Expected = Some("counts packets");
const DROPS: Expected = Some("may drop or reject");
const MARKS: Expected = Some("\"mark\"");
const NAT: Expected = Some("\"nat\"");
const TO_POD: Expected = Some("may translate an address to a pod's");
const PORT: Expected = Some("matches on the bridge port");

const BACKENDS: [&str; 2] = ["nft", "legacy"];
const RANGES: [&str; 2] = ["10.32.0.0/12", "fd00:32::/48"];
const LINKS: &str = "ip link add cbr0 index 100 type bridge
    ip link add eth0 index 101 type veth peer name veth1a
    ip link add eth1 index 110 type veth peer name tap1";

/// The command that loads a file of tests/fixtures/firewalls.
macro_rules! load {
    ($program:literal, $file:literal) => {
        concat!(
            $program,
            " <<'END'\n",
            include_str!(concat!("../../fixtures/firewalls/", $file)),
            "END\n"
        )
    };
}

const UFW: &str = concat!(
    load!("iptables-restore -n", "ufw.iptables"),
    load!("ip6tables-restore -n", "ufw.ip6tables"),
);
const DOCKER_20: &str = concat!(
    load!("iptables-restore -n", "docker-20.iptables"),
    load!("ip6tables-restore -n", "docker-20.ip6tables"),
);
const DOCKER_28: &str = concat!(
    load!("iptables-restore -n", "docker-28.iptables"),
    load!("ip6tables-restore -n", "docker-28.ip6tables"),
);
const DOCKER_PORTS: &str = concat!(
    "ipset create docker-ext-bridges-v4 hash:net\n",
    load!("iptables-restore -n", "docker-ports.iptables"),
);
const NETAVARK: &str = concat!(
    load!("iptables-restore -n", "netavark.iptables"),
    load!("ip6tables-restore -n", "netavark.ip6tables"),
);
const CNI: &str = load!("iptables-restore -n", "cni.iptables");
const OTHERS: &str = load!("iptables-restore -n", "others.iptables");
/// What the `firewall` plugin adds for a pod, and the daemon for the cluster CIDRs.
const HEDDLE: &str = "iptables -N CNI-ADMIN; iptables -N HEDDLE-FORWARD
    iptables -I FORWARD -j HEDDLE-FORWARD
    iptables -A HEDDLE-FORWARD -s 10.32.1.2 -j CNI-ADMIN
    iptables -A HEDDLE-FORWARD -d 10.32.1.2 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    iptables -A HEDDLE-FORWARD -s 10.32.1.2 -j ACCEPT
    iptables -A FORWARD -s 10.32.0.0/12 -j ACCEPT
    ip6tables -A FORWARD -s fd00:32::/48 -j ACCEPT
";

/// Each row has a table's family, the type and hook of its chain, and the rest of that chain. The
/// priority is 0 unless the row has one.
#[rustfmt::skip]
const NFTABLES: &[(&str, &str, Expected)] = &[
    ("inet filter forward", "policy drop", Some("the policy of the chain inet t c")),
    ("inet filter forward", "policy drop; ip saddr 10.32.0.0/12 accept", DROPS),
    ("ip filter forward", "policy drop; ip saddr 10.32.0.0/13 accept", DROPS),
    ("ip filter forward", "policy drop; ip daddr 10.0.0.0/8 accept", PASSES),
    ("ip filter forward", "policy drop; meta l4proto tcp accept", DROPS),
    ("ip filter forward", "policy drop; ip protocol tcp accept; ip protocol udp accept; ip protocol icmp accept", PASSES),
    ("ip filter forward", "policy drop; iifname cbr0 accept", DROPS),
    ("ip filter forward", "policy drop; iif cbr0 accept; oif cbr0 accept", PASSES),
    ("ip filter forward", "ip daddr 10.47.255.255 drop", DROPS),
    ("ip filter forward", "ip daddr 10.48.0.0 drop", PASSES),
    ("ip filter forward", "ip saddr != 10.32.0.0/12 drop", PASSES),
    ("ip filter forward", "ip daddr { 1.1.1.1, 10.0.0.0-10.32.0.0 } drop", DROPS),
    ("ip filter forward", "ip daddr { 10.0.0.0/11, 10.48.0.0/12, 224.0.0.0/3 } drop", PASSES),
    ("ip filter forward", "ip daddr { 1.1.1.1, 10.47.255.255-255.255.255.255 } drop", DROPS),
    ("ip filter forward", "ip daddr != { 10.0.0.0/8, 172.16.0.0/12 } drop", PASSES),
    ("ip filter forward", "ip daddr != { 10.0.0.0-10.47.255.254, 172.16.0.0/12 } drop", DROPS),
    ("ip filter forward", "ip saddr vmap { 10.0.0.0/11 : drop, 10.32.0.0/12 : accept }; drop", PASSES),
    ("ip filter forward", "ip saddr vmap { 10.0.0.0/11 : accept, 10.32.0.0/13 : drop }", DROPS),
    ("ip filter forward", "ip saddr @named drop", DROPS),
    ("ip filter forward", "ip saddr @counted accept", Some("the set \"counted\"")),
    ("ip filter forward", "add @named { ip saddr }", Some("\"dynset\"")),
    ("ip6 filter forward", "ip6 daddr fd00:32:0:1::2 reject", DROPS),
    ("ip6 filter forward", "ip6 daddr fd00:33::/48 reject", PASSES),
    ("inet filter forward", "tcp dport 1 drop", DROPS),
    ("inet filter forward", "udp sport 53 drop", DROPS),
    ("inet filter forward", "meta l4proto { gre, sctp } drop", PASSES),
    ("inet filter forward", "icmp type echo-request drop; icmpv6 type echo-request drop", PASSES),
    ("inet filter forward", "ct state established,related accept; ip protocol icmp drop", DROPS),
    ("inet filter forward", "tcp dport 80 accept; meta length > 100 accept", PASSES),
    ("inet filter forward", "meta length > 9000 drop", DROPS),
    ("inet filter forward", "ip ttl 5 drop", DROPS),
    ("inet filter forward", "iifname wg.heddle drop", DROPS),
    ("inet filter forward", "iifname cbr0 oifname cbr0 drop", DROPS),
    ("inet filter forward", "oifname eth1 drop", PASSES),
    ("inet filter forward", "iifname eth0 oifname eth0 drop", PASSES),
    ("inet filter input", "policy drop; log", PASSES),
    ("inet filter forward", "ct state new log", Some("\"log\"")),
    ("inet filter forward", "tcp dport 80 counter", COUNTS),
    ("inet filter forward", "ip daddr 10.32.1.2 counter accept", COUNTS),
    ("inet filter forward", "counter accept", PASSES),
    ("inet filter forward", "limit rate 5/second accept", Some("\"limit\"")),
    ("inet filter prerouting", "meta mark set 1", MARKS),
    ("inet filter prerouting", "ct state new ct mark set 1", MARKS),
    ("inet filter prerouting", "meta mark set ct mark", PASSES),
    ("inet filter forward", "meta mark 1 drop", PASSES),
    ("inet filter postrouting", "ip dscp set ef", Some("\"payload\"")),
    ("inet filter forward", "tcp flags syn tcp option maxseg size set 1300", Some("\"exthdr\"")),
    ("inet filter forward", "ct state established accept; tcp dport 80 accept; drop", DROPS),
    ("inet filter forward", "ct state { new, established } accept; drop", DROPS),
    ("inet filter forward", "ct state new accept; ct state established,untracked accept; drop", PASSES),
    ("inet filter forward", "ct state new tcp flags != syn drop", DROPS),
    ("inet filter forward", "ct state invalid drop; ct status dnat drop", PASSES),
    // Untracked packets have no conntrack mark to compare.
    ("inet filter forward", "ct mark 0 accept; drop", DROPS),
    ("inet filter prerouting -197", "ct state invalid drop", PASSES),
    ("inet filter prerouting -198", "ct state invalid drop", DROPS),
    ("inet filter prerouting -300", "udp dport 53 notrack", Some("\"notrack\"")),
    ("inet filter prerouting -300", "ct zone set 1", Some("\"ct\"")),
    ("ip filter prerouting", "tcp dport 21 ct helper set \"ftp\"", Some("\"objref\"")),
    ("inet filter prerouting", "fib saddr . iif oif missing drop", PASSES),
    ("inet filter prerouting", "fib saddr . iif oif exists drop", DROPS),
    ("inet filter prerouting", "fib daddr type != local drop", DROPS),
    ("ip nat prerouting", "tcp dport 80 dnat to 192.0.2.1", NAT),
    ("ip nat prerouting", "udp dport 53 redirect", Some("\"redir\"")),
    ("ip nat prerouting", "fib daddr type local tcp dport 80 redirect to 81", PASSES),
    ("ip nat prerouting", "fib daddr type local dnat to 10.32.1.2", TO_POD),
    ("ip nat prerouting", "ip daddr 192.0.2.1 dnat to 10.31.0.1-10.48.0.1", TO_POD),
    ("ip nat prerouting", "ip daddr 192.0.2.1 dnat to tcp dport map { 1 : 10.32.1.2 }", TO_POD),
    ("ip nat prerouting", "meta mark 1 ip daddr 192.0.2.1 dnat to 10.32.1.2", TO_POD),
    ("ip nat prerouting", "ip daddr 192.0.2.1 tcp dport 1 dnat to 192.0.2.2:80", PASSES),
    ("ip nat prerouting", "iifname eth1 dnat to 10.32.1.2", PASSES),
    ("ip nat prerouting", "ip saddr 192.0.2.0/24 dnat to 10.32.1.2", PASSES),
    ("inet nat prerouting", "ip6 daddr fd99::1 dnat ip6 to fd00:32::2", TO_POD),
    ("ip nat postrouting", "oifname eth0 masquerade", Some("\"masq\"")),
    ("ip nat postrouting", "ip daddr != 10.32.0.0/12 masquerade", PASSES),
    ("ip nat postrouting", "oifname cbr0 snat to 192.0.2.1", NAT),
    ("ip nat postrouting", "iifname eth1 snat to 10.32.1.2", TO_POD),
    ("ip nat postrouting", "iifname eth1 snat to 192.0.2.1", PASSES),
    ("bridge filter forward", "tcp dport 1 drop", DROPS),
    ("bridge filter output", "ether type ip6 counter", COUNTS),
    ("bridge filter forward", "iifname veth1a drop", DROPS),
    ("bridge filter forward", "iifname tap1 drop; ether type arp drop", PASSES),
    ("netdev filter ingress veth1a", "udp dport 1 drop", DROPS),
    ("netdev filter ingress eth0", "ip saddr 10.0.0.0/8 drop", DROPS),
    ("netdev filter ingress eth0", "ip saddr 192.168.0.0/16 drop", PASSES),
    ("netdev filter egress eth0", "counter", COUNTS),
    ("netdev filter ingress eth1", "drop", PASSES),
    ("inet filter ingress cbr0", "tcp dport 1 drop", DROPS),
];

/// Objects that a table gets if its rules name them.
const OBJECTS: [(&str, &str); 4] = [
    ("@named", "set named { type ipv4_addr; flags dynamic; }"),
    (
        "@counted",
        "set counted { type ipv4_addr; counter; elements = { 10.32.1.2 }; }",
    ),
    ("@flows", "flowtable flows { hook ingress priority 0; }"),
    ("ftp", "ct helper ftp { type \"ftp\" protocol tcp; }"),
];

#[rustfmt::skip]
const IPTABLES: &[(&str, Expected)] = &[
    ("iptables -P FORWARD DROP", Some("the policy of the chain")),
    ("iptables -A FORWARD -s 10.32.1.0/24 -j REJECT", DROPS),
    ("iptables -A FORWARD -s 10.48.0.0/12 -j REJECT", PASSES),
    ("iptables -A FORWARD -p tcp -m multiport --dports 1,5:9 -j DROP", DROPS),
    ("iptables -A FORWARD -i vxlan+ -j LOG", Some("\"LOG\"")),
    ("iptables -A FORWARD -p udp -j NFQUEUE", Some("\"NFQUEUE\"")),
    ("iptables -A FORWARD -p udp", COUNTS),
    ("iptables -A FORWARD -p gre", PASSES),
    ("iptables -A FORWARD -p tcp ! --syn -m state --state NEW -j DROP", DROPS),
    ("iptables -A FORWARD -m conntrack --ctstate UNTRACKED -j DROP", DROPS),
    ("iptables -A FORWARD -m state --state UNTRACKED -j DROP", DROPS),
    ("iptables -A FORWARD -m conntrack --ctstate INVALID,DNAT -j DROP", PASSES),
    ("iptables -A FORWARD -m physdev --physdev-in veth1a -j DROP", DROPS),
    ("iptables -N a; iptables -A FORWARD -j a; iptables -A a -m state --state NEW -j RETURN
      iptables -A a -j ACCEPT; iptables -A FORWARD -m state ! --state NEW -j DROP", PASSES),
    ("iptables -t raw -A PREROUTING -p udp -j CT --notrack", Some("applies")),
    ("iptables -t raw -A PREROUTING -m rpfilter --invert -j DROP", PASSES),
    ("iptables -t raw -A PREROUTING -m rpfilter -j DROP", DROPS),
    ("iptables -t mangle -A PREROUTING -m state --state INVALID -j DROP", PASSES),
    ("iptables -t mangle -A PREROUTING -j MARK --set-mark 1", MARKS),
    ("iptables -t mangle -A PREROUTING -j CONNMARK --set-mark 1", MARKS),
    ("iptables -t mangle -A FORWARD -p tcp --syn -j TCPMSS --set-mss 1300", Some("\"TCPMSS\"")),
    ("iptables -t nat -A PREROUTING -p tcp --dport 80 -j REDIRECT", Some("\"REDIRECT\"")),
    ("iptables -t nat -A PREROUTING -d 192.0.2.1 -j DNAT --to 10.32.1.2", TO_POD),
    ("iptables -t nat -A PREROUTING -d 192.0.2.1 -j DNAT --to 10.0.0.1-10.32.0.0", TO_POD),
    ("iptables -t nat -A PREROUTING -d 192.0.2.1 -j DNAT --to 10.0.0.1-10.31.0.0", PASSES),
    ("iptables -t nat -A PREROUTING -d 192.0.2.0/24 -j NETMAP --to 10.32.1.0/24", TO_POD),
    ("ip6tables -t nat -A PREROUTING -d fd99::1 -j DNAT --to fd00:32::2", TO_POD),
    ("ip6tables -t nat -A PREROUTING -d fd99::1 -j DNAT --to fd99::2", PASSES),
    ("iptables -t nat -A POSTROUTING -s 10.32.0.0/12 -j MASQUERADE", Some("applies")),
    ("iptables -t nat -A POSTROUTING -s 192.0.2.1 -j SNAT --to 10.32.1.2", TO_POD),
    ("iptables -t nat -A POSTROUTING -s 192.0.2.1 -j SNAT --to 192.0.2.2", PASSES),
];

#[rustfmt::skip]
const BRIDGE_NFTABLES: &[(&str, &str, Expected)] = &[
    ("bridge filter prerouting", "ip daddr 1.1.1.1 drop", DROPS),
    ("bridge filter input", "policy drop", DROPS),
    ("bridge filter input", "meta mark set 1", MARKS),
    ("bridge filter forward", "ether type ip6 counter", COUNTS),
    ("bridge filter input", "ether type arp drop; iifname tap1 drop", PASSES),
    ("bridge filter input", "ether daddr ff:ff:ff:ff:ff:ff drop", PASSES),
    ("netdev filter ingress veth1a", "udp dport 1 drop", DROPS),
    ("inet filter ingress veth1a", "log", Some("\"log\"")),
    ("netdev filter ingress cbr0", "drop", PASSES),
    ("netdev filter ingress eth0", "drop", PASSES),
    ("netdev filter egress veth1a", "drop", PASSES),
    ("inet filter forward", "policy drop; log", PASSES),
];

#[rustfmt::skip]
const BRIDGE_IPTABLES: &[(&str, Expected)] = &[
    ("iptables -A INPUT -m physdev --physdev-in veth1a -j DROP", PORT),
    ("ip6tables -t raw -A PREROUTING -m physdev --physdev-is-in -j ACCEPT", PORT),
    ("iptables -N KUBE-ROUTER; iptables -A FORWARD -m limit --limit 1/s -j ACCEPT
      iptables -A FORWARD -j KUBE-ROUTER; iptables -A KUBE-ROUTER -m physdev --physdev-is-in", PORT),
    ("iptables -N unused; iptables -A unused -m physdev --physdev-is-in", PASSES),
    // kube-proxy's chains for Services are not read.
    ("iptables -N KUBE-SERVICES; iptables -A FORWARD -j KUBE-SERVICES
      iptables -A KUBE-SERVICES -m physdev --physdev-is-in", PASSES),
];

fn stock_rules_of_iptables_pass() -> Result {
    for backend in BACKENDS {
        for parts in [
            &[DOCKER_20, DOCKER_PORTS, HEDDLE][..],
            &[DOCKER_28, DOCKER_PORTS, HEDDLE],
            &[UFW],
            &[UFW, DOCKER_28, HEDDLE],
            &[NETAVARK],
            &[CNI],
            &[OTHERS],
        ] {
            let script = with_backend(&parts.concat(), backend);
            expect(&script, pair_rule, PASSES)?;
            expect(&script, Ruleset::bridge_rule, PASSES)?;
        }
        // Without Heddle's rules, Docker's policy drops the packets.
        expect(&with_backend(DOCKER_20, backend), pair_rule, DROPS)?;
    }
    Ok(())
}

fn stock_rules_of_nftables_pass() -> Result {
    let firewalld = [
        load!("nft -f -", "firewalld-1.nft"),
        load!("nft -f -", "firewalld-2.nft"),
    ];
    let others = [
        load!("nft -f -", "docker-29.nft"),
        load!("nft -f -", "netavark.nft"),
        // Debian's nftables.conf.
        &table("inet filter forward", "")?,
    ];
    for script in firewalld.iter().chain(&others) {
        expect(script, pair_rule, PASSES)?;
        expect(script, Ruleset::bridge_rule, PASSES)?;
    }
    // Outside the trusted zone, firewalld translates and rejects the packets.
    for script in firewalld {
        let untrusted = script.replace(RANGES[0], "10.48.0.0/12");
        expect(&untrusted, pair_rule, Some("inet firewalld"))?;
    }
    Ok(())
}

fn rules_of_nftables_for_pairs_are_found() -> Result {
    for (chain, rules, expected) in NFTABLES {
        expect(&table(chain, rules)?, pair_rule, *expected)?;
    }
    Ok(())
}

/// Runs in a virtual machine, because not every kernel that runs the tests has flowtables.
fn flowtables_are_found() -> Result {
    let script = table(
        "inet filter forward",
        "ct state established flow add @flows",
    )?;
    expect(&script, pair_rule, Some("\"flow_offload\""))
}

fn rules_of_iptables_for_pairs_are_found() -> Result {
    for backend in BACKENDS {
        for (script, expected) in IPTABLES {
            expect(&with_backend(script, backend), pair_rule, *expected)?;
        }
    }
    Ok(())
}

fn rules_that_need_the_bridge_are_found() -> Result {
    let verdict = Ruleset::bridge_rule;
    for (chain, rules, expected) in BRIDGE_NFTABLES {
        expect(&table(chain, rules)?, verdict, *expected)?;
    }
    for backend in BACKENDS {
        for (script, expected) in BRIDGE_IPTABLES {
            expect(&with_backend(script, backend), verdict, *expected)?;
        }
    }
    Ok(())
}

fn changes_of_the_legacy_nat_table_are_noticed() -> Result {
    let node = Node::new("node")?;
    let translate = |action: &str, target: &str| {
        let rule = format!("{action} -d 192.0.2.1 -j DNAT --to {target}");
        sh(node.space(), &format!("iptables-legacy -t nat {rule}"))
    };
    translate("-A PREROUTING", "192.0.2.2")?;
    let mut rules = node.run(|| Ruleset::new(Vec::new()))?;
    // Only the verdict for pairs needs the table.
    ensure!(!node.run(|| rules.read_legacy())?);
    ensure!(node.run(|| pair_rule(&mut rules))?.is_none());
    ensure!(!node.run(|| rules.read_legacy())?);
    translate("-R PREROUTING 1", "10.32.1.2")?;
    ensure!(node.run(|| rules.read_legacy())?);
    ensure!(node.run(|| pair_rule(&mut rules))?.is_some());
    Ok(())
}

/// The command that creates a table for a row of [`NFTABLES`].
fn table(chain: &str, rules: &str) -> Result<String> {
    let words: Vec<_> = chain.split(' ').collect();
    let (&[family, kind, hook], rest) = words.split_first_chunk().context("too few words")?;
    let place = match rest {
        [] => "priority 0".to_owned(),
        [priority] if priority.starts_with('-') => format!("priority {priority}"),
        [device, ..] => format!("device {device} priority 0"),
    };
    let objects = OBJECTS.iter().filter(|(name, _)| rules.contains(name));
    let objects = Vec::from_iter(objects.map(|(_, object)| *object)).join("\n");
    Ok(format!(
        "{LINKS}
        nft 'table {family} t {{ {objects}
            chain c {{ type {kind} hook {hook} {place}; {rules}
            }}
        }}'"
    ))
}

/// Makes a script call this variant of iptables.
fn with_backend(script: &str, backend: &str) -> String {
    script
        .replace("tables ", &format!("tables-{backend} "))
        .replace("tables-restore", &format!("tables-{backend}-restore"))
}

fn pair_rule(rules: &mut Ruleset) -> netlink::Result<Option<PacketRule>> {
    let link = |index, name: &str| Interface {
        index,
        name: name.to_owned(),
        is_port: false,
    };
    rules.pair_rule(&PodTraffic {
        ranges: &RANGES.map(|range| range.parse().unwrap()),
        bridge: &link(100, "cbr0"),
        links: &[
            link(101, "eth0"),
            link(102, "vxlan.heddle"),
            link(103, "wg.heddle"),
        ],
    })
}

/// Runs `script` on a new node, and checks the verdict on its rules.
fn expect(
    script: &str,
    verdict: fn(&mut Ruleset) -> netlink::Result<Option<PacketRule>>,
    expected: Expected,
) -> Result {
    let node = Node::new("node")?;
    sh(node.space(), script)?;
    let found = node.run(|| {
        let mut rules = Ruleset::new(Vec::new())?;
        rules.read_nftables()?;
        rules.read_legacy()?;
        verdict(&mut rules)
    })?;
    let found = found.map(|rule| rule.to_string());
    let is_expected = match (&found, expected) {
        (Some(found), Some(part)) => found.contains(part),
        (found, expected) => found.is_none() && expected.is_none(),
    };
    ensure!(is_expected, "{script}\n{found:?}, not {expected:?}");
    Ok(())
}
