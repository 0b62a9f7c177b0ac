//! `tap`: a device for a program in the pod, such as a virtual machine monitor.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use etherparse::PacketBuilder;
use lab::inspect::{ip_one, sh};
use lab::probe::Packet;
use lab::{Result, conf, result_address};
use serde_json::{Value, json};
use tun_rs::{DeviceBuilder, Layer};

use crate::links::contract::{Testbed, shared_subnet_ipam};

fn tap(changes: Value) -> Value {
    let plain =
        json!({"cniVersion": "1.1.0", "name": "lab", "type": "tap", "ipam": shared_subnet_ipam()});
    conf::with(plain, changes)
}

fn full_configuration() -> Value {
    tap(json!({
        "mtu": 1400,
        "multiQueue": true,
        "owner": 61_107,
        "group": 36,
        "selinuxContext": "system_u:system_r:container_t:s0",
    }))
}

pub fn device_has_the_configured_properties() -> Result {
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(&full_configuration(), "pod")?;
    let shown = ip_one(pod.space(), "link show dev eth0")?;
    let data = &shown["linkinfo"]["info_data"];
    assert_eq!(shown["linkinfo"]["info_kind"], "tun");
    assert_eq!(
        (
            &data["type"],
            &data["persist"],
            &data["pi"],
            &data["multi_queue"]
        ),
        (&json!("tap"), &json!(true), &json!(false), &json!(true))
    );
    assert_eq!(
        (&data["user"], &data["group"]),
        (&json!(61_107), &json!(36))
    );
    assert_eq!(
        result["interfaces"],
        json!([{"name": "eth0", "mac": shown["address"], "mtu": 1400, "sandbox": pod.netns()}])
    );
    ensure!(shown["flags"].to_string().contains("\"UP\""), "{shown}");
    assert_eq!(lab::inspect::addresses(pod.space(), "eth0")?.len(), 2);
    testbed
        .plugins
        .check(&full_configuration(), &pod, &result)?
        .done()?;
    testbed.plugins.del(&full_configuration(), &pod)?.done()?;
    testbed.plugins.status(&full_configuration())?.done()
}

/// A program that uses the device sends echo requests as another host of the subnet, and receives
/// the replies.
pub fn program_exchanges_packets_with_the_pod() -> Result {
    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 9];
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(&tap(json!({})), "pod")?;
    sh(
        pod.space(),
        "ip neighbour add 192.0.2.2 lladdr 02:00:00:00:00:09 dev eth0\n\
         ip neighbour add 2001:db8::2 lladdr 02:00:00:00:00:09 dev eth0",
    )?;
    let text = result["interfaces"][0]["mac"].as_str().unwrap_or_default();
    let mut own = [0; 6];
    for (byte, text) in own.iter_mut().zip(text.split(':')) {
        *byte = u8::from_str_radix(text, 16)?;
    }
    // Opened once: a process that another test starts holds a copy of a closed descriptor until it
    // executes its program.
    let program = pod.run(|| -> Result<_> {
        let program = DeviceBuilder::new()
            .name("eth0")
            .layer(Layer::L2)
            .inherit_enable_state()
            .build_sync()?;
        program.set_nonblocking(true)?;
        Ok(program)
    })?;
    for index in [0, 1] {
        let ethernet = PacketBuilder::ethernet2(MAC, own);
        let mut frame = Vec::new();
        let peer: IpAddr = match result_address(&result, index)? {
            IpAddr::V4(to) => {
                let from = Ipv4Addr::new(192, 0, 2, 2);
                let echo = ethernet.ipv4(from.octets(), to.octets(), 64);
                echo.icmpv4_echo_request(7, 1).write(&mut frame, b"echo")?;
                from.into()
            }
            IpAddr::V6(to) => {
                let from: Ipv6Addr = "2001:db8::2".parse()?;
                let echo = ethernet.ipv6(from.octets(), to.octets(), 64);
                echo.icmpv6_echo_request(7, 1).write(&mut frame, b"echo")?;
                from.into()
            }
        };
        let replied = pod.run(|| -> Result<bool> {
            let deadline = Instant::now() + lab::wait::TIMEOUT;
            let mut buffer = vec![0; 2048];
            while Instant::now() < deadline {
                program.send(&frame)?;
                sleep(Duration::from_millis(20));
                while let Ok(length) = program.recv(&mut buffer) {
                    let packet = Packet::parse(&buffer[..length]);
                    if packet
                        .and_then(|packet| packet.ips)
                        .is_some_and(|(_, to)| to == peer)
                    {
                        return Ok(true);
                    }
                }
            }
            Ok(false)
        })?;
        ensure!(replied, "no reply from {}", result_address(&result, index)?);
    }
    Ok(())
}

pub fn device_becomes_a_port_of_a_bridge_in_the_pod() -> Result {
    let testbed = Testbed::new()?;
    let conf = tap(json!({"bridge": "br0"}));
    let (code, message) = testbed.rejected_add(&conf, "lost")?;
    ensure!(
        code == 7 && message.contains("no link \"br0\""),
        "{code}: {message}"
    );
    let pod = testbed.node.pod("pod")?;
    sh(pod.space(), "ip link add br0 type bridge")?;
    let result = testbed.plugins.add(&conf, &pod)?.result()?;
    assert_eq!(ip_one(pod.space(), "link show dev eth0")?["master"], "br0");
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()
}

pub fn device_without_ipam_is_created() -> Result {
    let testbed = Testbed::new()?;
    let conf = tap(
        json!({"ipam": null, "mac": "0a:58:00:00:00:01", "runtimeConfig": {"mac": "0a:58:00:00:00:02"}}),
    );
    let (pod, result) = testbed.attach(&conf, "pod")?;
    assert_eq!(result["interfaces"][0]["mac"], "0a:58:00:00:00:02");
    assert_eq!(result["interfaces"][0]["mtu"], 1500);
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    ensure!(lab::inspect::ip(pod.space(), "link show")?.len() == 1);
    Ok(())
}

pub fn repeated_add_is_rejected() -> Result {
    let testbed = Testbed::new()?;
    let (pod, result) = testbed.attach(&full_configuration(), "pod")?;
    let before = testbed.snapshots(&pod)?;
    let (code, message) = testbed
        .plugins
        .add(&full_configuration(), &pod)?
        .failure()?;
    ensure!(code == 4 && message.contains("DEL"), "{code}: {message}");
    testbed.ensure_unchanged(&pod, &before)?;
    testbed
        .plugins
        .check(&full_configuration(), &pod, &result)?
        .done()
}

pub fn invalid_configurations_are_rejected() -> Result {
    let testbed = Testbed::new()?;
    for (changes, code, part) in [
        (json!({"mtu": 5}), 7, "\"mtu\": 5"),
        (json!({"owner": -1}), 7, "owner"),
        (json!({"group": "kvm"}), 7, "group"),
        (json!({"mac": "ff:ff:ff:ff:ff:ff"}), 7, "multicast address"),
    ] {
        let (found, message) = testbed.rejected_add(&tap(changes), "pod")?;
        ensure!(
            found == code && message.contains(part),
            "{found}: {message} lacks {part:?}"
        );
    }
    // With SELinux enforcing, a context that cannot be set is an error.
    sh(
        testbed.node.space(),
        "mount -t tmpfs none /sys/fs; mkdir /sys/fs/selinux; echo 1 > /sys/fs/selinux/enforce",
    )?;
    let (_, message) = testbed.rejected_add(&full_configuration(), "pod")?;
    ensure!(message.contains("container_t"), "{message}");
    Ok(())
}

pub fn check_detects_each_change() -> Result {
    Testbed::new()?.check_detects(
        &full_configuration(),
        &[
            (true, "ip link delete eth0"),
            (
                true,
                "ip link delete eth0; ip link add eth0 type ifb; ip link set eth0 up",
            ),
            (true, "ip link set eth0 down"),
            (true, "ip link set eth0 address 02:00:00:00:00:01"),
            (true, "ip address flush dev eth0"),
        ],
    )
}

pub fn del_succeeds_in_every_state() -> Result {
    let mut invalid = conf::with(full_configuration(), json!({"mtu": 5, "owner": -1}));
    invalid["ipam"]["ranges"] = json!([[{"subnet": "10.1.2.3/24"}]]);
    Testbed::new()?.ensure_del_succeeds(&full_configuration(), &invalid)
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
