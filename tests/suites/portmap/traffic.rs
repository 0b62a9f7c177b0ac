//! Connections to a port of the host from every location, and the source address that the pod sees.
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::Result;
use lab::chain::{Attached, Chain};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{conntrack, sh};
use lab::probe::{SctpServer, TcpEcho, UdpEcho, exchange_sctp, uninterrupted};
use serde_json::json;

use crate::portmap::{portmap, serve, socket_address, source_seen};

pub fn host_port_is_reachable_from_everywhere() -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let _servers = serve(&pod, 80)?;
    let conf = portmap(&[(8080, 80, "tcp", "")], json!({}));
    let before = chain.snapshot()?;
    let printed = chain.add(&conf, &pod)?;
    assert_eq!(printed, pod.result, "ADD changed the result");
    for (host, outside) in [("192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2")] {
        let to = socket_address(host, 8080)?;
        let from = source_seen(chain.world.space(), to).context("from outside")?;
        assert_eq!(
            from,
            outside.parse::<IpAddr>()?,
            "the client's address was translated"
        );
        source_seen(chain.node.space(), to).context("from the host")?;
        source_seen(other.pod.space(), to).context("from another pod")?;
        source_seen(pod.pod.space(), to).context("from the pod itself")?;
    }
    source_seen(chain.node.space(), socket_address("127.0.0.1", 8080)?)
        .context("from 127.0.0.1")?;
    chain.check(&conf, &pod)?;
    // A repeated ADD succeeds.
    chain.add(&conf, &pod)?;
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    chain.snapshot()?.same_as(&before)?;
    ensure_fails(
        source_seen(chain.world.space(), socket_address("192.0.2.1", 8080)?),
        Failure::Refused,
    )
    .context("the port is reachable after DEL")?;
    Ok(())
}

pub fn host_ip_limits_the_mapping_to_that_address() -> Result {
    let chain = Chain::new()?;
    sh(chain.node.space(), "ip address add 192.0.2.9/24 dev up0")?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let _servers = (serve(&pod, 80)?, serve(&other, 80)?);
    let one = portmap(&[(8080, 80, "tcp", "192.0.2.9")], json!({}));
    chain.add(&one, &pod)?;
    source_seen(chain.world.space(), socket_address("192.0.2.9", 8080)?)?;
    ensure_fails(
        source_seen(chain.world.space(), socket_address("192.0.2.1", 8080)?),
        Failure::Refused,
    )
    .context("reachable through another host address")?;
    ensure_fails(
        source_seen(chain.world.space(), socket_address("2001:db8::1", 8080)?),
        Failure::Refused,
    )
    .context("reachable through another address family")?;
    // A mapping for one host address takes precedence over a wildcard mapping.
    chain.add(&portmap(&[(8080, 80, "TCP", "0.0.0.0")], json!({})), &other)?;
    let reaches_first_pod = |ip: &str| -> Result<bool> {
        let before = connections_to(&chain, pod.address(0)?)?;
        source_seen(chain.world.space(), socket_address(ip, 8080)?)?;
        Ok(connections_to(&chain, pod.address(0)?)? > before)
    };
    ensure!(
        reaches_first_pod("192.0.2.9")?,
        "192.0.2.9 is not redirected to the first pod"
    );
    ensure!(
        !reaches_first_pod("192.0.2.1")?,
        "192.0.2.1 is redirected to the first pod"
    );
    chain.check(&one, &pod)
}

/// The number of tracked connections that a pod answers.
fn connections_to(chain: &Chain, pod: IpAddr) -> Result<usize> {
    let connections = conntrack(chain.node.space())?;
    Ok(connections.matches(&format!("src={pod} ")).count())
}

pub fn forwarded_connections_are_not_redirected() -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    chain.add(&portmap(&[(8080, 80, "tcp", "")], json!({})), &pod)?;
    // The same port of another host, reached through the node.
    let server = TcpEcho::start(chain.world.space(), socket_address("192.0.2.2", 8080)?)?;
    source_seen(other.pod.space(), server.address())?;
    let server = TcpEcho::start(other.pod.space(), SocketAddr::new(other.address(0)?, 8080))?;
    source_seen(chain.world.space(), server.address())?;
    Ok(())
}

pub fn source_address_follows_the_snat_options() -> Result {
    let gateway: IpAddr = "10.88.0.1".parse()?;
    for (changes, from_pod, from_world) in [
        (json!({}), Some(gateway), "192.0.2.2"),
        (json!({"markMasqBit": 3}), Some(gateway), "192.0.2.2"),
        (json!({"snat": false}), None, "192.0.2.2"),
        (json!({"masqAll": true}), Some(gateway), "10.88.0.1"),
        (
            json!({"backend": "iptables", "externalSetMarkChain": "KUBE-MARK-MASQ"}),
            Some(gateway),
            "192.0.2.2",
        ),
    ] {
        let chain = Chain::new()?;
        let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
        let _servers = serve(&pod, 80)?;
        let conf = portmap(&[(8080, 80, "tcp", "")], changes.clone());
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        let to = socket_address("192.0.2.1", 8080)?;
        assert_eq!(
            source_seen(chain.world.space(), to)?,
            from_world.parse::<IpAddr>()?,
            "{changes}"
        );
        match from_pod {
            Some(expected) => {
                assert_eq!(source_seen(other.pod.space(), to)?, expected, "{changes}")
            }
            None => ensure_fails(
                source_seen(chain.node.space(), socket_address("127.0.0.1", 8080)?),
                Failure::TimedOut,
            )
            .context("127.0.0.1 is reachable without snat")?,
        }
    }
    Ok(())
}

pub fn conditions_filter_connections() -> Result {
    let chain = Chain::new()?;
    sh(chain.world.space(), "ip address add 192.0.2.66/32 dev lo")?;
    let pod = chain.attach("pod")?;
    let _servers = serve(&pod, 80)?;
    let before = chain.snapshot()?;
    for condition in [
        json!(["ip", "saddr", "!=", "192.0.2.2/32"]),
        json!(["!", "-s", "192.0.2.2/32"]),
        json!(["ip", "saddr", "!=", "{ 198.51.100.0/24, 192.0.2.2 }"]),
        json!(["ip saddr {198.51.100.7,192.0.2.1}"]),
    ] {
        let conf = portmap(
            &[(8080, 80, "tcp", "")],
            json!({"conditionsV4": condition, "conditionsV6": ["ip6 saddr 2001:db8::2"]}),
        );
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        ensure_fails(
            source_seen(chain.world.space(), socket_address("192.0.2.1", 8080)?),
            Failure::Refused,
        )
        .context("the condition was ignored")?;
        source_seen(chain.world.space(), socket_address("2001:db8::1", 8080)?)?;
        source_seen(chain.node.space(), socket_address("192.0.2.1", 8080)?)?;
        chain.del(&conf, &pod)?;
        chain.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

pub fn port_in_use_is_rejected_with_its_owner() -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let conf = portmap(&[(8080, 80, "tcp", ""), (8081, 81, "udp", "")], json!({}));
    chain.add(&conf, &pod)?;
    let conflicting = portmap(&[(9000, 80, "tcp", ""), (8080, 80, "tcp", "")], json!({}));
    let (code, message) = chain.rejected_add(&conflicting, &other)?;
    ensure!(code == 7, "{code}");
    for part in ["8080/tcp", "container pod", "network lab"] {
        ensure!(message.contains(part), "{part:?} is not in {message:?}");
    }
    // Ports of another protocol or host address do not conflict.
    chain.add(
        &portmap(
            &[(8080, 80, "udp", ""), (8080, 80, "tcp", "127.0.0.1")],
            json!({}),
        ),
        &other,
    )?;
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    chain
        .add(
            &portmap(&[(8080, 80, "tcp", "")], json!({"name": "second"})),
            &other,
        )
        .map(drop)
}

pub fn pods_cannot_reach_the_loopback_address_of_the_host() -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let loopback_only = TcpEcho::start(chain.node.space(), socket_address("127.0.0.1", 7777)?)?;
    chain.add(&portmap(&[(8080, 80, "tcp", "")], json!({})), &pod)?;
    let open = chain
        .node
        .run(|| std::fs::read_to_string("/proc/sys/net/ipv4/conf/cbr0/route_localnet"))?;
    assert_eq!(open.trim(), "1");
    // A pod that sends packets for 127.0.0.1 to the host (CVE-2020-8558).
    sh(
        other.pod.space(),
        "ip link set lo down; ip address flush dev lo; echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet\n\
         ip route del local 127.0.0.0/8 table local 2>/dev/null || true\n\
         ip route del local 127.0.0.1 table local 2>/dev/null || true\n\
         ip route add 127.0.0.1/32 via 10.88.0.1 dev eth0",
    )?;
    ensure_fails(
        source_seen(other.pod.space(), loopback_only.address()),
        Failure::TimedOut,
    )
    .context("a pod reaches the host's 127.0.0.1")?;
    sh(
        chain.node.space(),
        "nft flush chain inet heddle_cni hostports_guard",
    )?;
    source_seen(other.pod.space(), loopback_only.address())
        .context("the chain is not what blocks the pod")?;
    // DEL does not reset a `route_localnet` that was set before ADD.
    let third = chain.attach("third")?;
    chain.del(&portmap(&[], json!({})), &pod)?;
    let key = "/proc/sys/net/ipv4/conf/cbr0/route_localnet";
    assert_eq!(chain.node.run(|| std::fs::read_to_string(key))?.trim(), "0");
    chain.node.run(|| std::fs::write(key, "1"))?;
    let conf = portmap(&[(8080, 80, "tcp", "")], json!({}));
    chain.add(&conf, &third)?;
    chain.del(&conf, &third)?;
    assert_eq!(chain.node.run(|| std::fs::read_to_string(key))?.trim(), "1");
    Ok(())
}

pub fn port_on_a_loopback_address_is_closed_to_other_machines() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let _servers = serve(&pod, 80)?;
    let conf = portmap(
        &[(8080, 80, "tcp", "127.0.0.1"), (8080, 80, "tcp", "::1")],
        json!({}),
    );
    chain.add(&conf, &pod)?;
    let (node, world) = (chain.node.space(), chain.world.space());
    sh(
        world,
        "ip address flush dev lo; sysctl -qw net.ipv4.conf.eth0.route_localnet=1
        ip route add 127.0.0.1 via 192.0.2.1; ip route add ::1 via 2001:db8::1",
    )?;
    let port = socket_address("127.0.0.1", 8080)?;
    source_seen(node, port)?;
    ensure_fails(source_seen(world, port), Failure::TimedOut)?;
    ensure_fails(
        source_seen(world, socket_address("::1", 8080)?),
        Failure::TimedOut,
    )?;

    // Without the chain's first rule, the port is open, and CHECK notices.
    let name = "inet heddle_cni hostports_prerouting";
    sh(
        node,
        &format!("nft 'flush chain {name}; add rule {name} fib daddr type local jump hostports'"),
    )?;
    source_seen(world, port).context("the rule is not what closes the port")?;
    ensure!(chain.check(&conf, &pod).is_err());
    Ok(())
}

/// A client of `localhost` tries ::1 first, and 127.0.0.1 only after a failure (netavark 790).
pub fn connection_to_the_ipv6_loopback_address_is_refused() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let _servers = serve(&pod, 80)?;
    let conf = portmap(&[(8080, 80, "tcp", "")], json!({}));
    chain.add(&conf, &pod)?;
    let node = chain.node.space();
    let loopback = socket_address("::1", 8080)?;
    ensure_fails(source_seen(node, loopback), Failure::Refused)
}

/// One client keeps its source port and keeps sending while the mapping is added, removed and added
/// for another pod.
pub fn udp_flows_follow_a_changed_mapping() -> Result {
    let chain = Chain::new()?;
    let (one, two) = (chain.attach("one")?, chain.attach("two")?);
    let udp = |pod: &Attached| -> Result<UdpEcho> {
        UdpEcho::start(pod.pod.space(), SocketAddr::new(pod.address(0)?, 53))
    };
    let _servers = (udp(&one)?, udp(&two)?);
    let client = chain
        .world
        .run(|| std::net::UdpSocket::bind("192.0.2.2:5555"))?;
    let other_client = chain
        .world
        .run(|| std::net::UdpSocket::bind("192.0.2.2:5556"))?;
    client.set_read_timeout(Some(std::time::Duration::from_secs(1)))?;
    let answered = || -> Result<bool> {
        client.send_to(b"hello", "192.0.2.1:5353")?;
        Ok(uninterrupted(|| client.recv(&mut [0; 64])).is_ok())
    };
    // A flow to the same port number that the mapping does not concern.
    other_client.send_to(b"x", SocketAddr::new(two.address(0)?, 5353))?;
    let tracked =
        |part: &str| -> Result<bool> { Ok(conntrack(chain.node.space())?.contains(part)) };
    let conf = portmap(&[(5353, 53, "udp", "")], json!({}));
    // Connections are tracked only while a rule uses their state.
    sh(
        chain.node.space(),
        "nft 'add table inet x; add chain inet x c { type filter hook prerouting priority 0; }; add rule inet x c ct state new counter'",
    )?;
    other_client.send_to(b"x", SocketAddr::new(two.address(0)?, 5353))?;
    ensure!(!answered()?, "the port answers before ADD");
    chain.add(&conf, &one)?;
    ensure!(answered()?, "the flow still ends at the host after ADD");
    ensure!(
        tracked("sport=5556")?,
        "an unrelated flow was removed from conntrack"
    );
    chain.del(&conf, &one)?;
    ensure!(
        !answered()?,
        "the flow still reaches the first pod after DEL"
    );
    chain.add(&conf, &two)?;
    ensure!(answered()?, "the flow does not reach the second pod");
    chain.del(&conf, &two)?;
    ensure!(
        tracked("sport=5556")?,
        "an unrelated flow was removed from conntrack"
    );
    Ok(())
}

pub fn sctp_ports_are_mapped() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    chain.add(&portmap(&[(9090, 90, "sctp", "")], json!({})), &pod)?;
    let _server = pod.pod.run(SctpServer::start)?;
    for host in ["192.0.2.1", "2001:db8::1"] {
        let to = socket_address(host, 9090)?;
        chain
            .world
            .run(|| exchange_sctp(to, Duration::from_secs(10)))
            .context(host)?;
    }
    Ok(())
}
