//! Random packets meet the same fate with today's rules as with those of the previous release.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, bail, ensure};
use etherparse::PacketBuilder;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::probe::Tap;
use lab::{Random, Result, releases};
use netlink::nft::{Handle, Table};
use node_api::Guard;
use node_host::tables::{ENCRYPTION_TABLE, TABLE};

use lab::releases::Programs;

const PACKETS: usize = 10_000;
/// The rules know links by their names, so veth pairs stand in for all of them.
const LINKS: [&str; 5] = ["eth0", "cbr0", "vxlan.heddle9", "wg.heddle9", "other"];
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const PORTS: [u16; 8] = [8472, 8472, 7946, 7947, 7950, 7951, 700, 40_000];
/// The node, peers, pods behind each link, and strangers. Some of those are just outside the
/// cluster's range, or resemble it where the other family has its addresses.
const ADDRESSES: [&str; 2] = [
    "192.0.1.11 192.0.1.11 10.32.1.0 10.32.1.1 192.0.1.12 10.32.1.5 10.32.1.6 10.32.2.0 10.32.2.5 \
     10.32.3.5 10.32.4.5 10.33.0.5 10.31.255.5 192.0.1.99",
    "fd00:1::11 fd00:1::11 fd32:0:0:1:: fd32:0:0:1::1 fd00:1::12 fd32:0:0:1::5 fd32:0:0:1::6 \
     fd32:0:0:2:: fd32:0:0:2::5 fd32:0:0:3::5 fd32:0:0:4::5 fd32:0:1::5 fd00:2:a20:105:a20:105::",
];
/// The VXLAN headers of this overlay and of another one, and the test of a direct path.
const PAYLOADS: [&[u8]; 3] = [
    b"\x08\0\0\0\0\0\x01\0",
    b"\x08\0\0\0\0\0\x07\0",
    b"hdl=....",
];

/// A chain that counts what it drops.
type Counter = (Table, &'static str);

#[derive(Debug)]
struct Packet {
    link: &'static str,
    addresses: [IpAddr; 2],
    ports: [u16; 2],
    is_tcp: bool,
    payload: &'static [u8],
}

pub fn random_packets_are_dropped_as_before() -> Result {
    let guards = [
        Guard::ConnectionLimit,
        Guard::OverlayPorts,
        Guard::VxlanSource,
        Guard::UplinkSource,
    ];
    compare("", &guards.map(|guard| (TABLE, guard.chain())), run_daemon)
}

pub fn unencrypted_packets_are_dropped_as_before() -> Result {
    let counters = ["sent", "received"].map(|chain| (ENCRYPTION_TABLE, chain));
    compare("encryption = \"required\"", &counters, |member| {
        member.heddle("block-unencrypted").ok().map(drop)
    })
}

fn run_daemon(member: &mut Member) -> Result {
    member.start()?;
    member.wait_for("readiness", |status| status["ready"] == true)?;
    member.stop(true)?;
    let block = "nft add element inet heddle blocked4 '{ 10.32.1.6 timeout 1h }'
                 nft add element inet heddle blocked6 '{ fd32:0:0:1::6 timeout 1h }'";
    sh(member.node.space(), block)?;
    // Disable the `leaving` chain, which would drop some packets before they reach the guards that
    // we are comparing.
    sh(member.node.space(), "nft flush chain inet heddle leaving").map(drop)
}

fn compare(config: &str, counters: &[Counter], write_rules: fn(&mut Member) -> Result) -> Result {
    let mut random = Random::from_environment()?;
    let packets: Option<Vec<_>> = (0..PACKETS).map(|_| Packet::draw(&mut random)).collect();
    let packets = packets.context("an invalid address")?;
    let fates_with = |programs: Programs| {
        let mut cluster = Cluster::new(&format!("membership = \"static\"\n{config}"))?;
        cluster.write_nodes(&NODES)?;
        let member = &mut cluster.members[0];
        programs.install(member)?;
        write_rules(member)?;
        replace_links(member)?;
        fates(member, &packets, counters)
    };
    let before = fates_with(Programs::of_release(releases::PREVIOUS)?)?;
    let now = fates_with(Programs::current()?)?;
    let mut seen = BTreeSet::new();
    for ((packet, before), now) in packets.iter().zip(before).zip(now) {
        ensure!(before == now, "{packet:?}: {now:?} instead of {before:?}");
        seen.insert((packet.addresses[0].is_ipv4(), now));
    }
    ensure!(seen.len() == 2 * (counters.len() + 1), "only {seen:?}");
    Ok(())
}

/// Each link gets a partner from which the packets are sent. The node itself sends nothing, because
/// its ICMP errors depend on time.
fn replace_links(member: &Member) -> Result {
    let script = format!(
        "nft add table inet quiet '{{ chain out {{ type filter hook output priority 0; policy drop; }}; }}'
         for link in $(ip -brief link | sed 's/[@ ].*//; /^lo$/d'); do ip link delete $link; done
         sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
         # An entry would make a packet's fate depend on time, and on the random ports of NAT.
         sysctl -qew net.netfilter.nf_conntrack_udp_timeout=0 net.netfilter.nf_conntrack_tcp_timeout_syn_sent=0
         for link in {}; do
             ip link add $link up address 02:00:00:00:00:01 arp off type veth peer name to$link
             ip link set to$link up
         done
         for address in 192.0.1.11/24 'fd00:1::11/64 nodad'; do ip address add $address dev eth0; done
         for address in 10.32.1.0/32 10.32.1.1/24 'fd32:0:0:1::/128 nodad' 'fd32:0:0:1::1/64 nodad'; do
             ip address add $address dev cbr0
         done
         route() {{ ip route replace $1 dev $3; ip -6 route replace $2 dev $3; }}
         route 10.32.2.0/24 fd32:0:0:2::/64 eth0
         route 10.32.3.0/24 fd32:0:0:3::/64 vxlan.heddle9
         route 10.32.4.0/24 fd32:0:0:4::/64 wg.heddle9
         route default default other",
        LINKS.join(" ")
    );
    sh(member.node.space(), &script).map(drop)
}

/// The chain that drops each packet. A veth pair delivers a frame before `send` returns.
fn fates(
    member: &Member,
    packets: &[Packet],
    counters: &[Counter],
) -> Result<Vec<Option<&'static str>>> {
    let mut taps = BTreeMap::new();
    for link in LINKS {
        taps.insert(
            link,
            Tap::open_for_sending(member.node.space(), &format!("to{link}"))?,
        );
    }
    let mut nft = member.node.run(Handle::new)?;
    let mut count = |&(table, chain): &Counter| -> Result<u64> {
        let rules = nft.rule_handles(table, chain)?;
        Ok(rules.iter().map(|rule| rule.packets).sum())
    };
    let mut counts: Vec<u64> = counters.iter().map(&mut count).collect::<Result<_>>()?;
    let mut fates = Vec::new();
    for packet in packets {
        taps[packet.link].send(&packet.frame()?)?;
        let mut fate = None;
        for (counter, last) in counters.iter().zip(&mut counts) {
            let now = count(counter)?;
            if std::mem::replace(last, now) != now {
                fate = Some(counter.1);
            }
        }
        fates.push(fate);
    }
    Ok(fates)
}

impl Packet {
    fn draw(random: &mut Random) -> Option<Self> {
        let family = random.choose(ADDRESSES)?;
        let mut address = || random.choose(family.split(' '))?.parse().ok();
        Some(Self {
            addresses: [address()?, address()?],
            link: random.choose(LINKS)?,
            ports: [random.choose(PORTS)?, random.choose(PORTS)?],
            is_tcp: random.one_in(5),
            payload: random.choose(PAYLOADS)?,
        })
    }

    fn frame(&self) -> Result<Vec<u8>> {
        let ethernet = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 2], MAC);
        let ip = match self.addresses {
            [IpAddr::V4(from), IpAddr::V4(to)] => ethernet.ipv4(from.octets(), to.octets(), 64),
            [IpAddr::V6(from), IpAddr::V6(to)] => ethernet.ipv6(from.octets(), to.octets(), 64),
            _ => bail!("the addresses are of different families"),
        };
        let [from, to] = self.ports;
        let mut frame = Vec::new();
        if self.is_tcp {
            ip.tcp(from, to, 1, 1000)
                .syn()
                .write(&mut frame, self.payload)?;
        } else {
            ip.udp(from, to).write(&mut frame, self.payload)?;
        }
        Ok(frame)
    }
}
