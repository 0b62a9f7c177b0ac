//! Bridges and addresses that belong to the host or to another network.
use anyhow::ensure;
use lab::inspect::{addresses, ip, ip_one, sh};
use lab::{Result, conf};
use serde_json::{Value, json};

use crate::bridge::Testbed;

/// The first ADD pins the bridge's MAC, which flushes the neighbours. Later ones must not.
pub fn neighbours_survive_add() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    sh(
        node,
        "ip link add cbr0 up type bridge; ip link add lan up master cbr0 type veth peer name far
        ip link set far up
        for address in 192.0.2.1 2001:db8::1; do
            ip neighbour add $address lladdr 06:00:00:00:00:01 dev cbr0 nud permanent
        done",
    )?;
    let count = |state: &str| {
        ip(node, &format!("neighbour show dev cbr0 nud {state}")).map(|all| all.len())
    };
    let conf = conf::bridge(json!({}));
    let _first = testbed.add(&conf, "first")?;
    assert_eq!(count("permanent")?, 2);
    sh(
        node,
        "ip neighbour add 192.0.2.2 lladdr 06:00:00:00:00:02 dev cbr0 nud stale",
    )?;
    let _second = testbed.add(&conf, "second")?;
    assert_eq!((count("permanent")?, count("stale")?), (2, 1));
    Ok(())
}

pub fn second_address_next_to_the_gateway_stays() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.node.space(),
        "ip link add cbr0 type bridge
        ip address add 10.88.0.1/24 dev cbr0; ip address add 10.88.0.250/32 dev cbr0",
    )?;
    for is_forced in [false, true] {
        let conf = conf::bridge(json!({"isGateway": true, "forceAddress": is_forced}));
        testbed.add(&conf, &is_forced.to_string())?;
        assert_eq!(
            addresses(testbed.node.space(), "cbr0")?,
            ["10.88.0.1/24", "10.88.0.250/32"]
        );
    }
    Ok(())
}

pub fn force_address_keeps_the_addresses_of_other_subnets() -> Result {
    let forced = |subnet: &str| {
        let ipam = json!({"type": "host-local", "subnet": subnet});
        conf::bridge(json!({"isGateway": true, "forceAddress": true, "ipam": ipam}))
    };
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    let _first = testbed.add(&forced("10.1.0.0/24"), "first")?;
    sh(node, "ip address add 10.2.0.1/24 dev cbr0")?;
    testbed.add(&forced("10.3.0.0/24"), "second")?;
    assert_eq!(
        addresses(node, "cbr0")?,
        ["10.1.0.1/24", "10.2.0.1/24", "10.3.0.1/24"]
    );
    Ok(())
}

pub fn ipv6_gateway_survives_a_restart_of_the_link() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    sh(node, "ip link add cbr0 type bridge")?;
    let ipam = json!({"type": "host-local", "subnet": "fd01::/64"});
    let _pod = testbed.add(
        &conf::bridge(json!({"isGateway": true, "ipam": ipam})),
        "pod",
    )?;
    let left = sh(
        node,
        "ip link set cbr0 down; ip link set cbr0 up; ip address show dev cbr0",
    )?;
    ensure!(left.contains("fd01::1/64"), "{left}");
    Ok(())
}

/// The forward delay is longer than any time limit of ADD.
pub fn add_does_not_wait_for_stp() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    sh(
        node,
        "ip link add cbr0 up type bridge stp_state 1 forward_delay 3000",
    )?;
    let conf = conf::bridge(json!({"isGateway": true, "ipam": conf::dual_stack()}));
    let (pod, result) = testbed.add(&conf, "pod")?;
    let port = ip_one(node, "link show master cbr0")?;
    assert_ne!(port["linkinfo"]["info_slave_data"]["state"], "forwarding");
    testbed.plugins.check(&conf, &pod, &result)?.done()
}

/// libvirt's bridges have this forward delay, the shortest that the kernel allows.
pub fn add_waits_for_a_short_forward_delay() -> Result {
    let testbed = Testbed::new()?;
    let node = testbed.node.space();
    sh(
        node,
        "ip link add cbr0 up type bridge stp_state 1 forward_delay 200",
    )?;
    let _pod = testbed.add(&conf::bridge(json!({})), "pod")?;
    let ports = sh(node, "bridge link show")?;
    ensure!(ports.contains("state forwarding"), "{ports}");
    Ok(())
}

pub fn pods_with_one_id_on_two_hosts_have_different_macs() -> Result {
    let mac_on_new_host = || -> Result<Value> {
        let testbed = Testbed::new()?;
        sh(testbed.node.space(), "ip link add cbr0 type bridge")?;
        let (_, result) = testbed.add(&conf::bridge(json!({})), "pod")?;
        Ok(result["interfaces"][2]["mac"].clone())
    };
    let first = mac_on_new_host()?;
    ensure!(first != mac_on_new_host()?, "both pods have {first}");
    Ok(())
}
