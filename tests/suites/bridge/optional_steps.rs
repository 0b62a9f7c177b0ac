//! Steps of `bridge` and `ptp` that the reference plugins do not take, and that must not fail a
//! call.
use anyhow::Context;
use lab::inspect::{ip_one, sh};
use lab::probe::ping;
use lab::{Result, conf, result_address};
use serde_json::{Value, json};

use crate::bridge::Testbed;

/// Attaches a pod that the node can reach, checks it and removes it.
fn ensure_pod_works(testbed: &Testbed, conf: &Value) -> Result {
    let (pod, result) = testbed.add(conf, "pod")?;
    ping(testbed.node.space(), result_address(&result, 0)?)?;
    testbed.plugins.check(conf, &pod, &result)?.done()?;
    testbed.plugins.del(conf, &pod)?.done()
}

pub fn calls_succeed_without_the_run_directory() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "mkdir -p /run/heddle-cni; mount -t tmpfs -o ro tmpfs /run/heddle-cni",
    )?;
    ensure_pod_works(
        &testbed,
        &conf::bridge(json!({"isGateway": true, "ipMasq": true})),
    )
}

pub fn ipv4_pod_starts_with_read_only_sysctls() -> Result {
    for kind in ["bridge", "ptp"] {
        let testbed = Testbed::new()?;
        sh(
            testbed.node.space(),
            "echo 1 > /proc/sys/net/ipv4/ip_forward
            mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys",
        )?;
        let conf = conf::bridge(json!({"type": kind, "isGateway": true}));
        ensure_pod_works(&testbed, &conf).context(kind)?;
    }
    Ok(())
}

pub fn inferred_mtu_suits_the_pod() -> Result {
    let loopback = "ip link set lo up; ip route add default dev lo";
    let tunnel =
        "ip link add up0 up mtu 1200 type veth peer name far; ip route add default dev up0";
    let ipv4 = json!({"type": "host-local", "subnet": "10.88.0.0/24"});
    let ipv6 = json!({"type": "host-local", "subnet": "fd88::/64"});
    for kind in ["bridge", "ptp"] {
        for (uplink, ipam, mtu) in [
            (loopback, &ipv4, 1500),
            (tunnel, &ipv4, 1200),
            (tunnel, &ipv6, 1280),
        ] {
            let testbed = Testbed::new()?;
            sh(testbed.node.space(), uplink)?;
            let conf = conf::bridge(json!({"type": kind, "isGateway": true, "ipam": ipam}));
            let (pod, result) = testbed
                .add(&conf, "pod")
                .with_context(|| format!("{kind}: {mtu}"))?;
            assert_eq!(ip_one(pod.space(), "link show dev eth0")?["mtu"], mtu);
            assert_eq!(result["interfaces"][0]["mtu"], mtu, "{kind}");
            ping(testbed.node.space(), result_address(&result, 0)?)?;
        }
    }
    Ok(())
}
