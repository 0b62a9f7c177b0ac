//! Defects of the reference `tuning`.
use lab::inspect::{ip_one, sh};
use lab::{Case, Need, Result, conf};
use serde_json::{Value, json};

use crate::plugins::reference_defects::{Testbed, defects};

pub fn cases() -> Vec<Case> {
    defects!(
        "tuning",
        Need::Reference("tuning"),
        [
            del_restores_sysctls,
            mtu_is_set_on_both_ends_of_the_veth_pair,
            sysctls_in_args_only_cause_no_panic,
            del_removes_the_backup_when_the_netns_is_gone,
            check_ignores_promiscuous_mode,
        ]
    )
}

fn tuning(changes: Value) -> Value {
    conf::with(json!({"name": "lab", "type": "tuning"}), changes)
}

fn del_restores_sysctls(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let read = || {
        sh(
            pod.pod.space(),
            "cat /proc/sys/net/ipv4/ip_unprivileged_port_start",
        )
    };
    let before = read()?;
    let conf = tuning(json!({"sysctl": {"net.ipv4.ip_unprivileged_port_start": "7"}}));
    testbed.done("ADD", &conf, &pod)?;
    anyhow::ensure!(read()?.trim() == "7", "ADD did not set the sysctl");
    testbed.done("DEL", &conf, &pod)?;
    Ok(read()? == before)
}

fn mtu_is_set_on_both_ends_of_the_veth_pair(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    testbed.done("ADD", &tuning(json!({"mtu": 1400})), &pod)?;
    let shown = ip_one(
        testbed.chain.node.space(),
        &format!("link show dev {}", pod.host_link()?),
    )?;
    Ok(shown["mtu"] == 1400)
}

fn sysctls_in_args_only_cause_no_panic(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf =
        tuning(json!({"args": {"cni": {"sysctl": {"net.ipv4.conf.IFNAME.arp_filter": "1"}}}}));
    Ok(testbed.send("ADD", &conf, &pod)?.is_success())
}

fn del_removes_the_backup_when_the_netns_is_gone(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = tuning(json!({"mtu": 1400}));
    testbed.done("ADD", &conf, &pod)?;
    testbed
        .call("DEL", &conf, &pod)
        .netns("/run/netns/gone")
        .send()?
        .done()?;
    Ok(sh(testbed.chain.node.space(), "ls /run/cni/tuning")?
        .trim()
        .is_empty())
}

/// `tcpdump` makes the link promiscuous while it runs.
fn check_ignores_promiscuous_mode(testbed: &Testbed) -> Result<bool> {
    let pod = testbed.chain.attach("pod")?;
    let conf = tuning(json!({"mtu": 1400}));
    testbed.done("ADD", &conf, &pod)?;
    testbed.done("CHECK", &conf, &pod)?;
    sh(pod.pod.space(), "ip link set eth0 promisc on")?;
    Ok(testbed.send("CHECK", &conf, &pod)?.is_success())
}
