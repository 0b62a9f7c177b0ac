//! The setting `prefer_ipv4`, as glibc's `getaddrinfo` sees it.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Internet, Member, Placed};
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};

pub fn new_cluster_prefers_ipv4_and_keeps_ipv6() -> Result {
    let internet = Internet::new()?;
    let (mut first, mut second) = (internet.server("n1", 11)?, internet.server("n2", 12)?);
    first.init("")?;
    second.join(&first)?;
    second.wait_ready(1)?;
    let server = first.add_pod_with_args("server", "IgnoreUnknown=1;K8S_POD_NAME=server")?;
    let (near, far) = (first.add_pod("near")?, second.add_pod("far")?);
    let _echo = TcpEcho::start(server.pod.space(), "[::]:80".parse()?)?;
    for client in [&near, &far] {
        assert_eq!(first_address_of_server(client)?, server.addresses[0]);
        // The kernel would rather send from this other network's address, which isn't deprecated.
        sh(
            client.pod.space(),
            "ip link add other up type veth; ip address add fd99::2/64 dev other nodad",
        )?;
        let over_ipv6 = SocketAddr::new(server.addresses[1], 80);
        wait::until(wait::TIMEOUT, "a connection over IPv6", || {
            exchange(client.pod.space(), over_ipv6, b"hello")
        })?;
    }

    set_preference(&second, false)?;
    let later = second.add_pod("later")?;
    assert_eq!(first_address_of_server(&later)?, server.addresses[1]);
    assert_eq!(first_address_of_server(&far)?, server.addresses[0]);
    // CHECK accepts both kinds of containers with either value.
    for is_preferred in [false, true] {
        set_preference(&second, is_preferred)?;
        for pod in [&far, &later] {
            let mut check = second.node.command("/opt/cni/bin/heddle-cni");
            check.env("CNI_PATH", "/opt/cni/bin");
            check.args(["cnitool", "check", "heddle"]);
            check.arg(pod.pod.netns()).ok()?;
        }
    }
    Ok(())
}

pub fn host_without_ipv4_keeps_ipv6_first() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("n1", 11)?;
    sh(host.node.space(), "ip -4 address flush dev eth0")?;
    host.init("")?;
    let server = host.add_pod_with_args("server", "IgnoreUnknown=1;K8S_POD_NAME=server")?;
    let client = host.add_pod("client")?;
    assert_eq!(first_address_of_server(&client)?, server.addresses[1]);
    Ok(())
}

/// Changes the setting, and waits until it applies to new containers.
pub fn set_preference(host: &Member, is_preferred: bool) -> Result {
    let change = format!("config set prefer_ipv4 {is_preferred}");
    host.heddle(&change).ok()?;
    wait::until(wait::TIMEOUT, "the new conflist", || {
        let conflist = sh(host.node.space(), "cat /etc/cni/net.d/10-heddle.conflist")?;
        ensure!(conflist.contains("preferIPv4") == is_preferred);
        Ok(())
    })
}

/// The address that the client would try first, once the name `server` has both families.
fn first_address_of_server(client: &Placed) -> Result<IpAddr> {
    let script = "ip route show default | awk '{ print \"nameserver\", $3 }' >/etc/resolv.conf
                  getent ahosts server.heddle.internal | awk '/STREAM/ { print $1 }'";
    wait::until(wait::TIMEOUT, "the server's addresses", || {
        let addresses = sh(client.pod.space(), script)?;
        ensure!(addresses.lines().count() == 2, "{addresses}");
        Ok(addresses.lines().next().context("an address")?.parse()?)
    })
}
