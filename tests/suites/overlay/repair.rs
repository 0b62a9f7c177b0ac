//! The daemon repairs drift of its kernel objects when the kernel reports it, and does not touch
//! foreign objects.
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::{sh, wait_for_final_addresses};
use lab::overlay::{Cluster, NODES, REPAIR_TIMEOUT};
use lab::probe::ping;
use lab::{Node, Result, repeat_during, wait};

/// Longer than the delay of a resync after an event.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub fn each_object_is_repaired() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    for (object, fault) in [
        ("IPv4 route", "ip route delete 10.32.1.0/24"),
        ("IPv6 route", "ip -6 route delete fd32:0:0:2::/64"),
        (
            "all routes",
            "for dst in $(ip route show protocol 176 type unicast | cut -d ' ' -f 1); do ip route delete $dst; done",
        ),
        ("unreachable routes", "ip route flush type unreachable"),
        (
            "nexthop",
            "ip nexthop delete id $(ip nexthop show protocol 176 | head -n 1 | cut -d ' ' -f 2)",
        ),
        (
            "FDB entry",
            "bridge fdb delete $(bridge fdb show dev vxlan.heddle | head -n 1 | cut -d ' ' -f 1) dev vxlan.heddle self",
        ),
        (
            "neighbour",
            "ip neighbour delete $(ip neighbour show dev vxlan.heddle nud permanent | head -n 1 | cut -d ' ' -f 1) dev vxlan.heddle",
        ),
        ("ruleset", "nft flush ruleset"),
        (
            "rule",
            "nft delete rule inet heddle output handle $(nft -a list chain inet heddle output | sed -n 's/.*handle //p' | tail -n 1)",
        ),
        (
            "peer in the nftables set",
            "nft delete element inet heddle peers4 '{ 192.0.1.11 }'",
        ),
        (
            "VTEP address",
            "ip address delete 10.32.3.0/32 dev vxlan.heddle",
        ),
        (
            "FDB entry with two wrong destinations",
            "mac=$(bridge fdb show dev vxlan.heddle | head -n 1 | cut -d ' ' -f 1)
             bridge fdb replace $mac dev vxlan.heddle dst 192.0.9.8 self permanent
             bridge fdb append $mac dev vxlan.heddle dst 192.0.9.9 self permanent",
        ),
        (
            "additional FDB entry",
            "bridge fdb append 02:00:00:00:00:99 dev vxlan.heddle dst 192.0.9.9 self permanent",
        ),
    ] {
        expect_repair(&cluster, object, fault)?;
        ping(pods[2].pod.space(), pods[0].addresses[0]).context(object)?;
    }
    Ok(())
}

/// `nft list ruleset` prints the daemon's table so that `nft --file` accepts it: administrators
/// save rulesets this way.
pub fn saved_ruleset_can_be_loaded() -> Result {
    let cluster = Cluster::fixed("http = \"127.0.0.1:7948\"\nfast_path = true")?;
    let script = "nft list table inet heddle > /run/saved\nnft --check --file /run/saved";
    sh(cluster.members[0].node.space(), script).map(drop)
}

/// Deletion and changes of the VXLAN device, and a wrong device with its name when the daemon
/// starts.
pub fn vxlan_device_is_repaired() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    for (object, fault) in [
        ("device", "ip link delete vxlan.heddle"),
        ("device state", "ip link set vxlan.heddle down"),
        ("device MTU", "ip link set vxlan.heddle mtu 1300"),
        (
            "device MAC address",
            "ip link set vxlan.heddle address 02:00:00:00:00:01",
        ),
    ] {
        expect_repair(&cluster, object, fault)?;
        ping(pods[2].pod.space(), pods[0].addresses[0]).context(object)?;
        ping(pods[0].pod.space(), pods[2].addresses[1]).context(object)?;
    }
    let third = &mut cluster.members[2];
    let before = overlay_objects(&third.node)?;
    third.stop(true)?;
    sh(
        third.node.space(),
        "ip link delete vxlan.heddle\nip link add vxlan.heddle type vxlan id 99 dstport 4789",
    )?;
    third.start()?;
    third.wait_ready(2)?;
    let now = overlay_objects(&third.node)?;
    ensure!(now == before, "before:\n{before}\nnow:\n{now}");
    Ok(())
}

/// Applies a fault to n3 and fails unless all objects are as before, earlier than by the periodic
/// resync.
fn expect_repair(cluster: &Cluster, object: &str, fault: &str) -> Result {
    let member = &cluster.members[2];
    let before = overlay_objects(&member.node)?;
    sh(member.node.space(), fault).with_context(|| object.to_owned())?;
    wait::until(REPAIR_TIMEOUT, &format!("repair of: {object}"), || {
        let now = overlay_objects(&member.node)?;
        ensure!(
            now == before,
            "before:\n{before}\nnow:\n{now}\n{}",
            member.log()
        );
        Ok(())
    })
}

/// The daemon's kernel objects as text, without counters, timers and the sets to which packets add
/// elements.
fn overlay_objects(node: &Node) -> Result<String> {
    let objects = sh(
        node.space(),
        "ip -o -d link show vxlan.heddle | cut -d ' ' -f 2-\n\
         ip -o address show dev vxlan.heddle scope global | cut -d ' ' -f 2- | sort\n\
         bridge fdb show dev vxlan.heddle | sort\n\
         ip neighbour show dev vxlan.heddle nud permanent | sort\n\
         ip nexthop show protocol 176 | sort\n\
         ip route show protocol 176 | sort\n\
         ip -6 route show protocol 176 | sort",
    )?;
    Ok(objects + &lab::inspect::overlay_table(node.space())?)
}

/// The uplink goes down, is removed, and changes its MTU, MAC address and IP addresses.
pub fn overlay_follows_the_uplink() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let (fabric, third) = (&cluster.fabric, &cluster.members[2]);
    let expect_connection = |change: &str| {
        wait::until(
            REPAIR_TIMEOUT,
            &format!("connection after: {change}"),
            || {
                ping(pods[0].pod.space(), pods[2].addresses[0])?;
                ping(pods[2].pod.space(), pods[0].addresses[1])
            },
        )
        .with_context(|| third.log())
    };
    sh(third.node.space(), "ip link set eth0 down")?;
    fabric.address(&third.node, 2, 13)?;
    expect_connection("uplink down and up")?;
    sh(third.node.space(), "ip link delete eth0")?;
    third.wait_for("the missing uplink", |status| status["ready"] == false)?;
    fabric.join(&third.node, 2, 13)?;
    expect_connection("uplink removed and added")?;
    sh(third.node.space(), "ip link set eth0 mtu 1400")?;
    wait::until(REPAIR_TIMEOUT, "new MTU of the overlay", || {
        let mtu = sh(third.node.space(), "cat /sys/class/net/vxlan.heddle/mtu")?;
        ensure!(mtu.trim() == "1350", "{mtu}");
        Ok(())
    })?;
    sh(third.node.space(), "ip link set eth0 mtu 1500")?;
    sh(
        third.node.space(),
        "ip link set eth0 address 02:00:00:00:00:77",
    )?;
    expect_connection("new MAC address of the uplink")?;
    sh(third.node.space(), "ip address flush dev eth0 scope global")?;
    fabric.address(&third.node, 2, 99)?;
    let moved: Vec<_> = NODES
        .iter()
        .map(|(name, endpoints, cidr)| match *name {
            "n3" => (*name, &["192.0.2.99", "fd00:2::99"][..], *cidr),
            _ => (*name, *endpoints, *cidr),
        })
        .collect();
    cluster.write_nodes(&moved)?;
    expect_connection("new addresses of the uplink")?;
    let fdb = sh(
        cluster.members[0].node.space(),
        "bridge fdb show dev vxlan.heddle",
    )?;
    ensure!(
        !fdb.contains("192.0.2.13"),
        "the FDB entry of the old address remains: {fdb}"
    );
    Ok(())
}

/// Objects that differ from the daemon's only in their owner survive a repair, a restart, and
/// `heddle cleanup`.
pub fn foreign_objects_are_not_changed() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    sh(
        cluster.members[2].node.space(),
        "ip route add 10.200.0.0/16 via 192.0.2.1\n\
         ip route add 10.201.0.0/16 via 192.0.2.1 protocol static\n\
         ip nexthop add id 7 via 192.0.2.1 dev eth0\n\
         ip route add 10.202.0.0/16 nhid 7\n\
         ip link add vx9 type vxlan id 9 dstport 4789 nolearning\n\
         bridge fdb append 02:00:00:00:00:99 dev vx9 dst 192.0.9.9 self permanent\n\
         ip neighbour add 192.0.2.77 lladdr 02:00:00:00:00:77 dev eth0 nud permanent\n\
         nft add table inet foreign\n\
         nft add chain inet foreign c '{ type filter hook input priority 0; }'\n\
         nft add rule inet foreign c counter",
    )?;
    let foreign_objects = |cluster: &Cluster| {
        sh(
            cluster.members[2].node.space(),
            "ip route show | grep -v 'proto 176'; ip nexthop show | grep -v 'proto 176'; bridge fdb show dev vx9; \
             ip neighbour show dev eth0 nud permanent; nft list table inet foreign | grep -v packets",
        )
    };
    let before = foreign_objects(&cluster)?;
    cluster.start()?;
    cluster.ready()?;
    let member = &mut cluster.members[2];
    sh(member.node.space(), "ip link delete vxlan.heddle")?;
    wait::until(REPAIR_TIMEOUT, "repaired device", || {
        sh(
            member.node.space(),
            "ip route show dev vxlan.heddle | grep 10.32.1.0",
        )
    })?;
    member.stop(true)?;
    member.start()?;
    member.wait_ready(2)?;
    let now = foreign_objects(&cluster)?;
    ensure!(now == before, "before:\n{before}\nnow:\n{now}");
    let member = &mut cluster.members[2];
    member.stop(false)?;
    member.heddle("cleanup").ok()?;
    let now = foreign_objects(&cluster)?;
    ensure!(now == before, "before:\n{before}\nnow:\n{now}");
    Ok(())
}

/// A removed node loses its routes and FDB entries, and two nodes can exchange their CIDRs.
pub fn membership_changes_are_applied() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    cluster.write_nodes(&NODES[..2])?;
    wait::until(REPAIR_TIMEOUT, "removal of n3", || {
        let objects = overlay_objects(&first.node)?;
        ensure!(
            !objects.contains("10.32.3.0") && !objects.contains("192.0.2.13"),
            "{objects}"
        );
        Ok(())
    })?;
    let exchanged = [NODES[0], ("n2", NODES[1].1, 3), ("n3", NODES[2].1, 2)];
    cluster.write_nodes(&exchanged)?;
    wait::until(REPAIR_TIMEOUT, "exchanged CIDRs", || {
        let route = sh(first.node.space(), "ip route show 10.32.2.0/24")?;
        ensure!(route.contains("vxlan.heddle"), "{route}");
        let route = sh(first.node.space(), "ip route show 10.32.3.0/24")?;
        ensure!(route.contains("via 192.0.1.12"), "{route}");
        Ok(())
    })
}

/// A resync would be a second pass for each change. The events of other programs still cause one.
pub fn own_writes_cause_no_resync() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"\nrouting = \"vxlan\"")?;
    cluster.write_nodes(&NODES)?;
    for member in &mut cluster.members {
        member.start_by(&[
            "env",
            "HEDDLE_LOG=info,overlay_daemon::overlay::worker=debug",
        ])?;
    }
    cluster.ready()?;
    let member = &cluster.members[2];
    let resyncs = || member.log().matches("reason=kernel event").count();
    // The writes of the start and the end of duplicate address detection cause resyncs.
    wait_for_final_addresses(member.node.space())?;
    let before = wait::until(wait::TIMEOUT, "end of the start", || {
        let count = resyncs();
        sleep(QUIET_TIME);
        ensure!(resyncs() == count, "{}", member.log());
        Ok(count)
    })?;
    for host in 1..=5 {
        let endpoint = format!("192.0.9.{host}");
        cluster.write_nodes(&[NODES[0], NODES[1], NODES[2], ("n4", &[&endpoint], 4)])?;
        member.wait_for("the changed peer", |status| {
            status["peers"]["n4"]["endpoint"] == endpoint
        })?;
    }
    sleep(QUIET_TIME);
    ensure!(resyncs() == before, "{}", member.log());
    let fault = "bridge fdb replace $(bridge fdb show dev vxlan.heddle | head -n 1 | cut -d ' ' -f 1) dev vxlan.heddle dst 192.0.9.9 self permanent";
    expect_repair(&cluster, "FDB entry", fault)?;
    wait::until(wait::TIMEOUT, "resync in the log", || {
        ensure!(resyncs() > before, "{}", member.log());
        Ok(())
    })
}

/// Membership changes take precedence over a resync, but a flood of them must not delay a repair.
pub fn drift_is_repaired_during_membership_changes() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    let moved = [NODES[0], NODES[1], ("n3", NODES[2].1, 4)];
    let cidr = "10.32.2.0/24";
    let change_twice = || {
        [&moved, &NODES].into_iter().try_for_each(|nodes| {
            sleep(Duration::from_millis(20));
            cluster.write_nodes(nodes)
        })
    };
    repeat_during(change_twice, || {
        wait::until(wait::TIMEOUT, "membership change", || {
            let changes = first.status()?["changes"]["route"].as_u64();
            ensure!(changes > Some(20), "{changes:?} changes of routes");
            Ok(())
        })?;
        sh(first.node.space(), &format!("ip route delete {cidr}"))?;
        wait::until(REPAIR_TIMEOUT, "repair", || {
            let route = sh(first.node.space(), &format!("ip route show {cidr}"))?;
            ensure!(!route.is_empty(), "{}", first.log());
            Ok(())
        })
    })?;
    cluster.write_nodes(&moved)?;
    wait::until(REPAIR_TIMEOUT, "last membership change", || {
        let objects = overlay_objects(&first.node)?;
        ensure!(
            objects.contains("10.32.4.0/24") && !objects.contains("10.32.3.0/24"),
            "{objects}"
        );
        Ok(())
    })?;
    first
        .wait_for("readiness", |status| status["ready"] == true)
        .map(drop)
}
