//! `ptp`: each pod is connected by its own veth pair, and the host routes between them.
use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::{ip, ip_one, sh};
use lab::probe::{Capture, ping};
use lab::{Plugins, Result, conf, result_address, with_prev};
use serde_json::{Value, json};

use crate::links::contract::{self, Testbed, exchange_with};

fn ptp(changes: Value) -> Value {
    let plain =
        json!({"cniVersion": "1.1.0", "name": "lab", "type": "ptp", "ipam": conf::dual_stack()});
    conf::with(plain, changes)
}

fn with_routes() -> Value {
    let mut ipam = conf::dual_stack();
    ipam["routes"] = json!([{"dst": "0.0.0.0/0"}, {"dst": "::/0", "mtu": 1400}]);
    ipam
}

fn full_configuration() -> Value {
    ptp(json!({"ipMasq": true, "sourceCheck": true, "ipam": with_routes()}))
}

pub fn pods_reach_each_other_and_other_hosts() -> Result {
    let testbed = Testbed::new()?;
    let conf = ptp(json!({"ipam": with_routes()}));
    let (one, first) = testbed.attach(&conf, "one")?;
    for index in [0, 1] {
        // The addresses answer as soon as ADD returns.
        ping(testbed.node.space(), result_address(&first, index)?)?;
    }
    let (two, second) = testbed.attach(&conf, "two")?;
    let world = [json!("192.0.2.2"), json!("2001:db8::2")];
    for (index, world) in world.iter().enumerate() {
        let world_ip = world.as_str().context("text")?.parse()?;
        let seen = exchange_with(one.space(), testbed.world.space(), world_ip)?.seen;
        assert_eq!(
            seen.ip(),
            result_address(&first, index)?,
            "the packet was masqueraded"
        );
        exchange_with(
            testbed.world.space(),
            one.space(),
            result_address(&first, index)?,
        )?;
        exchange_with(two.space(), one.space(), result_address(&first, index)?)?;
        exchange_with(one.space(), two.space(), result_address(&second, index)?)?;
        exchange_with(
            testbed.node.space(),
            two.space(),
            result_address(&second, index)?,
        )?;
        let gateway = if index == 0 { "10.88.0.1" } else { "fd88::1" };
        ping(two.space(), gateway.parse()?)?;
    }
    // Pods of the same subnet are reached through the gateway, too.
    let route = ip(one.space(), "route get 10.88.0.3")?;
    assert_eq!(route[0]["gateway"], "10.88.0.1");
    let route = ip_one(one.space(), "-6 route show default")?;
    assert_eq!(route["metrics"][0]["mtu"], 1400);
    for (pod, result) in [(&one, &first), (&two, &second)] {
        testbed.plugins.check(&conf, pod, result)?.done()?;
        testbed.plugins.del(&conf, pod)?.done()?;
    }
    Ok(())
}

pub fn only_traffic_leaving_the_subnet_is_masqueraded() -> Result {
    let testbed = Testbed::new()?;
    let (one, _) = testbed.attach(&full_configuration(), "one")?;
    let (two, second) = testbed.attach(&full_configuration(), "two")?;
    for (index, world, node) in [
        (0, "192.0.2.2", "192.0.2.1"),
        (1, "2001:db8::2", "2001:db8::1"),
    ] {
        let seen = exchange_with(one.space(), testbed.world.space(), world.parse()?)?.seen;
        assert_eq!(seen.ip().to_string(), node);
        let seen = exchange_with(one.space(), two.space(), result_address(&second, index)?)?.seen;
        ensure!(
            seen.ip().to_string() != node,
            "masqueraded within the subnet"
        );
    }
    Ok(())
}

pub fn spoofed_source_addresses_are_dropped() -> Result {
    let testbed = Testbed::new()?;
    let (one, first) = testbed.attach(&full_configuration(), "one")?;
    let (two, second) = testbed.attach(&ptp(json!({"ipam": with_routes()})), "two")?;
    sh(
        one.space(),
        "ip address add 10.88.0.77/32 dev eth0; ip address add fd88::77/128 dev eth0 nodad",
    )?;
    for (index, spoofed) in ["10.88.0.77", "fd88::77"].into_iter().enumerate() {
        let to = SocketAddr::new(result_address(&second, index)?, 7);
        for (source, expected) in [(result_address(&first, index)?, 1), (spoofed.parse()?, 0)] {
            let capture = Capture::start(two.space(), Some("eth0"))?;
            let socket = one.run(|| UdpSocket::bind((source, 0)))?;
            socket.send_to(b"x", to)?;
            ping(one.space(), to.ip())?;
            let packets = capture.stop()?;
            let received = packets.iter().filter(|packet| packet.protocol == "udp");
            assert_eq!(received.count(), expected, "from {source}");
        }
    }
    Ok(())
}

pub fn result_describes_both_interfaces() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "ip link set up0 mtu 1400; ip route add default via 192.0.2.2",
    )?;
    for (changes, mtu) in [(json!({}), 1400), (json!({"mtu": 1280}), 1280)] {
        let dns = json!({"nameservers": ["192.0.2.53"]});
        let conf = ptp(conf::with(json!({"dns": dns}), changes));
        let (pod, result) = testbed.attach(&conf, "pod")?;
        let inner = ip_one(pod.space(), "link show dev eth0")?;
        let name = result["interfaces"][0]["name"].as_str().context("a name")?;
        let outer = ip_one(testbed.node.space(), &format!("link show dev {name}"))?;
        assert_eq!(
            result["interfaces"],
            json!([
                {"name": name, "mac": outer["address"], "mtu": mtu},
                {"name": "eth0", "mac": inner["address"], "mtu": mtu, "sandbox": pod.netns()},
            ])
        );
        assert_eq!((&inner["mtu"], &outer["mtu"]), (&json!(mtu), &json!(mtu)));
        assert_eq!(outer["ifalias"], "heddle/lab/pod/eth0");
        let ips = result["ips"].as_array().context("ips")?;
        ensure!(ips.len() == 2 && ips.iter().all(|ip| ip["interface"] == 1));
        assert_eq!(
            (&result["dns"], &ips[0]["gateway"]),
            (&dns, &json!("10.88.0.1"))
        );
        let (code, message) = testbed.plugins.add(&conf, &pod)?.failure()?;
        ensure!(
            code == 4 && message.contains("run DEL"),
            "{code}: {message}"
        );
        testbed.plugins.check(&conf, &pod, &result)?.done()?;
        testbed.plugins.del(&conf, &pod)?.done()?;
        pod.unmount(false)?;
    }
    Ok(())
}

fn fixed(address: &str, gateway: Option<&str>) -> Value {
    let mut wanted = json!({"address": address});
    if let Some(gateway) = gateway {
        wanted["gateway"] = gateway.into();
    }
    ptp(
        json!({"ipam": {"type": "static", "addresses": [wanted], "routes": [{"dst": "192.0.2.0/24"}]}}),
    )
}

pub fn gateway_is_derived_or_configured() -> Result {
    let testbed = Testbed::new()?;
    for (wanted, gateway, chosen) in [
        ("10.5.0.9/24", None, "10.5.0.1"),
        ("10.5.0.0/31", None, "10.5.0.1"),
        ("10.5.0.9/32", Some("169.254.1.1"), "169.254.1.1"),
        ("10.5.0.9/24", Some("10.6.0.1"), "10.6.0.1"),
        ("fd05::9/64", None, "fd05::1"),
        ("fd05::9/128", Some("fe80::1"), "fe80::1"),
    ] {
        let mut conf = fixed(wanted, gateway);
        if wanted.contains("fd05") {
            conf["ipam"]["routes"] = json!([{"dst": "2001:db8::/64"}]);
        }
        let name = wanted.replace(['/', ':'], "-") + &gateway.unwrap_or_default().replace(':', "-");
        let (pod, result) = testbed.attach(&conf, &name)?;
        assert_eq!(result["ips"][0]["gateway"], chosen, "{wanted}");
        // An IPv4 pod can send router advertisements, too.
        let host_end = result["interfaces"][0]["name"].as_str().context("a name")?;
        let read = format!("cat /proc/sys/net/ipv6/conf/{host_end}/accept_ra");
        assert_eq!(sh(testbed.node.space(), &read)?.trim(), "0", "{wanted}");
        exchange_with(
            testbed.world.space(),
            pod.space(),
            result_address(&result, 0)?,
        )?;
        testbed.plugins.check(&conf, &pod, &result)?.done()?;
        testbed.plugins.del(&conf, &pod)?.done()?;
    }
    for (address, gateway) in [
        ("10.5.0.9/32", None),
        ("fd05::9/128", None),
        ("10.5.0.1/24", None),
        ("10.5.0.9/24", Some("10.5.0.9")),
    ] {
        let (code, message) = testbed.rejected_add(&fixed(address, gateway), "refused")?;
        ensure!(
            code == 7 && message.contains("\"gateway\"") && message.contains(address),
            "{code}: {message}"
        );
    }
    Ok(())
}

pub fn several_addresses_can_share_a_gateway() -> Result {
    let testbed = Testbed::new()?;
    let conf = ptp(
        json!({"ipam": {"type": "static", "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}], "addresses": [
            {"address": "10.5.0.9/24"}, {"address": "10.5.0.10/24"}, {"address": "10.6.0.9/24"},
            {"address": "fd05::9/64"}, {"address": "fd05::a/64"},
        ]}}),
    );
    let before = testbed.snapshot()?;
    let (pod, result) = testbed.attach(&conf, "pod")?;
    for index in 0..5 {
        exchange_with(
            testbed.world.space(),
            pod.space(),
            result_address(&result, index)?,
        )?;
    }
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)
}

pub fn address_in_use_is_rejected() -> Result {
    let testbed = Testbed::new()?;
    for wanted in ["10.5.0.9/24", "fd05::9/64"] {
        let mut conf = fixed(wanted, None);
        conf["ipam"]["routes"] = json!([]);
        let name = if wanted.starts_with('f') { "v6" } else { "v4" };
        let (pod, result) = testbed.attach(&conf, name)?;
        let (code, message) = testbed.rejected_add(&conf, "second")?;
        ensure!(
            code == 4 && message.contains(&format!("heddle/lab/{name}/eth0")),
            "{code}: {message}"
        );
        testbed.plugins.check(&conf, &pod, &result)?.done()?;
    }
    Ok(())
}

pub fn invalid_configurations_are_rejected() -> Result {
    let testbed = Testbed::new()?;
    for (changes, code, part) in [
        (json!({"ipam": null}), 7, "\"ipam\" is missing"),
        (json!({"ipam": {}}), 7, "\"ipam\" is missing"),
        (json!({"mtu": 67}), 7, "\"mtu\": 67"),
        (json!({"mtu": "1500"}), 7, "mtu"),
        (json!({"ipMasq": true, "ipMasqBackend": "ipfw"}), 2, "ipfw"),
        (json!({"ipam": {"type": "nowhere"}}), 7, "nowhere"),
    ] {
        let (found, message) = testbed.rejected_add(&ptp(changes), "pod")?;
        ensure!(
            found == code && message.contains(part),
            "{found}: {message} lacks {part:?}"
        );
    }
    let (pod, _) = testbed.attach(&ptp(json!({})), "pod")?;
    let call = |verb| testbed.plugins.call(verb, &ptp(json!({}))).pod(&pod);
    let elsewhere = call("ADD").netns("/run/netns/nowhere").send()?;
    assert_eq!(elsewhere.failure()?.0, 8);
    let (code, message) = call("CHECK").send()?.failure()?;
    ensure!(
        code == 7 && message.contains("prevResult"),
        "{code}: {message}"
    );
    Ok(())
}

pub fn check_detects_each_change() -> Result {
    Testbed::new()?.check_detects(
        &full_configuration(),
        &[
            (false, "ip link set HOST down"),
            (false, "ip link set HOST alias heddle/lab/other/eth0"),
            (false, "ip link delete HOST"),
            (false, "ip address delete 10.88.0.1/32 dev HOST"),
            (false, "ip address delete fd88::1/128 dev HOST"),
            (false, "ip route delete $(ip route show dev HOST | cut -d' ' -f1)"),
            (false, "ip -6 route delete $(ip -6 route show dev HOST | grep ^fd88 | grep -v ::1 | cut -d' ' -f1) dev HOST"),
            (false, "echo 0 > /proc/sys/net/ipv4/ip_forward"),
            (false, "echo 1 > /proc/sys/net/ipv4/ip_forward; echo 0 > /proc/sys/net/ipv6/conf/all/forwarding"),
            (false, "echo 1 > /proc/sys/net/ipv6/conf/all/forwarding; nft flush map inet heddle_cni masq4"),
            (false, "nft flush map inet heddle_cni masq6"),
            (false, "nft flush map inet heddle_cni ptp_links"),
            (true, "ip link set eth0 down"),
            (true, "ip link set eth0 address 02:00:00:00:00:01"),
            (true, "ip address flush dev eth0"),
            (true, "ip route delete default"),
            (true, "ip route delete 10.88.0.1; true"),
            (true, "ip route delete 10.88.0.0/24"),
            (true, "ip -6 route delete default"),
            (true, "ip -6 route delete fd88::/64"),
        ],
    )?;
    // Changes that other programs may make are not errors.
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(&full_configuration(), "pod")?;
    sh(
        pod.space(),
        "ip link set eth0 promisc on; ip route add 198.51.100.0/24 via 10.88.0.1",
    )?;
    testbed
        .plugins
        .check(&full_configuration(), &pod, &result)?
        .done()
}

pub fn del_succeeds_in_every_state() -> Result {
    let mut invalid = ptp(json!({"mtu": -5, "ipMasqBackend": "ipfw", "prevResult": {"ips": 7}}));
    invalid["ipam"]["ranges"] = json!([[{"subnet": "10.1.2.3/24"}]]);
    Testbed::new()?.ensure_del_succeeds(&full_configuration(), &invalid)?;
    // Without "ipam" DEL cannot release the lease, but removes everything else.
    let testbed = Testbed::new()?;
    let before = testbed.snapshot()?.without(&["/var/lib/cni"]);
    let (pod, _) = testbed.attach(&full_configuration(), "pod")?;
    testbed
        .plugins
        .del(&ptp(json!({"ipam": null})), &pod)?
        .done()?;
    testbed
        .snapshot()?
        .without(&["/var/lib/cni"])
        .same_as(&before)
}

pub fn concurrent_calls_succeed() -> Result {
    Testbed::new()?.ensure_concurrent_calls_succeed(&full_configuration())
}

pub fn gc_removes_only_stale_attachments() -> Result {
    Testbed::new()?.gc(&full_configuration(), &[])
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    Testbed::new()?.ensure_failed_add_is_undone(&full_configuration())
}

pub fn status_reports_an_exhausted_range() -> Result {
    let testbed = Testbed::new()?;
    testbed.plugins.status(&full_configuration())?.done()?;
    let tiny = ptp(json!({"ipam": {"type": "host-local", "subnet": "10.88.0.0/30"}}));
    testbed.attach(&tiny, "pod")?;
    let before = testbed.snapshot()?;
    assert_eq!(testbed.plugins.status(&tiny)?.failure()?.0, 50);
    assert_eq!(
        testbed
            .plugins
            .status(&ptp(json!({"ipam": {}})))?
            .failure()?
            .0,
        7
    );
    testbed.snapshot()?.same_as(&before)
}

pub fn reference_defects_are_absent() -> Result {
    contract::ensure_defects_are_absent(&[
        (
            "masquerade rules stay after DEL without a namespace",
            "rules are left",
            |testbed| {
                let conf = reference_configuration(json!({"ipMasq": true}));
                let (pod, _) = testbed.attach(&conf, "pod")?;
                let call = testbed.plugins.call("DEL", &conf).pod(&pod);
                call.netns("").send()?.done()?;
                let rules = lab::inspect::ruleset(testbed.node.space())?;
                ensure!(!rules.contains("10.88.0."), "rules are left: {rules}");
                Ok(())
            },
        ),
        (
            "ADD fails when IPAM returns no gateway",
            contract::PLUGIN_FAILS,
            |testbed| {
                let conf = reference_configuration(
                    json!({"ipam": {"type": "static", "addresses": [{"address": "10.5.0.9/24"}]}}),
                );
                testbed.attach(&conf, "pod").map(drop)
            },
        ),
        (
            "DEL fails when the namespace is a plain file",
            contract::PLUGIN_FAILS,
            |testbed| {
                let (pod, _) = testbed.attach(&reference_configuration(json!({})), "pod")?;
                pod.unmount(true)?;
                testbed
                    .plugins
                    .del(&reference_configuration(json!({})), &pod)?
                    .done()
            },
        ),
        (
            "ADD fails when two addresses share a gateway",
            contract::PLUGIN_FAILS,
            |testbed| {
                let conf = reference_configuration(
                    json!({"ipam": {"type": "static", "addresses": [
                        {"address": "10.5.0.9/24", "gateway": "10.5.0.1"}, {"address": "10.5.0.10/24", "gateway": "10.5.0.1"},
                    ]}}),
                );
                testbed.attach(&conf, "pod").map(drop)
            },
        ),
    ])
}

fn reference_configuration(changes: Value) -> Value {
    let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/24"});
    ptp(conf::with(
        json!({"cniVersion": "1.0.0", "ipam": ipam}),
        changes,
    ))
}

pub fn attachments_migrate_from_and_to_the_reference_plugin() -> Result {
    let testbed = Testbed::new()?;
    let reference = Plugins::reference(&testbed.node);
    let conf = reference_configuration(json!({}));
    // The reference DEL leaves an entry in Heddle's lease index, which is only a cache.
    let snapshot = || Ok::<_, anyhow::Error>(testbed.snapshot()?.without(&[".heddle/"]));
    let before = snapshot()?;
    for (adding, deleting) in [
        (&reference, &testbed.plugins),
        (&testbed.plugins, &reference),
    ] {
        let pod = testbed.node.pod("pod")?;
        let result = adding.add(&conf, &pod)?.result()?;
        exchange_with(
            testbed.node.space(),
            pod.space(),
            result_address(&result, 0)?,
        )?;
        deleting.del(&with_prev(&conf, &result), &pod)?.done()?;
        snapshot()?.same_as(&before)?;
        pod.unmount(false)?;
    }
    Ok(())
}
