//! `vrf`, which some kernels do not support. Without support ADD and STATUS must report it.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, ensure};
use lab::chain::Chain;
use lab::failure::ensure_fails_with;
use lab::inspect::{ip, ip_one, sh};
use lab::{Need, Result, Snapshot, conf, with_prev};
use serde_json::{Value, json};

fn vrf(changes: Value) -> Value {
    let plain = json!({"cniVersion": "1.1.0", "name": "lab", "type": "vrf", "vrfname": "blue"});
    conf::with(plain, changes)
}

pub fn kernel_support_is_used_or_reported_as_missing() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    if Need::Link("vrf").missing().is_none() {
        chain.add(&vrf(json!({})), &pod)?;
        return chain.plugins.status(&vrf(json!({})))?.done();
    }
    let before = Snapshot::of(pod.pod.space())?;
    let expected = "this kernel does not support vrf links: ";
    let (code, message) = chain.rejected_add(&vrf(json!({})), &pod)?;
    ensure!(
        code == 999 && message.starts_with(expected),
        "{code}: {message}"
    );
    let (code, message) = chain.plugins.status(&vrf(json!({})))?.failure()?;
    ensure!(
        code == 50 && message.starts_with(expected),
        "{code}: {message}"
    );
    Snapshot::of(pod.pod.space())?.same_as(&before)
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, part) in [
        (json!({"vrfname": null}), "missing key \"vrfname\""),
        (
            json!({"vrfname": "a name that is long"}),
            "interface name is too long",
        ),
        (
            json!({"vrfname": "eth0"}),
            "the pod has a veth of this name",
        ),
        (json!({"table": -1}), "table"),
    ] {
        let (code, message) = chain.rejected_add(&vrf(changes), &pod)?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    let (code, message) = chain.plugins.add(&vrf(json!({})), &pod.pod)?.failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    sh(pod.pod.space(), "ip link delete eth0")?;
    let (code, message) = chain.rejected_add(&vrf(json!({})), &pod)?;
    ensure!(
        code == 4 && message.contains("no interface eth0"),
        "{code}: {message}"
    );
    Ok(())
}

/// The conflict is detected before the kernel is asked for a VRF, so this works on every kernel.
pub fn interface_of_a_bridge_is_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(
        pod.pod.space(),
        "ip link add br7 type bridge; ip link set eth0 master br7",
    )?;
    let before = Snapshot::of(pod.pod.space())?;
    let (code, message) = chain.rejected_add(&vrf(json!({})), &pod)?;
    ensure!(
        code == 7 && message.contains("eth0 is already in br7"),
        "{code}: {message}"
    );
    Snapshot::of(pod.pod.space())?.same_as(&before)
}

pub fn del_succeeds_without_an_attachment() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = Snapshot::of(pod.pod.space())?;
    for conf in [
        vrf(json!({})),
        vrf(json!({"vrfname": null})),
        vrf(json!({"vrfname": "eth0", "table": -1})),
    ] {
        for netns in ["/run/netns/pod", "", "/run/netns/nowhere", "/etc/hosts"] {
            let call = chain.plugins.call("DEL", &conf).pod(&pod.pod);
            call.netns(netns).send()?.done()?;
        }
        chain.plugins.gc(&conf, &[])?.done()?;
    }
    Snapshot::of(pod.pod.space())?.same_as(&before)
}

pub fn packets_use_the_table_of_the_vrf() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = Snapshot::of(pod.pod.space())?;
    let conf = vrf(json!({"table": 1000}));
    chain.add(&conf, &pod)?;
    for family in ["-4", "-6"] {
        let default = ip(
            pod.pod.space(),
            &format!("{family} route show table 1000 default"),
        )?;
        assert_eq!(default.len(), 1, "{default:?}");
        let main = ip(pod.pod.space(), &format!("{family} route show default"))?;
        ensure!(main.is_empty(), "{main:?}");
    }
    for index in [0, 1] {
        let address = pod.address(index)?;
        // A socket that is not bound to the VRF cannot be bound to its addresses.
        let any: IpAddr = match address {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        sh(pod.pod.space(), "sysctl -qw net.ipv4.tcp_l3mdev_accept=1")?;
        let echo = lab::probe::TcpEcho::start(pod.pod.space(), SocketAddr::new(any, 0))?;
        let to = SocketAddr::new(address, echo.address().port());
        lab::probe::exchange(chain.world.space(), to, b"some bytes")?;
    }
    chain.check(&conf, &pod)?;
    chain.check_bridge(&pod, &pod.result)?;
    chain.del(&conf, &pod)?;
    Snapshot::of(pod.pod.space())?.same_as(&before)
}

pub fn del_of_the_last_member_removes_the_vrf() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(pod.pod.space(), "ip link add eth1 type veth peer name eth2")?;
    let mut result = pod.result.clone();
    result["interfaces"][2]["name"] = "eth1".into();
    let conf = with_prev(&vrf(json!({})), &result);
    let second = |verb: &str| chain.plugins.call(verb, &conf).pod(&pod.pod).ifname("eth1");
    chain.add(&vrf(json!({})), &pod)?;
    second("ADD").send()?.done()?;
    chain.add(&vrf(json!({})), &pod)?;
    let link = || ip_one(pod.pod.space(), "link show dev blue");
    assert_eq!(link()?["ifalias"], "heddle");
    chain.del(&vrf(json!({})), &pod)?;
    link().context("the VRF was removed with its first member")?;
    second("CHECK").send()?.done()?;
    second("DEL").send()?.done()?;
    ensure_fails_with(link(), "does not exist")
        .context("the VRF is left after DEL of the last member")?;
    // DEL keeps a VRF that Heddle did not create.
    sh(
        pod.pod.space(),
        "ip link add blue type vrf table 77; ip link set blue up",
    )?;
    let (code, message) = chain.rejected_add(&vrf(json!({"table": 78})), &pod)?;
    ensure!(
        code == 7 && message.contains("table 77"),
        "{code}: {message}"
    );
    chain.add(&vrf(json!({})), &pod)?;
    // The DEL after a rejected ADD keeps the interface in that VRF.
    let other = vrf(json!({"vrfname": "red"}));
    chain.rejected_add(&other, &pod)?;
    chain.del(&other, &pod)?;
    chain.check(&vrf(json!({})), &pod)?;
    chain.del(&vrf(json!({})), &pod)?;
    link().map(drop)
}

pub fn check_detects_each_change() -> Result {
    let chain = Chain::new()?;
    for (number, damage) in [
        "ip link set eth0 nomaster",
        "ip link set blue down",
        "ip link delete blue",
        "ip link delete eth0",
    ]
    .into_iter()
    .enumerate()
    {
        let pod = chain.attach(&format!("pod{number}"))?;
        chain.add(&vrf(json!({})), &pod)?;
        chain.check(&vrf(json!({})), &pod)?;
        sh(pod.pod.space(), damage)?;
        chain.check_failure(&vrf(json!({})), &pod).context(damage)?;
        chain.del(&vrf(json!({})), &pod).context(damage)?;
    }
    Ok(())
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    Chain::new()?.ensure_del_succeeds(&vrf(json!({})))
}

pub fn concurrent_calls_succeed() -> Result {
    Chain::new()?.ensure_concurrent_calls_succeed(|_| vrf(json!({})))
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Chain::new()?.ensure_failed_add_is_undone(&vrf(json!({})))
}
