//! The plugins' source check beside that of the previous release: random frames meet the same fate,
//! and each release works on the table of the other.

mod frames;

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::probe::{Tap, ping};
use lab::releases::PREVIOUS;
use lab::{Node, Plugins, Pod, Random, Result, conf, result_address};
use netlink::Mac;
use netlink::nft::{Handle, Table};
use node_host::source_check::TABLE;
use serde_json::{Value, json};

use self::frames::{BRIDGE_MAC, EXTRA_MAC, EXTRA_RANGES, Frame, Identity};
use lab::releases::Programs;

const FRAMES: usize = 6_000;
/// Counts and drops the frames that the source check has accepted, so that nothing answers them.
const OBSERVER: Table = Table {
    name: "observer",
    ..TABLE
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Accepted,
    CountedDrop,
    SilentDrop,
}

/// A node with one pod of each kind that the rules tell apart.
struct Site {
    node: Node,
    plugins: Plugins,
    pods: Vec<(Pod, Identity)>,
}

pub fn random_frames_are_dropped_as_before() -> Result {
    let previous = Site::new(&Programs::of_release(PREVIOUS)?)?;
    let identities: Vec<_> = previous.pods.iter().map(|(_, pod)| *pod).collect();
    let mut random = Random::from_environment()?;
    let frames: Result<Vec<_>> = (0..FRAMES)
        .map(|_| Frame::draw(&mut random, &identities))
        .collect();
    let frames = frames?;
    let expected = previous.fates(&frames)?;
    let ether_types = frames.iter().map(|frame| frame.ether_type);
    let seen: BTreeSet<_> = ether_types.zip(&expected).collect();
    for (ether_type, fate) in [
        (frames::ARP, Fate::Accepted),
        (frames::ARP, Fate::CountedDrop),
        (frames::IPV4, Fate::Accepted),
        (frames::IPV4, Fate::CountedDrop),
        (frames::IPV6, Fate::Accepted),
        (frames::IPV6, Fate::CountedDrop),
        (frames::IPV6, Fate::SilentDrop),
    ] {
        ensure!(seen.contains(&(ether_type, &fate)), "only {seen:x?}");
    }

    let upgraded = previous;
    Programs::current()?.install_plugins(&upgraded.node)?;
    let late = upgraded.node.pod("late")?;
    upgraded.plugins.add(&checked(), &late)?.result()?;
    upgraded.plugins.del(&checked(), &late)?.done()?;
    let fresh = Site::new(&Programs::current()?)?;
    for (table, site) in [("upgraded", upgraded), ("fresh", fresh)] {
        let fates = site.fates(&frames)?;
        for ((frame, before), now) in frames.iter().zip(&expected).zip(&fates) {
            ensure!(
                before == now,
                "{now:?} instead of {before:?} in the {table} table: {frame:02x?}"
            );
        }
    }
    Ok(())
}

pub fn previous_release_works_on_the_same_table() -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let new = Programs::current()?;
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let mut pods: Vec<(Pod, Value)> = Vec::new();
    for (name, programs) in [("first", &new), ("second", &old), ("third", &old)] {
        programs.install_plugins(&node)?;
        for (pod, result) in &pods {
            plugins.check(&checked(), pod, result)?.done()?;
        }
        let pod = node.pod(name)?;
        let result = plugins.add(&checked(), &pod)?.result()?;
        for (_, other) in &pods {
            ping(pod.space(), result_address(other, 0)?)?;
            ping(pod.space(), result_address(other, 1)?)?;
        }
        pods.push((pod, result));

        // The daemon repairs at its start, so an upgrade needs no new pod.
        new.install_plugins(&node)?;
        sh(node.space(), "/opt/cni/bin/heddle-cni repair")?;
    }
    old.install_plugins(&node)?;
    for (pod, _) in &pods {
        plugins.del(&checked(), pod)?.done()?;
    }
    let remains = ruleset(node.space())?;
    ensure!(!remains.contains("sources"), "{remains}");
    Ok(())
}

/// The MACs follow from the addresses, and so are the same on each node.
fn checked() -> Value {
    conf::bridge(json!({
        "isDefaultGateway": true, "sourceCheck": true, "ipam": conf::dual_stack(),
        "macFromAddress": true, "multicastSnooping": false,
    }))
}

impl Site {
    fn new(programs: &Programs) -> Result<Self> {
        let node = Node::new("node")?;
        let plugins = Plugins::install(&node, &programs.heddle_cni)?;
        let mut strict = checked();
        strict["ipam"]["routes"] = json!([{"dst": "fd99::/64", "gw": "fe80::1"}]);
        let exemption = json!({
            "sourceExemptions": [{"ranges": EXTRA_RANGES, "macs": true}],
            "args": {"cni": {"allowedSources": format!("{},{EXTRA_MAC}", EXTRA_RANGES.join(","))}},
        });
        let mut pods = Vec::new();
        for (name, conf) in [
            ("quiet", checked()),
            ("loud", conf::with(checked(), json!({"enabledad": true}))),
            ("strict", strict),
            ("exempt", conf::with(checked(), exemption)),
            ("free", conf::with(checked(), json!({"sourceCheck": false}))),
        ] {
            let pod = node.pod(name)?;
            let result = plugins.add(&conf, &pod)?.result()?;
            // The pod's kernel must send nothing of its own.
            sh(pod.space(), "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=1")?;
            let mac = result["interfaces"][2]["mac"].as_str().context("no MAC")?;
            let identity = Identity {
                mac: mac.parse::<Mac>()?.bytes(),
                addresses: [result_address(&result, 0)?, result_address(&result, 1)?],
            };
            pods.push((pod, identity));
        }
        let observe = format!(
            "ip link set cbr0 address {BRIDGE_MAC}
             nft add table bridge observer '{{ chain accepted {{ type filter hook prerouting priority -299; counter drop; }}; }}'"
        );
        sh(node.space(), &observe)?;
        Ok(Self {
            node,
            plugins,
            pods,
        })
    }

    /// A veth pair delivers a frame before `send` returns.
    fn fates(&self, frames: &[Frame]) -> Result<Vec<Fate>> {
        let mut taps = Vec::new();
        for (pod, _) in &self.pods {
            taps.push(Tap::open_for_sending(pod.space(), "eth0")?);
        }
        let mut nft = self.node.run(Handle::new)?;
        let mut count = |table, chain| -> Result<u64> {
            let rules = nft.rule_handles(table, chain)?;
            Ok(rules.iter().map(|rule| rule.packets).sum())
        };
        let mut accepted = count(OBSERVER, "accepted")?;
        let mut dropped = count(TABLE, "sources-check-drop")?;
        let mut fates = Vec::new();
        for frame in frames {
            taps[frame.sender].send(&frame.bytes)?;
            let accepted_before = accepted;
            let dropped_before = dropped;
            accepted = count(OBSERVER, "accepted")?;
            dropped = count(TABLE, "sources-check-drop")?;
            fates.push(if accepted > accepted_before {
                Fate::Accepted
            } else if dropped > dropped_before {
                Fate::CountedDrop
            } else {
                Fate::SilentDrop
            });
        }
        Ok(fates)
    }
}
