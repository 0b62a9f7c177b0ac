//! `host-device`: a device of the node is moved to a pod, and DEL moves it back unchanged.
use anyhow::{Context, ensure};
use lab::inspect::{ip_one, sh};
use lab::{NetnsState, Pod, Result, conf, find, result_address, send_all};
use serde_json::{Value, json};

use crate::links::contract::{self, Testbed, exchange_with};

/// A node with a device `dev0`, whose peer `peer0` is on the other host.
fn testbed_with_device() -> Result<Testbed> {
    let testbed = Testbed::new()?;
    add_device(&testbed, "dev0")?;
    Ok(testbed)
}

fn add_device(testbed: &Testbed, name: &str) -> Result {
    sh(
        testbed.node.space(),
        &format!("ip link add {name} type veth peer name peer0 netns world"),
    )?;
    sh(
        testbed.world.space(),
        "ip link set peer0 up; ip address add 198.51.100.1/24 dev peer0; ip address add fd51::1/64 dev peer0 nodad",
    )?;
    Ok(())
}

fn device(changes: Value) -> Value {
    let plain = json!({
        "cniVersion": "1.1.0", "name": "lab", "type": "host-device", "device": "dev0", "ipam": {
            "type": "host-local",
            "ranges": [[{"subnet": "198.51.100.0/24"}], [{"subnet": "fd51::/64"}]],
            "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
        },
    });
    conf::with(plain, changes)
}

/// `useInterfaceNetwork`: the pod gets the addresses, routes and rules of the device.
pub fn network_of_the_device_is_moved_to_the_pod() -> Result {
    let testbed = testbed_with_device()?;
    sh(
        testbed.node.space(),
        "ip link set dev0 up; ip address add 198.51.100.7/24 dev dev0; ip route add 203.0.113.0/24 via 198.51.100.1 table 99
        ip rule add from 198.51.100.7 table 99 priority 30000",
    )?;
    let conf = device(json!({"ipam": null, "useInterfaceNetwork": true}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    assert_eq!(result["ips"][0]["address"], "198.51.100.7/24");
    exchange_with(pod.space(), testbed.world.space(), "198.51.100.1".parse()?)?;
    let rules = sh(pod.space(), "ip rule list priority 30000")?;
    ensure!(rules.contains("from 198.51.100.7 lookup 99"), "{rules}");
    let routes = sh(pod.space(), "ip route list table 99")?;
    ensure!(
        routes.contains("203.0.113.0/24 via 198.51.100.1"),
        "{routes}"
    );
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()
}

/// As on a cloud host: a `/32` from DHCP, and a gateway outside of it.
pub fn leased_address_and_onlink_route_are_moved_to_the_pod() -> Result {
    let testbed = testbed_with_device()?;
    sh(
        testbed.node.space(),
        "ip link set dev0 up; ip address add 198.51.100.7/32 dev dev0 valid_lft 3600 preferred_lft 3600
        ip route add 198.51.100.0/24 via 198.51.100.1 dev dev0 onlink src 198.51.100.7",
    )?;
    let only_routes = json!({"type": "static", "routes": [{"dst": "203.0.113.0/24"}]});
    let conf = device(json!({"ipam": only_routes, "useInterfaceNetwork": true}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    exchange_with(pod.space(), testbed.world.space(), "198.51.100.1".parse()?)?;
    let routes = sh(pod.space(), "ip route list")?;
    for part in ["src 198.51.100.7 onlink", "203.0.113.0/24"] {
        ensure!(routes.contains(part), "{routes}");
    }
    testbed.plugins.check(&conf, &pod, &result)?.done()
}

pub fn failed_add_restores_the_network_of_the_device() -> Result {
    let testbed = testbed_with_device()?;
    sh(
        testbed.node.space(),
        "ip link set dev0 up; ip address add 198.51.100.7/24 broadcast + dev dev0; ip route add 203.0.113.0/24 via 198.51.100.1",
    )?;
    // The kernel rejects this route after the device was moved.
    let ipam = json!({"type": "static", "addresses": [{"address": "198.51.100.9/24"}], "routes": [{"dst": "0.0.0.0/0", "gw": "10.6.0.1"}]});
    let conf = device(json!({"ipam": ipam, "useInterfaceNetwork": true}));
    testbed.rejected_add(&conf, "pod").map(drop)
}

/// The device moves before an external plugin runs. `dhcp` fails without its daemon.
pub fn failed_external_ipam_leaves_the_device_its_addresses() -> Result {
    let testbed = testbed_with_device()?;
    let node = testbed.node.space();
    sh(
        node,
        "ip link set dev0 up; ip address add 198.51.100.7/24 dev dev0",
    )?;
    let path = format!("/opt/cni/bin:{}", find::reference_dir().display());
    let mut conf = device(json!({"cniVersion": "1.0.0"}));
    conf["ipam"] = json!({"type": "dhcp"});
    let pod = testbed.node.pod("pod")?;
    let (_, message) = testbed
        .plugins
        .with_path(&path)
        .add(&conf, &pod)?
        .failure()?;
    ensure!(message.contains("DHCP daemon"), "{message}");
    let left = sh(node, "ip address show dev dev0")?;
    ensure!(left.contains("198.51.100.7/24"), "{left}");
    Ok(())
}

/// A runtime calls DEL after an ADD that has failed because the interface name is taken.
pub fn del_of_another_plugin_keeps_the_device() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    sh(node, "ip link add dev0 link up0 type macvlan")?;
    let conf = device(json!({}));
    let (pod, _) = testbed.attach(&conf, "pod")?;
    let other = json!({"cniVersion": "1.1.0", "name": "other", "type": "macvlan", "master": "up0"});
    testbed.plugins.del(&other, &pod)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    ip_one(node, "link show dev dev0").map(drop)
}

pub fn check_accepts_a_removed_alias() -> Result {
    let testbed = testbed_with_device()?;
    let conf = device(json!({}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    sh(pod.space(), "ip link set eth0 alias ''")?;
    testbed.plugins.check(&conf, &pod, &result)?.done()
}

fn ensure_connected(testbed: &Testbed, pod: &Pod, result: &Value) -> Result {
    for (index, world) in ["198.51.100.1", "fd51::1"].iter().enumerate() {
        exchange_with(pod.space(), testbed.world.space(), world.parse()?)?;
        exchange_with(
            testbed.world.space(),
            pod.space(),
            result_address(result, index)?,
        )?;
    }
    Ok(())
}

pub fn device_is_moved_to_the_pod_and_back() -> Result {
    let testbed = testbed_with_device()?;
    let before = testbed.snapshot()?;
    let mac = ip_one(testbed.node.space(), "link show dev dev0")?["address"].clone();
    for _ in 0..2 {
        let (pod, result) = testbed.attach(&device(json!({})), "pod")?;
        assert_eq!(
            result["interfaces"],
            json!([{"name": "eth0", "mac": mac, "mtu": 1500, "sandbox": pod.netns()}])
        );
        assert_eq!(
            ip_one(pod.space(), "link show dev eth0")?["ifalias"],
            "dev0"
        );
        ensure_connected(&testbed, &pod, &result)?;
        testbed
            .plugins
            .check(&device(json!({})), &pod, &result)?
            .done()?;
        let (code, message) = testbed.plugins.add(&device(json!({})), &pod)?.failure()?;
        ensure!(
            code == 4 && message.contains("run DEL"),
            "{code}: {message}"
        );
        let (code, message) = testbed.rejected_add(&device(json!({})), "second")?;
        ensure!(
            code == 7 && message.contains("\"dev0\""),
            "{code}: {message}"
        );
        testbed.plugins.del(&device(json!({})), &pod)?.done()?;
        testbed.snapshot()?.same_as(&before)?;
        pod.unmount(false)?;
    }
    // Without `ipam`.
    let conf = device(json!({"ipam": null}));
    let (pod, result) = testbed.attach(&conf, "pod")?;
    ensure!(
        ip_one(pod.space(), "link show dev eth0")?["flags"]
            .to_string()
            .contains("\"UP\"")
    );
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)
}

/// Replaces the node's `/sys/bus`: `dev0` belongs to a PCI device, to a virtio device and to an
/// auxiliary device.
fn mount_buses(testbed: &Testbed) -> Result {
    sh(
        testbed.node.space(),
        "mount -t tmpfs none /sys/bus; mount -t tmpfs none /sys/devices/virtual\n\
         mkdir -p /sys/bus/pci/devices/0000:03:00.0/net/dev0 /sys/bus/pci/devices/0000:04:00.0/virtio1/net/dev0\n\
         mkdir -p /sys/bus/auxiliary/devices/mlx5_core.sf.4/net/dev0 /sys/devices/virtual/card/net/dev0\n\
         mkdir -p /sys/bus/pci/devices/0000:05:00.0 /sys/bus/pci/drivers/vfio-pci\n\
         ln -s ../../drivers/vfio-pci /sys/bus/pci/devices/0000:05:00.0/driver",
    )?;
    Ok(())
}

pub fn device_is_found_by_every_key() -> Result {
    let testbed = testbed_with_device()?;
    mount_buses(&testbed)?;
    sh(
        testbed.node.space(),
        "ip link property add dev dev0 altname enp175s0f1np1v100",
    )?;
    let before = testbed.snapshot()?;
    let mac = ip_one(testbed.node.space(), "link show dev dev0")?["address"].clone();
    for (number, changes) in [
        json!({"device": "enp175s0f1np1v100"}),
        json!({"hwaddr": mac}),
        json!({"hwaddr": mac.as_str().unwrap_or_default().to_uppercase()}),
        json!({"kernelpath": "/sys/devices/virtual/card"}),
        json!({"pciBusID": "0000:03:00.0"}),
        json!({"pciBusID": "0000:04:00.0"}),
        json!({"runtimeConfig": {"deviceID": "0000:03:00.0"}, "pciBusID": "0000:99:00.0"}),
        json!({"runtimeConfig": {"deviceID": "mlx5_core.sf.4"}}),
    ]
    .into_iter()
    .enumerate()
    {
        let conf = device(conf::with(json!({"device": null}), changes));
        let (pod, result) = testbed
            .attach(&conf, &format!("pod{number}"))
            .with_context(|| conf.to_string())?;
        ensure_connected(&testbed, &pod, &result)?;
        testbed.plugins.check(&conf, &pod, &result)?.done()?;
        // DEL does not need the key that ADD used: the bus may no longer list the device.
        testbed
            .plugins
            .del(&device(json!({"device": "gone"})), &pod)?
            .done()?;
        testbed.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

pub fn device_of_a_userspace_driver_is_accepted() -> Result {
    let testbed = testbed_with_device()?;
    mount_buses(&testbed)?;
    let conf = device(json!({"device": null, "pciBusID": "0000:05:00.0"}));
    let before = testbed.snapshot()?;
    let (pod, result) = testbed.attach(&conf, "pod")?;
    assert_eq!(
        result["interfaces"],
        json!([{"name": "eth0", "sandbox": pod.netns()}])
    );
    assert_eq!(result["ips"].as_array().map(Vec::len), Some(2));
    ensure!(lab::inspect::ip(pod.space(), "link show")?.len() == 1);
    testbed.plugins.check(&conf, &pod, &result)?.done()?;
    sh(
        testbed.node.space(),
        "rm -r /sys/bus/pci/devices/0000:05:00.0",
    )?;
    testbed.plugins.del(&conf, &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)
}

pub fn alias_of_the_device_is_restored() -> Result {
    let testbed = testbed_with_device()?;
    sh(
        testbed.node.space(),
        "ip link set dev0 alias 'port 7 of the switch'",
    )?;
    let before = testbed.snapshot()?;
    let (pod, _) = testbed.attach(&device(json!({})), "pod")?;
    testbed.plugins.del(&device(json!({})), &pod)?.done()?;
    testbed.snapshot()?.same_as(&before)?;
    sh(
        testbed.node.space(),
        &format!("ip link set dev0 alias {}", "x".repeat(251)),
    )?;
    // The alias has no room for the device's name, and loses its end.
    let (pod, _) = testbed.attach(&device(json!({})), "long")?;
    testbed.plugins.del(&device(json!({})), &pod)?.done()?;
    let returned = ip_one(testbed.node.space(), "link show dev dev0")?;
    assert_eq!(returned["ifalias"], "x".repeat(250));
    Ok(())
}

pub fn invalid_configurations_are_rejected() -> Result {
    let testbed = testbed_with_device()?;
    for (changes, part) in [
        (json!({"device": null}), "write one of"),
        (json!({"device": "gone"}), "no network device \"gone\""),
        (json!({"device": "lo"}), "cannot be moved to a pod"),
        (
            json!({"device": null, "hwaddr": "here"}),
            "\"hwaddr\": \"here\"",
        ),
        (
            json!({"device": null, "hwaddr": "0a:00:00:00:00:99"}),
            "0a:00:00:00:00:99",
        ),
        (
            json!({"device": null, "kernelpath": "/etc"}),
            "\"kernelpath\": \"/etc\"",
        ),
        (
            json!({"device": null, "kernelpath": "/sys/devices/../../etc"}),
            "below /sys/devices",
        ),
        (
            json!({"device": null, "pciBusID": "0000:99:00.0"}),
            "0000:99:00.0",
        ),
        (
            json!({"device": null, "pciBusID": "../../net"}),
            "../../net",
        ),
        (
            json!({"runtimeConfig": {"deviceID": "nothing"}}),
            "runtimeConfig.deviceID",
        ),
        (json!({"device": 5}), "device"),
    ] {
        let (code, message) = testbed.rejected_add(&device(changes), "pod")?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    testbed
        .plugins
        .status(&device(json!({"device": "gone"})))?
        .done()
}

pub fn check_detects_each_change() -> Result {
    let testbed = testbed_with_device()?;
    for damage in [
        "ip link set eth0 down",
        "ip link set eth0 address 02:00:00:00:00:01",
        "ip address flush dev eth0",
        "ip route delete default",
        "ip link set eth0 down; ip link set eth0 name other",
    ] {
        let (pod, result) = testbed.attach(&device(json!({})), "pod")?;
        testbed
            .plugins
            .check(&device(json!({})), &pod, &result)?
            .done()?;
        sh(pod.space(), damage)?;
        let before = testbed.snapshots(&pod)?;
        let reply = testbed.plugins.check(&device(json!({})), &pod, &result)?;
        reply.failure().context(damage)?;
        testbed.ensure_unchanged(&pod, &before)?;
        sh(
            pod.space(),
            "ip link set other name eth0 2>/dev/null || true",
        )?;
        testbed.plugins.del(&device(json!({})), &pod)?.done()?;
        pod.unmount(false)?;
    }
    Ok(())
}

/// In the states in which DEL cannot enter the namespace, the device stays in the pod.
pub fn del_succeeds_in_every_state() -> Result {
    let testbed = Testbed::new()?;
    testbed
        .attach(
            &conf::with(device(json!({})), json!({"device": "up0"})),
            "warm",
        )
        .map(|(pod, _)| testbed.plugins.del(&device(json!({})), &pod))??
        .done()?;
    let before = testbed.snapshot()?;
    for state in NetnsState::ALL {
        for keys in [
            json!({}),
            json!({"device": null, "pciBusID": "0000:99:00.0", "prevResult": {"ips": 7}}),
        ] {
            add_device(&testbed, "dev0")?;
            let with_device = testbed.snapshot()?;
            let count = keys.as_object().map_or(0, |keys| keys.len());
            let name = format!("{state:?}-{count}");
            let (pod, _) = testbed.attach(&device(json!({})), &name)?;
            let netns = state.apply(&pod)?;
            for time in ["first", "second"] {
                let call = testbed.plugins.call("DEL", &device(keys.clone())).pod(&pod);
                let reply = call.netns(&netns).send()?;
                reply
                    .done()
                    .with_context(|| format!("{name}, {time} DEL"))?;
            }
            if state == NetnsState::Present {
                testbed.snapshot()?.same_as(&with_device)?;
                sh(testbed.node.space(), "ip link delete dev0")?;
            } else {
                // The device is still in the pod.
                let _ = sh(pod.space(), "ip link delete eth0");
            }
            testbed
                .snapshot()?
                .same_as(&before)
                .with_context(|| name.clone())?;
        }
    }
    Ok(())
}

/// When a namespace is deleted, the kernel moves its devices to the host under any free name. DEL
/// and GC restore name and alias.
pub fn device_returned_by_the_kernel_gets_its_name_back() -> Result {
    for (by, valid) in [("DEL", None), ("GC", Some("another")), ("GC", Some("pod"))] {
        let testbed = testbed_with_device()?;
        sh(
            testbed.node.space(),
            "ip link set dev0 alias 'port 7'; touch /run/netns/home; mount --bind /proc/self/ns/net /run/netns/home",
        )?;
        let before = testbed.snapshot()?;
        let (pod, _) = testbed.attach(&device(json!({})), "pod")?;
        sh(
            pod.space(),
            "ip link set eth0 down; ip link set eth0 name dev5; ip link set dev5 netns home",
        )?;
        pod.unmount(false)?;
        let returned = testbed.snapshot()?;
        match valid {
            None => {
                let call = testbed.plugins.call("DEL", &device(json!({}))).pod(&pod);
                call.send()?.done()?;
                testbed.snapshot()?.same_as(&before)?;
            }
            Some(valid) => {
                testbed
                    .plugins
                    .gc(&device(json!({"name": "other"})), &[])?
                    .done()?;
                testbed.snapshot()?.same_as(&returned)?;
                testbed
                    .plugins
                    .gc(&device(json!({})), &[(valid, "eth0")])?
                    .done()?;
                let expected = if valid == "pod" { &returned } else { &before };
                testbed
                    .snapshot()?
                    .same_as(expected)
                    .with_context(|| format!("{by}, {valid} is valid"))?;
            }
        }
    }
    Ok(())
}

pub fn del_fails_while_the_name_of_the_device_is_in_use() -> Result {
    let testbed = testbed_with_device()?;
    let (pod, _) = testbed.attach(&device(json!({})), "pod")?;
    sh(
        testbed.node.space(),
        "ip link add dev0 type veth peer name other",
    )?;
    let (_, message) = testbed.plugins.del(&device(json!({})), &pod)?.failure()?;
    ensure!(message.contains("ip link set dev0 name OTHER"), "{message}");
    sh(testbed.node.space(), "ip link set dev0 name mine")?;
    testbed.plugins.del(&device(json!({})), &pod)?.done()?;
    ip_one(testbed.node.space(), "link show dev dev0").map(drop)
}

pub fn concurrent_calls_succeed() -> Result {
    let testbed = Testbed::new()?;
    let numbers = 0..16;
    for number in numbers.clone() {
        sh(
            testbed.node.space(),
            &format!("ip link add dev{number} type veth peer name p{number} netns world"),
        )?;
    }
    let before = testbed.snapshot()?;
    let pods: Vec<_> = numbers
        .map(|number| testbed.node.pod(&format!("pod{number}")))
        .collect::<Result<_>>()?;
    for verbs in [&["ADD"][..], &["DEL"; 3]] {
        let calls: Vec<_> = pods
            .iter()
            .enumerate()
            .flat_map(|(number, pod)| {
                let conf = device(json!({"device": format!("dev{number}")}));
                verbs.iter().map(move |verb| (verb, conf.clone(), pod))
            })
            .map(|(verb, conf, pod)| testbed.plugins.call(verb, &conf).pod(pod))
            .collect();
        for reply in send_all(&calls)? {
            reply.done().context(verbs[0])?;
        }
    }
    testbed.snapshot()?.same_as(&before)
}

pub fn failed_add_leaves_the_device_unchanged() -> Result {
    let testbed = testbed_with_device()?;
    sh(testbed.node.space(), "ip link set dev0 up alias home")?;
    for ipam in [
        // The gateway is not in the subnet, so the kernel rejects the route after the device was
        // moved.
        json!({"type": "static", "addresses": [{"address": "198.51.100.9/24", "gateway": "10.6.0.1"}], "routes": [{"dst": "0.0.0.0/0"}]}),
        json!({"type": "static"}),
    ] {
        testbed.rejected_add(&device(json!({"ipam": ipam})), "pod")?;
    }
    Ok(())
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    testbed_with_device()?.ensure_failed_add_is_undone(&device(json!({})))
}

fn reference_configuration(changes: Value) -> Value {
    let ipam = json!({"type": "host-local", "subnet": "198.51.100.0/24"});
    device(conf::with(
        json!({"cniVersion": "1.0.0", "ipam": ipam}),
        changes,
    ))
}

fn lease_count(testbed: &Testbed) -> Result<String> {
    sh(
        testbed.node.space(),
        "ls /var/lib/cni/networks/lab | grep -c ^198 || true",
    )
}

pub fn reference_defects_are_absent() -> Result {
    contract::ensure_defects_are_absent(&[
        (
            "DEL fails when the namespace is gone",
            contract::PLUGIN_FAILS,
            |testbed| {
                add_device(testbed, "dev0")?;
                let (pod, _) = testbed.attach(&reference_configuration(json!({})), "pod")?;
                pod.unmount(false)?;
                testbed
                    .plugins
                    .del(&reference_configuration(json!({})), &pod)?
                    .done()
            },
        ),
        (
            "DEL without a namespace keeps the lease",
            "the lease is left",
            |testbed| {
                add_device(testbed, "dev0")?;
                let (pod, _) = testbed.attach(&reference_configuration(json!({})), "pod")?;
                let call = testbed
                    .plugins
                    .call("DEL", &reference_configuration(json!({})))
                    .pod(&pod);
                call.netns("").send()?.done()?;
                ensure!(lease_count(testbed)? == "0\n", "the lease is left");
                Ok(())
            },
        ),
        ("a second DEL fails", contract::PLUGIN_FAILS, |testbed| {
            add_device(testbed, "dev0")?;
            let (pod, _) = testbed.attach(&reference_configuration(json!({})), "pod")?;
            testbed
                .plugins
                .del(&reference_configuration(json!({})), &pod)?
                .done()?;
            testbed
                .plugins
                .del(&reference_configuration(json!({})), &pod)?
                .done()
        }),
        (
            "DEL fails when the PCI device is gone",
            contract::PLUGIN_FAILS,
            |testbed| {
                add_device(testbed, "dev0")?;
                mount_buses(testbed)?;
                let conf =
                    reference_configuration(json!({"device": null, "pciBusID": "0000:03:00.0"}));
                let (pod, _) = testbed.attach(&conf, "pod")?;
                sh(
                    testbed.node.space(),
                    "rm -r /sys/bus/pci/devices/0000:03:00.0",
                )?;
                testbed.plugins.del(&conf, &pod)?.done()
            },
        ),
        (
            "the DNS settings of the IPAM plugin are lost",
            "no name server",
            |testbed| {
                add_device(testbed, "dev0")?;
                let ipam = json!({"type": "static", "addresses": [{"address": "198.51.100.9/24"}], "dns": {"nameservers": ["192.0.2.53"]}});
                let (_, result) =
                    testbed.attach(&reference_configuration(json!({"ipam": ipam})), "pod")?;
                ensure!(
                    result["dns"]["nameservers"][0] == "192.0.2.53",
                    "no name server: {result}"
                );
                Ok(())
            },
        ),
    ])
}

pub fn devices_migrate_from_and_to_the_reference_plugin() -> Result {
    let testbed = testbed_with_device()?;
    let reference = lab::Plugins::reference(&testbed.node);
    for (adding, deleting) in [
        (&reference, &testbed.plugins),
        (&testbed.plugins, &reference),
    ] {
        let pod = testbed.node.pod("pod")?;
        let result = adding
            .add(&reference_configuration(json!({})), &pod)?
            .result()?;
        deleting
            .del(
                &lab::with_prev(&reference_configuration(json!({})), &result),
                &pod,
            )?
            .done()?;
        ip_one(testbed.node.space(), "link show dev dev0")?;
        pod.unmount(false)?;
    }
    Ok(())
}
