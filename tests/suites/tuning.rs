//! `tuning`: ADD applies each setting to the kernel, on both ends of the veth pair where necessary,
//! and DEL restores it.
mod robustness;

use std::fs;

use anyhow::{Context, ensure};
use lab::chain::{Attached, Chain};
use lab::inspect::{ip_one, sh};
use lab::probe::{TcpEcho, exchange};
use lab::{Case, Need, Result, cases, conf, with_prev};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    cases![
        needs;
        add_applies_settings_and_del_restores_them,
        mtu_is_set_on_both_ends_of_the_veth_pair,
        mac_address_follows_the_precedence_of_its_sources,
        sysctls_change_in_the_pod_only,
        unreadable_and_unchanged_sysctls_are_written,
        result_without_sandboxes_gets_the_mac_address,
        robustness::check_accepts_a_pod_of_the_reference_plugin: [Need::Reference("tuning")],
        robustness::del_succeeds_when_the_mtu_cannot_be_restored: [Need::Link("macvlan")],
        robustness::sysctls_need_no_backup,
        robustness::sysctls_outside_the_allowlist_are_rejected,
        robustness::invalid_configurations_are_rejected,
        robustness::check_detects_each_changed_setting,
        robustness::gc_removes_only_stale_attachments,
        robustness::backup_of_the_reference_plugin_is_restored,
        robustness::del_keeps_the_backup_while_the_netns_cannot_be_opened,
        robustness::concurrent_calls_succeed,
        robustness::del_succeeds_in_every_netns_state,
        robustness::add_is_undone_when_a_system_call_fails: [Need::Program("strace")],
    ]
}

fn tuning(changes: Value) -> Value {
    conf::plugin("tuning", changes)
}

fn full_configuration() -> Value {
    tuning(json!({
        "sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1", "net.ipv4.ip_local_port_range": "20000 30000"},
        "mac": "02:00:00:00:00:77", "mtu": 1300, "promisc": true, "allmulti": true, "txQLen": 77,
    }))
}

fn sysctl(pod: &Attached, key: &str) -> Result<String> {
    let path = format!("/proc/sys/net/{key}");
    Ok(pod.pod.run(|| fs::read_to_string(path))?.trim().to_owned())
}

fn add_applies_settings_and_del_restores_them() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let show_link = || ip_one(pod.pod.space(), "link show dev eth0");
    let before = show_link()?;
    let conf = full_configuration();
    let result = chain.add(&conf, &pod)?;
    let mut expected = pod.result.clone();
    expected["interfaces"][2]["mac"] = "02:00:00:00:00:77".into();
    for index in [1, 2] {
        expected["interfaces"][index]["mtu"] = 1300.into();
    }
    assert_eq!(result, expected, "ADD changed other parts of the result");
    let link = show_link()?;
    assert_eq!(
        (&link["address"], &link["mtu"], &link["txqlen"]),
        (&json!("02:00:00:00:00:77"), &json!(1300), &json!(77))
    );
    for flag in ["PROMISC", "ALLMULTI"] {
        ensure!(link["flags"].to_string().contains(flag), "{flag}: {link}");
    }
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "1");
    assert_eq!(sysctl(&pod, "ipv4/ip_local_port_range")?, "20000\t30000");
    chain.check(&conf, &pod)?;
    chain.check_bridge(&pod, &result)?;
    // DEL restores the values from before the first ADD, however many followed.
    chain.add(&conf, &pod)?;
    chain.add(&tuning(json!({"mtu": 1200})), &pod)?;
    chain.del(&tuning(json!({})), &pod)?;
    assert_eq!(show_link()?, before);
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "0");
    Ok(())
}

fn mtu_is_set_on_both_ends_of_the_veth_pair() -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let conf = tuning(json!({"mtu": 1300}));
    chain.add(&conf, &pod)?;
    let host_end = || {
        ip_one(
            chain.node.space(),
            &format!("link show dev {}", pod.host_link()?),
        )
    };
    assert_eq!(host_end()?["mtu"], 1300);
    assert_eq!(
        ip_one(chain.node.space(), "link show dev cbr0")?["mtu"],
        1500,
        "the MTU of the bridge, which other pods use, changed"
    );
    let server = TcpEcho::start(pod.pod.space(), (pod.address(0)?, 80).into())?;
    exchange(other.pod.space(), server.address(), &[1; 200_000])?;
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    assert_eq!(host_end()?["mtu"], 1500);
    Ok(())
}

fn mac_address_follows_the_precedence_of_its_sources() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let mac = |digit: u8| format!("02:00:00:00:00:0{digit}");
    let sources = [
        json!({"mac": mac(1)}),
        json!({}),
        json!({"runtimeConfig": {"mac": mac(3)}}),
        json!({"args": {"cni": {"mac": mac(4), "mtu": 1234, "sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1"}}}}),
    ];
    let mut conf = tuning(json!({}));
    for (index, source) in sources.into_iter().enumerate() {
        conf = conf::with(conf, source);
        let mut call = chain
            .plugins
            .call("ADD", &with_prev(&conf, &pod.result))
            .pod(&pod.pod);
        if index > 0 {
            call = call.args(&format!("IgnoreUnknown=1;K8S_POD_NAME=x;MAC={}", mac(2)));
        }
        let result = call.send()?.result()?;
        assert_eq!(
            result["interfaces"][2]["mac"],
            mac(u8::try_from(index)? + 1),
            "{conf}"
        );
    }
    assert_eq!(ip_one(pod.pod.space(), "link show dev eth0")?["mtu"], 1234);
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "1");
    chain.del(&conf, &pod)
}

fn sysctls_change_in_the_pod_only() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let host_value = || {
        chain
            .node
            .run(|| fs::read_to_string("/proc/sys/net/ipv4/tcp_syncookies"))
    };
    let (before, conf) = (
        host_value()?,
        tuning(json!({"sysctl": {"net.ipv4.tcp_syncookies": "0"}})),
    );
    chain.add(&conf, &pod)?;
    assert_eq!(sysctl(&pod, "ipv4/tcp_syncookies")?, "0");
    assert_eq!(host_value()?, before, "the sysctl of the host changed");
    chain.del(&conf, &pod)?;
    assert_eq!(sysctl(&pod, "ipv4/tcp_syncookies")?, "1");
    Ok(())
}

fn unreadable_and_unchanged_sysctls_are_written() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(
        pod.pod.space(),
        "sysctl -qw net.ipv6.conf.eth0.forwarding=1",
    )?;
    let conf = tuning(json!({"sysctl": {
        "net.ipv4.route.flush": "1",
        "net.ipv6.conf.IFNAME.stable_secret": "0001:0002:0003:0004:0005:0006:0007:0008",
        // It is 0 already, but a write also changes eth0.
        "net.ipv6.conf.all.forwarding": "0",
    }}));
    chain.add(&conf, &pod)?;
    assert_eq!(sysctl(&pod, "ipv6/conf/eth0/forwarding")?, "0");
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)
}

fn result_without_sandboxes_gets_the_mac_address() -> Result {
    let chain = Chain::new()?;
    let mut pod = chain.attach("pod")?;
    pod.result = json!({"cniVersion": "1.1.0", "interfaces": [{"name": "eth0"}]});
    let result = chain.add(&tuning(json!({"mac": "02:00:00:00:00:77"})), &pod)?;
    assert_eq!(result["interfaces"][0]["mac"], "02:00:00:00:00:77");
    Ok(())
}
