//! An address that gets a new pod: the other pods of the node reach it immediately, and it has no
//! connections.
use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::inspect::{conntrack, ip_one, sh};
use lab::probe::ping;
use lab::wait::TIMEOUT;
use lab::{Pod, Result, conf, wait};
use serde_json::{Value, json};

use super::Testbed;

const ADDRESSES: [&str; 2] = ["10.88.0.9", "fd88::9"];

fn network(mac_from_address: bool) -> Value {
    conf::bridge(json!({
        "isDefaultGateway": true, "macFromAddress": mac_from_address, "ipam": conf::dual_stack(),
    }))
}

fn with_address(mac_from_address: bool) -> Value {
    let mut conf = network(mac_from_address);
    conf["args"] = json!({"cni": {"ips": ADDRESSES}});
    conf
}

pub fn next_pod_with_an_address_has_the_same_mac() -> Result {
    let testbed = Testbed::new()?;
    let conf = with_address(true);
    let (neighbour, _) = testbed.add(&network(true), "neighbour")?;
    let (first, result) = testbed.add(&conf, "first")?;
    let places = [neighbour.space(), testbed.node.space()];
    for (place, address) in places
        .iter()
        .flat_map(|place| ADDRESSES.map(|to| (place, to)))
    {
        ping(place, address.parse()?)?;
    }
    testbed.plugins.del(&conf, &first)?.done()?;

    let (second, next) = testbed.add(&conf, "second")?;
    let mac = &next["interfaces"][2]["mac"];
    assert_eq!(mac, &result["interfaces"][2]["mac"]);
    assert_eq!(
        &ip_one(second.space(), "link show dev eth0")?["address"],
        mac
    );
    // The others know it, so nothing is sent to all pods.
    let notify = sh(
        second.space(),
        "cat /proc/sys/net/ipv4/conf/eth0/arp_notify",
    )?;
    assert_eq!(notify.trim(), "0");
    for address in ADDRESSES {
        ensure!(known_mac(&neighbour, address)? == *mac, "{address}");
        ping(neighbour.space(), address.parse()?)?;
    }
    testbed.plugins.check(&conf, &second, &next)?.done()
}

/// The FDB entry of this MAC must outlive each port.
pub fn ports_share_the_mac_of_the_bridge() -> Result {
    let testbed = Testbed::new()?;
    let conf = network(true);
    let (mut previous, _) = testbed.add(&conf, "first")?;
    for name in ["second", "third"] {
        let (pod, result) = testbed.add(&conf, name)?;
        let port = result["interfaces"][1]["name"]
            .as_str()
            .context("no port")?;
        let port = ip_one(testbed.node.space(), &format!("link show dev {port}"))?;
        for interface in [0, 1] {
            assert_eq!(port["address"], result["interfaces"][interface]["mac"]);
        }
        testbed.plugins.del(&conf, &previous)?.done()?;
        for gateway in ["10.88.0.1", "fd88::1"] {
            ping(pod.space(), gateway.parse()?)?;
        }
        previous = pod;
    }
    Ok(())
}

/// The previous pod was created before `macFromAddress` was set.
pub fn address_of_a_pod_with_another_mac_is_announced() -> Result {
    let testbed = Testbed::new()?;
    let (neighbour, _) = testbed.add(&network(false), "neighbour")?;
    let (first, _) = testbed.add(&with_address(false), "first")?;
    let address: IpAddr = ADDRESSES[0].parse()?;
    ping(neighbour.space(), address)?;
    ping(testbed.node.space(), address)?;
    testbed.plugins.del(&with_address(false), &first)?.done()?;

    // For `clsact`, the plugin reads the port. The kernel then notices that it has no carrier yet,
    // as it otherwise does once a second.
    let conf = conf::with(with_address(true), json!({"clsact": true}));
    let (_, next) = testbed.add(&conf, "second")?;
    wait::until(TIMEOUT, "new MAC in the other pod", || {
        let known = known_mac(&neighbour, ADDRESSES[0])?;
        ensure!(known == next["interfaces"][2]["mac"], "{known}");
        Ok(())
    })
}

/// Only the other pod knows the previous one, so that the neighbours of the host say nothing.
pub fn neighbours_learn_the_mac_of_the_next_pod() -> Result {
    let pod_with = |ips: [&str; 2], mac: &str| {
        let mut conf = network(true);
        conf["ipam"]["ranges"] = json!([[{"subnet": "fd88::/64"}], [{"subnet": "10.88.0.0/24"}]]);
        conf["args"] = json!({"cni": {"ips": ips, "mac": mac}});
        conf
    };
    let [v4, v6] = ADDRESSES;
    let (derived, given) = (
        pod_with(ADDRESSES, ""),
        pod_with(ADDRESSES, "02:00:00:00:00:42"),
    );
    for (previous, next, reused) in [
        (&derived, &pod_with([v4, "fd88::a"], ""), &[v4][..]),
        (&derived, &pod_with(["10.88.0.10", v6], ""), &[v6]),
        (&derived, &given, &ADDRESSES),
        (&given, &derived, &ADDRESSES),
    ] {
        let testbed = Testbed::new()?;
        let (neighbour, _) = testbed.add(&network(true), "neighbour")?;
        let (first, _) = testbed.add(previous, "first")?;
        for address in ADDRESSES {
            ping(neighbour.space(), address.parse()?)?;
        }
        testbed.plugins.del(previous, &first)?.done()?;
        sh(testbed.node.space(), "ip neighbour flush dev cbr0")?;
        let (_, result) = testbed.add(next, "second")?;
        for address in reused {
            // Nothing is sent to the address meanwhile, which would correct the entry, too.
            wait::until(TIMEOUT, "new MAC in the other pod", || {
                let known = known_mac(&neighbour, address)?;
                ensure!(
                    known == result["interfaces"][2]["mac"],
                    "{address}: {known}"
                );
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// The previous pod ends without DEL. The daemon has blocked it for its number of connections.
pub fn connections_of_the_previous_pod_are_deleted() -> Result {
    const ENTRIES: &str = "
        udp='conntrack -I -t 600 -p udp --sport 1 --dport 2'
        $udp -s 10.88.0.9 -d 192.0.2.1 --src-nat 192.0.2.2
        $udp -s 192.0.2.1 -d 192.0.2.3 --dst-nat 10.88.0.9
        $udp -s fd88::9 -d 2001:db8::1
        $udp -s 2001:db8::1 -d fd88::9 --zone 5
        conntrack -I -t 600 -p icmp -s 10.88.0.9 -d 192.0.2.1 --icmp-type 8 --icmp-code 0 --icmp-id 1
        $udp -s 10.88.0.8 -d 192.0.2.1
        $udp -s fd88::8 -d 2001:db8::1
        nft 'table inet heddle { set blocked4 { type ipv4_addr; elements = { 10.88.0.8, 10.88.0.9 }; }; }'";
    for kind in ["bridge", "ptp"] {
        let testbed = Testbed::new()?;
        let node = testbed.node.space();
        let conf = conf::with(with_address(true), json!({"type": kind}));
        testbed.add(&conf, "first")?;
        sh(node, ENTRIES)?;
        assert_eq!(conntrack(node)?.lines().count(), 7);
        testbed.plugins.gc(&conf, &[])?.done()?;
        testbed.add(&conf, "second")?;
        let left = conntrack(node)?;
        let others = left
            .lines()
            .filter(|line| line.contains("=10.88.0.8 ") || line.contains(":0008 "));
        ensure!(others.count() == 2 && left.lines().count() == 2, "{left}");
        let blocked = sh(node, "nft list set inet heddle blocked4")?;
        ensure!(blocked.contains("{ 10.88.0.8 }"), "{blocked}");
    }
    Ok(())
}

pub fn unused_addresses_need_no_conntrack_scan() -> Result {
    let testbed = Testbed::new()?;
    let mut conf = network(true);
    conf["ipam"]["ranges"] = json!([[{"subnet": "10.88.0.0/29"}]]);
    let entry = "conntrack -I -t 600 -p udp --sport 1 --dport 2 -d 192.0.2.1 -s";
    sh(
        testbed.node.space(),
        &format!("{entry} 192.0.2.2; {entry} 10.88.0.4"),
    )?;
    let pod = testbed.node.pod("pod")?;
    let mut walks = Vec::new();
    for _ in 0..10 {
        let reply = testbed
            .plugins
            .call("ADD", &conf)
            .pod(&pod)
            .traced()
            .send()?;
        if reply
            .trace
            .lines()
            .iter()
            .any(|line| line.contains("IPCTNL_MSG_CT_GET"))
        {
            walks.push(lab::result_address(&reply.result()?, 0)?.to_string());
        }
        testbed.plugins.del(&conf, &pod)?.done()?;
    }
    // The first pod, the address with an entry, and the first address that had a pod after that.
    assert_eq!(walks, ["10.88.0.2", "10.88.0.4", "10.88.0.4"]);
    Ok(())
}

fn known_mac(pod: &Pod, address: &str) -> Result<String> {
    let entry = ip_one(pod.space(), &format!("neighbour show to {address}"))?;
    let mac = entry["lladdr"].as_str().context("no MAC")?;
    Ok(mac.to_owned())
}
