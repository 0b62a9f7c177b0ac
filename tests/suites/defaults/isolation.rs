//! Corner cases of the isolation between networks. Only the first node has `br_netfilter`.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::thread;

use anyhow::ensure;
use lab::inspect::{ruleset, sh};
use lab::probe::{Capture, TcpEcho, UdpEcho, exchange_datagram, ping};
use lab::{Result, wait};

use crate::host::access::expect_closed;
use crate::host::{single_node, single_node_with_names, start};
use crate::networks::cluster;
use crate::networks::containers::{Containers, SILENCE};

pub fn idle_containers_are_not_overheard() -> Result {
    let mut cluster = single_node("source_exemptions = [{macs = true}]")?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    let mut pods = vec![member.add_pod("first")?, member.add_pod("second")?];
    const MAC: &str = "02:00:00:00:00:07";
    let guest =
        member.add_pod_with_args("guest", &format!("IgnoreUnknown=1;ALLOWED_SOURCES={MAC}"))?;
    sh(
        guest.pod.space(),
        &format!("ip link set eth0 address {MAC}"),
    )?;
    pods.push(guest);
    let node = member.node.space();
    let sender = node.run(|| UdpSocket::bind("0.0.0.0:0"))?;
    for receiver in &pods {
        let address = receiver.addresses[0];
        let socket = receiver.pod.run(|| UdpSocket::bind((address, 514)))?;
        socket.set_read_timeout(Some(wait::TIMEOUT))?;
        ping(node, address)?;
        let others = pods
            .iter()
            .filter(|pod| pod.addresses != receiver.addresses);
        let captures = others.map(|pod| Capture::start(pod.pod.space(), Some("eth0")));
        let captures = captures.collect::<Result<Vec<_>>>()?;
        // Flush the bridge's learned MACs, as five minutes without traffic would.
        sh(node, "ip link set cbr0 type bridge fdb_flush")?;
        sender.send_to(b"password", (address, 514))?;
        socket.recv(&mut [0; 8])?;
        thread::sleep(SILENCE);
        for capture in captures {
            let mut packets = capture.stop()?;
            packets.retain(|packet| packet.ports.is_some_and(|(_, port)| port == 514));
            ensure!(packets.is_empty(), "{address}: {packets:?}");
        }
    }
    Ok(())
}

pub fn copy_of_the_conflist_follows_the_exemptions() -> Result {
    let mut cluster = single_node(r#"source_exemptions = [{ranges = ["10.9.0.0/16"]}]"#)?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    member.add_pod("first")?;
    let outdate = "cp -r /etc/cni/net.d /run/copy; sed -i s/10.9.0.0/10.8.0.0/ /run/copy/*
                   grep -q 10.8.0.0 /run/copy/*";
    sh(member.node.space(), outdate)?;
    let pod = member.node.pod("router")?;
    let call = |verb, range| {
        pod.cnitool(verb, "heddle")
            .env("NETCONFPATH", "/run/copy")
            .env(
                "CNI_ARGS",
                format!("IgnoreUnknown=1;ALLOWED_SOURCES={range}"),
            )
            .ok()
    };
    let refusal = format!("{:#}", call("add", "10.8.0.0/24").unwrap_err());
    ensure!(refusal.contains("sourceExemptions"), "{refusal}");
    call("add", "10.9.0.0/24")?;
    call("check", "10.9.0.0/24").map(drop)
}

/// The container `app` is in two networks, and its first interface is in `back`. Its own
/// connections use that interface's address, so replies to that address must still get through.
pub fn address_is_closed_to_the_other_networks_of_its_container() -> Result {
    let cluster = cluster("")?;
    for (member, front) in [(0, "front"), (1, "front"), (1, "heddle")] {
        let (own, other) = (&cluster.members[member], &cluster.members[2]);
        let mut all = Containers::default();
        let name = |role| format!("{front}{member}-{role}");
        all.connect(own, &name("app"), "back")?;
        all.connect(own, &name("app"), front)?;
        all.connect(own, &name("near"), front)?;
        all.connect(other, &name("far"), front)?;
        all.wait_for_matrix()?;
        let app = &all[&name("app")];
        let admin = TcpEcho::start(app.space(), "[::]:0".parse()?)?;
        for proxy in ["near", "far"].map(|role| &all[&name(role)]) {
            for (closed, open) in app.addresses().into_iter().zip(proxy.addresses()) {
                expect_closed(proxy.space(), (closed, admin.address().port()))?;
                ensure!(!is_pinged(proxy.space(), closed), "{closed}");
                ping(app.space(), open)?;
                let echo = UdpEcho::start(proxy.space(), SocketAddr::new(open, 0))?;
                exchange_datagram(app.space(), echo.address(), &[7; 4000])?;
            }
        }
        let reload = "nft list table bridge heddle_networks | unshare -n nft -f -";
        sh(own.node.space(), reload)?;
    }
    Ok(())
}

fn is_pinged(from: &lab::Space, address: IpAddr) -> bool {
    sh(from, &format!("ping -c 1 -W 0.2 {address}")).is_ok()
}

pub fn disconnection_needs_no_daemon() -> Result {
    let mut cluster = cluster("")?;
    let [_, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let mut all = Containers::of_two_projects(n2, n3)?;
    let changes = [
        ("editor", "blog", "shop"),
        ("admin", "shop", "heddle"),
        ("plain", "heddle", "blog"),
    ];
    for (name, kept, left) in changes {
        all.connect(n2, name, kept)?;
        all.connect(n2, name, left)?;
    }
    all.wait_for_matrix()?;
    n2.stop(true)?;
    for (name, _, left) in changes {
        all.disconnect(name, left)?;
    }
    all.expect_matrix()?;
    ping(n3.node.space(), all["admin"].ipv4())?;
    n2.start()?;
    wait::until(wait::TIMEOUT, "the removal of the table", || {
        ensure!(!ruleset(n2.node.space())?.contains("heddle_disconnected"));
        Ok(())
    })?;
    all.expect_matrix()
}

pub fn address_opens_when_the_client_joins_its_network() -> Result {
    let mut cluster = single_node_with_names()?;
    start(&mut cluster)?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    for (name, network) in [("app", "back"), ("app", "front"), ("proxy", "front")] {
        all.connect(member, name, network)?;
    }
    let address = all["app"].ipv4();
    all.wait_for_matrix()?;
    ensure!(!is_pinged(all["proxy"].space(), address));
    all.connect(member, "proxy", "back")?;
    ping(all["proxy"].space(), address).map(drop)
}
