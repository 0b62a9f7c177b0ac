//! What the kernel reports about connections: rate limits, guards, translated destinations, and a
//! listener that is missing or slow.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use anyhow::ensure;
use flows::{Flow, Listing, Verdict};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, Placed};
use lab::wait::TIMEOUT;
use lab::{Case, Need, Result, Space, cases, wait};
use netlink::nflog::Listener;
use node_api::config::Config;
use serde_json::json;

use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::LimitedLog]);
        floods_are_counted_and_hide_no_other_pod,
        each_attempt_has_one_verdict_and_its_original_destination,
        guard_drops_are_recorded_once_the_nflog_group_is_free,
        connections_that_a_paused_daemon_misses_are_counted,
    ]
}

fn floods_are_counted_and_hide_no_other_pod() -> Result {
    const FLOOD: u16 = 10_000;
    const FORGED: u32 = 5000;
    // They must fit into the queue for an unresolved neighbour (`unres_qlen_bytes`), which holds
    // 277 datagrams on Linux 6.1.
    const ATTEMPTS: u16 = 200;
    let bed = Testbed::new()?;
    let [noisy, quiet, server] =
        ["noisy", "quiet", "server"].map(|name| bed.add(0, name, "app=any").unwrap());
    let remote = bed.add(1, "remote", "app=any")?;
    bed.objects.set(
        "networkpolicies",
        policy("closed", &json!({"podSelector": {}})),
    );
    bed.wait_until_applied()?;
    let to = server.addresses[0];

    let outside = bed.fabric.space();
    sh(
        outside,
        &format!("ip route add local 198.18.0.0/16 dev lo; ip route add {to} via 192.0.1.11"),
    )?;
    outside.run(|| {
        let mut sources =
            (1..=FORGED).map(|number| Ipv4Addr::from(u32::from_be_bytes([198, 18, 0, 0]) + number));
        sources.try_for_each(|source| {
            UdpSocket::bind((source, 0))?
                .send_to(b"x", (to, 1))
                .map(drop)
        })
    })?;
    send(noisy.pod.space(), to, 1..1 + FLOOD)?;
    for address in &server.addresses {
        send(quiet.pod.space(), *address, 1..1 + ATTEMPTS)?;
        send(remote.pod.space(), *address, 1..1 + ATTEMPTS)?;
    }

    let sent = u64::from(FORGED) + u64::from(FLOOD + 4 * ATTEMPTS);
    expect(&bed.members[0], "every packet in a count", |listing| {
        for client in quiet.addresses.iter().chain(&remote.addresses) {
            let seen = count(listing, |flow| flow.client.address == *client);
            ensure!(seen == u64::from(ATTEMPTS), "{seen} of {client}");
        }
        let (recorded, coverage) = (count(listing, |_| true), &listing.nodes[0]);
        ensure!(
            coverage.suppressed > 0 && recorded + coverage.suppressed == sent,
            "{recorded}, {coverage:?}"
        );
        Ok(())
    })
}

fn each_attempt_has_one_verdict_and_its_original_destination() -> Result {
    let bed = Testbed::with(24, "flow_history = true")?;
    let (member, node) = (&bed.members[0], bed.members[0].node.space());
    let (client, server) = (
        bed.add(0, "client", "app=client")?,
        bed.add(0, "server", "app=server")?,
    );
    let egress = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": 80}]}]});
    bed.objects.set("networkpolicies", policy("web", &egress));
    bed.wait_until_applied()?;
    let own = bed.node_addresses(0);
    let _servers = (bed.serve(&server, &[80])?, bed.serve_in(node, &own, 80)?);
    let services: [IpAddr; 2] = ["10.96.0.1", "fd96::1"].map(|text| text.parse().unwrap());
    let [v4, v6] = [0, 1].map(|family| {
        format!(
            "daddr {} dnat to {}",
            services[family], server.addresses[family]
        )
    });
    sh(
        node,
        &format!(
            "nft 'table inet proxy {{ chain c {{ type nat hook prerouting priority -100; ip {v4}; ip6 {v6}; }}; }}'"
        ),
    )?;
    // `nft` can load its own listing of the rules, and the daemon restores its table.
    sh(
        node,
        "nft list table inet heddle_flows | unshare --net nft -f -; nft delete table inet heddle_flows",
    )?;
    wait::until(TIMEOUT, "table", || {
        sh(node, "nft list table inet heddle_flows")
    })?;

    let mut expected = Vec::new();
    for (family, from) in client.addresses.iter().enumerate() {
        let (pod, service) = (server.addresses[family], services[family]);
        for (port, outcome, verdict) in [
            (80, Outcome::Connected, Verdict::Allowed),
            (81, Outcome::Refused, Verdict::Refused),
        ] {
            for to in [own[family], pod, service] {
                assert_eq!(
                    connect(client.pod.space(), (to, port).into())?,
                    outcome,
                    "{to} port {port}"
                );
            }
            expected.push((*from, own[family], port, verdict, 1, None));
            expected.push((*from, pod, port, verdict, 2, Some(service)));
        }
    }
    expected.sort();
    expect(member, "the attempts", |listing| {
        let row = |flow: &Flow| {
            let service = flow.service.as_ref().map(|service| service.address);
            Some((
                flow.client.address,
                flow.server.address,
                flow.port?,
                flow.verdict,
                flow.count,
                service,
            ))
        };
        let mut found: Vec<_> = listing.flows.iter().filter_map(row).collect();
        found.sort();
        ensure!(found == expected, "{found:#?}");
        Ok(())
    })?;
    ensure!(
        member.status()?["warnings"] == json!([]),
        "{}",
        member.status()?
    );
    Ok(())
}

fn guard_drops_are_recorded_once_the_nflog_group_is_free() -> Result {
    let config = Config::default();
    let mut cluster = Cluster::fixed("")?;
    cluster.members[0].stop(false)?;
    let other = cluster.members[0]
        .node
        .run(|| Listener::bind(config.flow_log_group))?;
    cluster.members[0].start()?;
    let member = &cluster.members[0];
    let has_warning =
        |status: &serde_json::Value| status["warnings"].to_string().contains("flow_log_group");
    member.wait_for("warning", has_warning)?;
    member.wait_ready(2)?;
    let pod = member.add_pod("pod")?;
    let to_peer = || {
        send(
            pod.pod.space(),
            [192, 0, 1, 12].into(),
            config.vxlan_port..config.vxlan_port + 1,
        )
    };
    to_peer()?;
    ensure!(
        sh(
            member.node.space(),
            "nft list chain inet heddle drop-overlay-ports"
        )?
        .contains("packets 1 ")
    );

    drop(other);
    member.wait_for("end of the warning", |status| !has_warning(status))?;
    to_peer()?;
    let (outside, to) = (cluster.fabric.space(), pod.addresses[0]);
    sh(
        outside,
        &format!("ip route add local 10.32.1.200 dev lo; ip route add {to} via 192.0.1.11"),
    )?;
    outside.run(|| UdpSocket::bind("10.32.1.200:0")?.send_to(b"x", (to, 53)))?;
    expect(member, "both guards", |listing| {
        for (guard, port) in [("overlay_ports", config.vxlan_port), ("uplink_source", 53)] {
            let is_wanted = |flow: &Flow| {
                flow.reason.guard.as_deref() == Some(guard) && flow.port == Some(port)
            };
            ensure!(count(listing, is_wanted) == 1, "{listing:#?}");
        }
        Ok(())
    })
}

fn connections_that_a_paused_daemon_misses_are_counted() -> Result {
    const SOCKETS: u64 = 600;
    const PORTS: u16 = 100;
    let cluster = Cluster::fixed("flow_history = true")?;
    let member = &cluster.members[0];
    let Placed { pod, addresses } = member.add_pod("pod")?;
    // The guards log to the same group, and a lost packet has no addresses. So only the datagrams
    // of this case may reach the rules.
    let only_own = format!(
        "table inet only_own {{ chain c {{ type filter hook prerouting priority -500; policy drop; \
         iif lo accept; ip saddr {} udp dport 1-{PORTS} accept; }}; }}",
        addresses[0]
    );
    member.node.command("nft").arg(only_own).ok()?;
    let from_port = |source: u64, ports: Range<u16>| {
        pod.space().run(|| {
            let socket = UdpSocket::bind((addresses[0], 10_000 + u16::try_from(source).unwrap()))?;
            ports
                .into_iter()
                .try_for_each(|port| socket.send_to(&[0; 100], ("192.0.1.11", port)).map(drop))
        })
    };
    member.pause(true)?;
    (0..SOCKETS).try_for_each(|source| from_port(source, 1..1 + PORTS))?;
    member.pause(false)?;
    let (mut sockets, mut previous) = (SOCKETS, None);
    expect(member, "every connection in a count", |listing| {
        let is_own = |flow: &Flow| flow.verdict == Verdict::Allowed;
        let (recorded, lost) = (count(listing, is_own), listing.nodes[0].lost);
        let sent = sockets * u64::from(PORTS);
        // Only a later packet shows the size of the gap.
        let has_stalled = previous.replace(recorded + lost) == Some(recorded + lost);
        if has_stalled && recorded + lost < sent {
            from_port(sockets, 1..1 + PORTS)?;
            sockets += 1;
        }
        ensure!(
            lost > 0 && recorded + lost == sent,
            "{recorded} and {lost} lost of {sent}"
        );
        Ok(())
    })
}

/// Sends one datagram to each port.
fn send(space: &Space, to: IpAddr, mut ports: Range<u16>) -> Result {
    let any: SocketAddr = if to.is_ipv4() {
        ([0; 4], 0).into()
    } else {
        ([0_u16; 8], 0).into()
    };
    let socket = space.run(|| UdpSocket::bind(any))?;
    Ok(ports.try_for_each(|port| socket.send_to(b"x", (to, port)).map(drop))?)
}

/// Waits until `check` accepts the flows of a node.
fn expect(member: &Member, what: &str, mut check: impl FnMut(&Listing) -> Result) -> Result {
    wait::until(TIMEOUT, what, || {
        check(&serde_json::from_str(
            &member.heddle("flows -o json").ok()?,
        )?)
    })
}

fn count(listing: &Listing, is_wanted: impl Fn(&Flow) -> bool) -> u64 {
    let flows = listing.flows.iter().filter(|flow| is_wanted(flow));
    flows.map(|flow| flow.count).sum()
}
