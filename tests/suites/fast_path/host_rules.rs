//! Rules and settings of the host that must have the same effect as on the slow path.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::UdpEcho;
use lab::{Result, conf};
use serde_json::json;

use self::Expected::{Fast, Slow};
use crate::fast_path::traffic::{
    DEVICE, Flow, ROUND_TRIPS, RoundTrips, Streams, wait_for_no_shortcut_obstacle, with_pods,
};

#[derive(Clone, Copy, Debug)]
enum Expected {
    Fast,
    /// With a part of the reason.
    Slow(&'static str),
}

const COUNTS: Expected = Slow("counts packets");
const DISTINGUISHES: Expected = Slow("distinguishes the packets");

/// `PORT` and `ADDRESS` are those of the server of a TCP connection.
const NFTABLES: [(&str, Expected); 19] = [
    ("inet forward log accept", Slow("\"log\"")),
    ("inet forward tcp dport PORT counter", COUNTS),
    ("inet forward tcp dport 1 counter", Fast),
    ("inet forward tcp dport { 1, 2 } counter", Fast),
    ("inet forward ct state new limit rate 1/second log", Fast),
    (
        "inet forward ct state { established, related } accept; counter",
        Fast,
    ),
    (
        "inet forward ct state vmap { established : accept, invalid : drop }; counter",
        Fast,
    ),
    (
        "inet forward tcp flags syn tcp option maxseg size set rt mtu",
        Fast,
    ),
    (
        "inet forward iifname \"docker0\" quota over 1 mbytes drop",
        Fast,
    ),
    ("inet postrouting ip daddr ADDRESS counter accept", COUNTS),
    (
        "inet prerouting tcp sport { 1, PORT } quota over 1000 mbytes drop",
        Slow("\"quota\""),
    ),
    (
        "inet forward oifname \"cbr0\" limit rate over 100000/second drop",
        Slow("\"limit\""),
    ),
    ("ip postrouting ip dscp set ef", Slow("\"payload\"")),
    ("inet forward meta length > 9000 drop", DISTINGUISHES),
    (
        "inet forward tcp flags & psh == psh meta mark set 1",
        DISTINGUISHES,
    ),
    ("bridge input ether type ip counter", COUNTS),
    ("bridge input ether type arp counter", Fast),
    (
        "netdev ingress ip daddr ADDRESS limit rate over 100000/second drop",
        Slow("\"limit\""),
    ),
    ("netdev egress tcp dport PORT counter", COUNTS),
];
/// Rules for the chain FORWARD of a table; `user` is a chain that it jumps to.
const IPTABLES: [(&str, &str, Expected); 13] = [
    ("filter", "-A FORWARD -p tcp --dport PORT", COUNTS),
    ("filter", "-A FORWARD -p udp --dport PORT", Fast),
    (
        "filter",
        "-A user -p tcp -m multiport ! --dports 1,1000:65535 -m multiport ! --sports 1000:65535",
        Fast,
    ),
    ("filter", "-A user -d ADDRESS -j RETURN", COUNTS),
    ("filter", "-A user -d 10.32.0.0/16 -j ACCEPT", Fast),
    ("filter", "-A user -i eth+ -j LOG", Fast),
    (
        "filter",
        "-A user -m conntrack ! --ctstate NEW -j ACCEPT\n-A FORWARD -j LOG",
        Fast,
    ),
    (
        "filter",
        "-A user -i vxlan+ -m limit --limit 1/s -j ACCEPT",
        Slow("\"limit\""),
    ),
    (
        "filter",
        "-A user -p tcp -m multiport --dports 1,1000:65535 -m quota --quota 1000 -j ACCEPT",
        Slow("\"quota\""),
    ),
    (
        "filter",
        "-A user -m length --length 9000:9001 -j DROP",
        DISTINGUISHES,
    ),
    (
        "mangle",
        "-A user -p tcp --tcp-flags SYN,RST SYN -j TCPMSS --clamp-mss-to-pmtu",
        Fast,
    ),
    ("mangle", "-A user -j MARK --set-mark 0x10", Fast),
    (
        "mangle",
        "-A user -s ADDRESS -j DSCP --set-dscp 46",
        Slow("\"DSCP\""),
    ),
];
/// The kinds of rules with which kube-proxy, Docker and ufw examine forwarded packets.
const USUAL_IPTABLES: &str = "*raw
-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP
COMMIT
*filter
:FORWARD DROP [0:0]
:services - [0:0]
:proxy - [0:0]
:user - [0:0]
:docker - [0:0]
:firewall - [0:0]
-A FORWARD -m conntrack --ctstate NEW -m comment --comment portals -j services
-A FORWARD -j user
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j docker
-A FORWARD -j firewall
-A FORWARD -j proxy
-A FORWARD -m limit --limit 3/min -j LOG
-A services -d 10.96.0.1/32 -p tcp --dport 80 -j REJECT
-A proxy -m conntrack --ctstate INVALID -j DROP
-A proxy -m mark --mark 0x4000/0x4000 -j ACCEPT
-A user -j RETURN
-A firewall -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A firewall -s 10.32.0.0/16 -j ACCEPT
COMMIT";
/// The same for firewalld, and for kube-proxy in the mode nftables.
const USUAL_NFTABLES: &str = "table inet zones {
    chain public { meta l4proto udp accept; }
    chain early { type filter hook prerouting priority mangle + 10; iifname vmap { \"eth0\" : goto public }; goto public; }
    chain reverse { type filter hook prerouting priority 10; icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept
        meta nfproto ipv6 fib saddr . mark . iif oif missing log drop; }
    chain forwarded { type filter hook forward priority 10; ct state { established, related } accept; ct status dnat accept
        ct state invalid limit rate 1/second log drop; ip saddr 10.32.0.0/16 accept; log reject; }
}
table ip proxy {
    map refused { type ipv4_addr . inet_proto . inet_service : verdict; }
    chain check { ip daddr . meta l4proto . th dport vmap @refused; }
    chain forwarded { type filter hook forward priority -110; ct state new jump check; }
}";

pub fn rules_of_nftables_keep_their_effect() -> Result {
    let testbed = Testbed::new()?;
    for (number, (rule, expected)) in NFTABLES.into_iter().enumerate() {
        let [family, hook, rules] = rule.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            anyhow::bail!("{rule}");
        };
        let device = match hook {
            "ingress" => "device cbr0",
            "egress" => "device \"vxlan.heddle\"",
            _ => "",
        };
        let table = format!("table {family} heddle{number}");
        let script = format!(
            "nft '{table} {{ chain c {{ type filter hook {hook} {device} priority 0; {rules}; }}; }}'"
        );
        testbed.expect(&script, expected, &format!("nft delete {table}"))?;
    }
    Ok(())
}

pub fn stateful_objects_keep_their_effect() -> Result {
    let testbed = Testbed::new()?;
    let set = |statement| {
        format!("set s {{ type ipv4_addr; {statement}; elements = {{ ADDRESS {statement} }}; }}")
    };
    let policy = "ct timeout short { protocol tcp; policy = { established: 100 }; }";
    for (object, rule, expected) in [
        (
            set("limit rate over 100000/second"),
            "ip daddr @s drop",
            Slow("set \"s\""),
        ),
        (set("counter"), "udp dport 1 ip daddr @s accept", Fast),
        (
            set("counter"),
            "ct state established accept; ip daddr @s accept",
            Fast,
        ),
        (
            policy.into(),
            "ct state new tcp dport PORT ct timeout set \"short\"",
            Slow("timeout policy \"short\""),
        ),
        (set("counter"), "ip daddr @s accept", Slow("set \"s\"")),
        (set("comment \"plain\""), "ip daddr @s accept", Fast),
    ] {
        let script = format!(
            "nft 'table ip t {{ {object}; chain c {{ type filter hook prerouting priority 0; {rule}; }}; }}'"
        );
        testbed.expect(&script, expected, "nft delete table ip t")?;
    }
    Ok(())
}

/// `ipset swap` changes no rule, and the kernel does not report it.
pub fn counters_of_ipset_see_each_packet() -> Result {
    let testbed = Testbed::new()?;
    let member = testbed.member();
    let space = member.node.space();
    sh(
        space,
        "ipset create plain hash:ip; ipset create counted hash:ip counters; ipset create list list:set; ipset add list counted",
    )?;
    for program in ["iptables-nft", "iptables-legacy"] {
        for (conditions, expected) in [
            ("-m set --match-set counted", Slow("set \"counted\"")),
            ("-m set --match-set list", Slow("set \"list\"")),
            ("-p udp -m set --match-set counted", Fast),
        ] {
            testbed.expect(
                &format!("{program} -A FORWARD {conditions} dst -j ACCEPT"),
                expected,
                &format!("{program} -F FORWARD"),
            )?;
        }
    }
    sh(
        space,
        "iptables-nft -A FORWARD -m set --match-set plain dst -j ACCEPT",
    )?;
    let streams = testbed.open(testbed.next_address())?;
    streams.wait_until_fast(&member.node)?;
    sh(space, "ipset swap plain counted")?;
    streams.wait_for_obstacle(member, "set \"plain\"")
}

pub fn rules_of_iptables_keep_their_effect() -> Result {
    try_rules("iptables-nft").map(drop)
}

pub fn rules_of_iptables_legacy_keep_their_effect() -> Result {
    let mut testbed = try_rules("iptables-legacy")?;
    testbed.expect(&restore("iptables-legacy", USUAL_IPTABLES), Fast, "")?;
    testbed.family = 1;
    let rule = "ip6tables-legacy -A FORWARD -p tcp -d ADDRESS -o vxlan+ -j";
    testbed.expect(&format!("{rule} ACCEPT ! -i cbr0"), Fast, "")?;
    testbed.expect(
        &format!("{rule} ACCEPT -m limit"),
        Slow("rule 2 of the chain FORWARD (ip6tables-legacy -t filter)"),
        "",
    )
}

fn try_rules(program: &str) -> Result<Testbed> {
    let testbed = Testbed::new()?;
    for (table, rules, expected) in IPTABLES {
        let text = format!("*{table}\n:user - [0:0]\n-A FORWARD -j user\n{rules}\nCOMMIT");
        testbed.expect(
            &restore(program, &text),
            expected,
            &format!("{program} -t {table} -F"),
        )?;
    }
    Ok(testbed)
}

fn restore(program: &str, rules: &str) -> String {
    format!("{program}-restore <<'END'\n{rules}\nEND")
}

/// A rule that is added later takes a connection off the fast path, and its removal brings the
/// connection back.
pub fn common_firewalls_keep_the_fast_path_enabled() -> Result {
    let testbed = Testbed::new()?;
    let script = format!(
        "nft '{USUAL_NFTABLES}'\n{}",
        restore("iptables-nft", USUAL_IPTABLES)
    );
    testbed.expect(&script, Fast, "")?;
    // The plugin `firewall` sends the pod's packets through the administrator's chain.
    let (plugins, placed) = (&testbed.member().plugins, &testbed.pods[0]);
    let ips = [json!({"address": format!("{}/32", placed.addresses[0])})];
    let firewall = conf::plugin(
        "firewall",
        json!({"prevResult": {"cniVersion": "1.1.0", "ips": ips}}),
    );
    plugins.add(&firewall, &placed.pod)?.done()?;
    testbed.expect("", Fast, "")?;
    let (count, flush) = (
        "iptables-nft -A CNI-ADMIN -p tcp",
        "iptables-nft -F CNI-ADMIN",
    );
    testbed.expect(count, Slow("CNI-ADMIN counts packets"), flush)?;
    let (streams, member) = (testbed.open(testbed.next_address())?, testbed.member());
    streams.wait_until_fast(&member.node)?;
    sh(member.node.space(), "iptables-nft -I FORWARD -p tcp")?;
    streams.wait_for_obstacle(
        member,
        "rule 1 of the chain ip filter FORWARD counts packets",
    )?;
    let output =
        member.heddle("status --verbose").ok()? + &member.heddle("doctor --json").output()?.stdout;
    ensure!(
        output.matches("ip filter FORWARD counts packets").count() == 2,
        "{output}"
    );
    sh(member.node.space(), "iptables-nft -D FORWARD -p tcp")?;
    streams.wait_until_fast(&member.node)
}

/// VXLAN packets inherit both, for policy routing and for the queueing discipline of the uplink.
pub fn marks_and_priorities_match_the_slow_path() -> Result {
    let mut testbed = Testbed::new()?;
    let rules = "nft 'table inet t { counter right {};
        chain c { type filter hook forward priority 0; udp dport 5004 meta mark set 0x10 meta priority set \"1:2\"; };
        chain outer { type filter hook output priority 0; udp dport 8472 udp length > 1000 meta mark 0x10 meta priority \"1:2\" counter name right; }; }'";
    sh(testbed.member().node.space(), rules)?;
    let server = &testbed.pods[2];
    let echo = UdpEcho::start(server.pod.space(), (server.addresses[0], 5004).into())?;
    let flow = Flow::new(&testbed.pods[0].pod, echo.address())?;
    flow.wait_until_fast(&testbed.member().node)?;
    let send = || (0..ROUND_TRIPS).try_for_each(|_| flow.round_trip(&[7; 1000]));
    send()?;
    testbed.cluster.members[0].stop(true)?;
    send()?;
    let counters = sh(
        testbed.member().node.space(),
        "nft list counters table inet t",
    )?;
    let right = counters.split("right").nth(1).unwrap_or_default();
    ensure!(
        right.contains(&format!("packets {} ", 2 * ROUND_TRIPS)),
        "{counters}"
    );
    Ok(())
}

pub fn accounting_helpers_and_queues_see_each_packet() -> Result {
    let testbed = Testbed::new()?;
    let accounting = "sysctl -qw net.netfilter.nf_conntrack_acct";
    testbed.expect(
        &format!("{accounting}=1"),
        Slow("nf_conntrack_acct"),
        &format!("{accounting}=0"),
    )?;
    let helper = "nft 'table inet t { ct helper h { type \"ftp\" protocol tcp; };
        chain c { type filter hook prerouting priority 0; ct state new tcp dport PORT ct helper set \"h\"; }; }'";
    testbed.expect(helper, Slow("helper \"ftp\""), "nft delete table inet t")?;
    let queue = "dev cbr0 root tbf rate 1gbit burst 1mb limit 10mb";
    testbed.expect(
        &format!("tc qdisc add {queue}"),
        Slow("cbr0 has a queueing discipline"),
        &format!("tc qdisc delete {queue}"),
    )?;
    testbed.expect("", Fast, "")
}

/// The policies do not match the connection. One that is already offloaded returns to the slow path.
pub fn ipsec_policies_keep_all_connections_slow() -> Result {
    let testbed = Testbed::new()?;
    let member = testbed.member();
    let streams = testbed.open(testbed.next_address())?;
    for selector in [
        "dst 198.51.100.1 dir out",
        "dst 2001:db8::1 dir in",
        "dst 198.51.100.1 dir fwd",
    ] {
        streams.wait_until_fast(&member.node)?;
        sh(
            member.node.space(),
            &format!("ip xfrm policy add {selector} action block"),
        )?;
        streams
            .wait_for_obstacle(member, "IPsec")
            .context(selector)?;
        streams.wait_for_shortcut_obstacle(member, &["IPsec"])?;
        testbed.expect("", Slow("IPsec"), "ip xfrm policy flush")?;
    }
    streams.wait_until_fast(&member.node)
}

pub fn packet_steering_on_the_bridge_keeps_all_connections_slow() -> Result {
    const PROCESSORS: &str = "/sys/class/net/cbr0/queues/rx-0/rps_cpus";
    const REASON: &str = "receive packet steering";
    let testbed = Testbed::new()?;
    let member = testbed.member();
    let streams = testbed.open(testbed.next_address())?;
    streams.wait_until_fast(&member.node)?;
    sh(member.node.space(), &format!("echo 1 >{PROCESSORS}"))?;
    streams.wait_for_obstacle(member, REASON)?;
    streams.wait_for_shortcut_obstacle(member, &[REASON])?;
    testbed.expect("", Slow(REASON), &format!("echo 0 >{PROCESSORS}"))?;
    streams.wait_until_fast(&member.node)
}

/// The shortcut past the VXLAN device returns when an obstacle is removed.
pub fn obstacles_of_the_shortcut_leave_connections_fast() -> Result {
    /// The command that adds an obstacle, its text in the status, and the command that removes it.
    const OBSTACLES: [[&str; 3]; 7] = [
        [
            "echo 1 >/sys/class/net/vxlan.heddle/queues/rx-0/rps_cpus",
            "vxlan.heddle has receive packet steering",
            "echo 0 >/sys/class/net/vxlan.heddle/queues/rx-0/rps_cpus",
        ],
        [
            "tc qdisc add dev vxlan.heddle root tbf rate 1gbit burst 1mb limit 10mb",
            "vxlan.heddle has a queueing discipline",
            "tc qdisc delete dev vxlan.heddle root",
        ],
        [
            "ethtool -K vxlan.heddle gro on",
            "vxlan.heddle merges arriving segments",
            "ethtool -K vxlan.heddle gro off",
        ],
        [
            "ethtool -K vxlan.heddle tx-checksum-ip-generic off",
            "vxlan.heddle has no checksum offloading",
            "ethtool -K vxlan.heddle tx-checksum-ip-generic on",
        ],
        [
            "nft 'table inet t { chain c { type filter hook input priority 0; udp dport 8472 counter; }; }'",
            "inet t c counts packets",
            "nft delete table inet t",
        ],
        [
            "ip route add 198.51.100.0/24 nexthop via 192.0.1.1 nexthop via 192.0.1.2",
            "multipath route",
            "ip route delete 198.51.100.0/24",
        ],
        [
            "tc qdisc add dev eth0 clsact",
            "the program on eth0 is missing",
            "tc qdisc delete dev eth0 clsact",
        ],
    ];
    let testbed = Testbed::new()?;
    let member = testbed.member();
    let streams = testbed.open(testbed.next_address())?;
    streams.wait_for_shortcut(&member.node)?;
    for [add, reason, remove] in OBSTACLES {
        sh(member.node.space(), add)?;
        streams.wait_for_shortcut_obstacle(member, &[reason])?;
        streams.wait_until_fast(&member.node).context(add)?;
        sh(member.node.space(), remove)?;
        streams.wait_for_shortcut(&member.node).context(remove)?;
        wait_for_no_shortcut_obstacle(member)?;
    }
    Ok(())
}

/// The device looks up a route for each packet with a mark. Another connection keeps the shortcut.
pub fn marked_packets_pass_the_vxlan_device() -> Result {
    let testbed = Testbed::new()?;
    let node = &testbed.member().node;
    let address = testbed.next_address();
    let script = format!(
        "nft 'table inet t {{ chain c {{ type filter hook forward priority 0; tcp dport {} meta mark set 0x10; }}; }}'",
        address.port()
    );
    sh(node.space(), &script)?;
    let marked = testbed.open(address)?;
    let unmarked = testbed.open(testbed.next_address())?;
    marked.wait_until_fast(node)?;
    unmarked.wait_for_shortcut(node)?;
    let [_, sent] = marked.counted_frames(node, DEVICE)?;
    ensure!(
        sent >= ROUND_TRIPS,
        "the device has sent {sent} of {ROUND_TRIPS} frames"
    );
    Ok(())
}

/// Connections through VXLAN from the pod of the first node, which has the rules.
struct Testbed {
    cluster: Cluster,
    pods: Vec<Placed>,
    /// The position in the addresses of the server.
    family: usize,
    port: AtomicU16,
}

impl Testbed {
    fn new() -> Result<Self> {
        // The rules that log new connections are no obstacle.
        let (cluster, pods) = with_pods(Cluster::fixed("flow_history = true")?)?;
        Ok(Self {
            cluster,
            pods,
            family: 0,
            port: AtomicU16::new(7000),
        })
    }

    fn member(&self) -> &Member {
        &self.cluster.members[0]
    }

    fn next_address(&self) -> SocketAddr {
        let port = self.port.fetch_add(1, Ordering::Relaxed);
        SocketAddr::new(self.pods[2].addresses[self.family], port)
    }

    fn open(&self, address: SocketAddr) -> Result<Streams> {
        Streams::open(&self.pods[0].pod, address, &self.pods[2].pod, address)
    }

    /// Runs `script`, checks the path of a new connection, and runs `undo`.
    fn expect(&self, script: &str, expected: Expected, undo: &str) -> Result {
        let address = self.next_address();
        let script = script
            .replace("PORT", &address.port().to_string())
            .replace("ADDRESS", &address.ip().to_string());
        let node = &self.member().node;
        sh(node.space(), &script)?;
        let streams = self.open(address)?;
        let outcome = match expected {
            Fast => streams.wait_until_fast(node),
            Slow(reason) => streams.wait_for_obstacle(self.member(), reason),
        };
        outcome.with_context(|| format!("{script}: {expected:?}"))?;
        sh(node.space(), undo).map(drop)
    }
}
