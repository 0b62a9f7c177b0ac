//! Who reaches which frontend, and with which source address.
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::probe::{exchange_datagram, http_request, uninterrupted};
use lab::{Result, Space, wait};
use serde_json::json;

use super::testbed::{CLUSTER_IPS, NODE_PORT, PORT, Testbed, at, expect_seen_as, service};

const BALANCER_IPS: [&str; 2] = ["203.0.113.1", "2001:db8::1"];
const ROUTER: [&str; 2] = ["192.0.1.1", "fd00:1::1"];
const N1: [&str; 2] = ["192.0.1.11", "fd00:1::11"];

pub fn cluster_ips_work_without_br_netfilter() -> Result {
    cluster_ips_work(0)
}

pub fn cluster_ips_work_with_br_netfilter() -> Result {
    cluster_ips_work(1)
}

/// The endpoint is on n1. The clients are a pod beside it, pods behind a direct path and VXLAN, the
/// nodes, and the endpoint itself.
fn cluster_ips_work(br_netfilter: u8) -> Result {
    let bed = Testbed::new("")?;
    for node in 0..3 {
        sh(
            bed.node(node),
            &format!(
                "sysctl -qew net.bridge.bridge-nf-call-iptables={br_netfilter} net.bridge.bridge-nf-call-ip6tables={br_netfilter}"
            ),
        )?;
    }
    let neighbour = bed.cluster.members[0].add_pod("neighbour")?;
    bed.objects.set("services", service(&json!({})));
    bed.set_endpoints(&[0]);
    for (family, address) in CLUSTER_IPS.into_iter().enumerate() {
        let to = at(address, PORT);
        for client in [&neighbour, &bed.pods[1], &bed.pods[2]] {
            expect_seen_as(client.pod.space(), to, Some(client.addresses[family]))?;
            exchange_datagram(client.pod.space(), to, b"x")?;
        }
        for client in [bed.node(0), bed.node(2), bed.pod(0)] {
            expect_seen_as(client, to, None)?;
        }
    }
    Ok(())
}

fn connect(client: &Space, to: SocketAddr) -> Option<ErrorKind> {
    client.run(|| {
        TcpStream::connect_timeout(&to, Duration::from_millis(300))
            .err()
            .map(|error| error.kind())
    })
}

fn expect_error(client: &Space, to: SocketAddr, expected: ErrorKind) -> Result {
    wait::until(wait::TIMEOUT, &format!("{expected} for {to}"), || {
        let error = connect(client, to);
        ensure!(error == Some(expected), "{error:?}");
        Ok(())
    })
}

fn expect_health(bed: &Testbed, port: u16, expected: &[&str]) -> Result {
    wait::until(wait::TIMEOUT, "the health check", || {
        let response = bed.cluster.fabric.space().run(|| {
            http_request(
                TcpStream::connect(at(N1[0], port))?,
                "GET /healthz HTTP/1.1\r\nHost: n1",
            )
        })?;
        ensure!(
            expected.iter().all(|text| response.contains(text)),
            "{response}"
        );
        Ok(())
    })
}

pub fn external_addresses_follow_policies_and_source_ranges() -> Result {
    let bed = Testbed::new("")?;
    let outside = bed.cluster.fabric.space();
    let set = |policy: &str, ranges: &[&str]| {
        let mut object = service(&json!({
            "type": "LoadBalancer", "externalTrafficPolicy": policy, "healthCheckNodePort": 31_000, "loadBalancerSourceRanges": ranges,
        }));
        object["status"] =
            json!({"loadBalancer": {"ingress": BALANCER_IPS.map(|ip| json!({"ip": ip}))}});
        bed.objects.set("services", object);
    };
    for (address, node) in BALANCER_IPS.iter().zip(N1) {
        sh(outside, &format!("ip route add {address} via {node}"))?;
    }
    let frontends = |family: usize| [at(BALANCER_IPS[family], PORT), at(N1[family], NODE_PORT)];
    set("Cluster", &[]);
    bed.set_endpoints(&[2]);
    for to in (0..2).flat_map(frontends) {
        expect_seen_as(outside, to, None)?;
    }
    expect_health(&bed, 10_256, &["200 OK", "lastUpdated"])?;

    set("Local", &[]);
    expect_health(&bed, 31_000, &["503 ", "weight: 0"])?;
    for (family, address) in BALANCER_IPS.into_iter().enumerate() {
        expect_error(outside, at(address, PORT), ErrorKind::TimedOut)?;
        expect_seen_as(
            bed.pod(0),
            at(address, PORT),
            Some(bed.pods[0].addresses[family]),
        )?;
        expect_seen_as(bed.node(0), at(address, PORT), None)?;
    }
    bed.set_endpoints(&[0, 2]);
    expect_health(&bed, 31_000, &["200 OK", "weight: 1"])?;

    set("Local", &["198.51.100.0/24", "2001:db8:9::/48"]);
    for (family, address) in BALANCER_IPS.into_iter().enumerate() {
        expect_error(outside, at(address, PORT), ErrorKind::TimedOut)?;
        expect_seen_as(
            outside,
            at(N1[family], NODE_PORT),
            Some(ROUTER[family].parse()?),
        )?;
    }
    set(
        "Local",
        &["198.51.100.0/24", " 192.0.1.0/29", "fd00:1::/125"],
    );
    for (address, client) in BALANCER_IPS.into_iter().zip(ROUTER) {
        expect_seen_as(outside, at(address, PORT), Some(client.parse()?))?;
    }
    bed.objects.delete("services", "default/web");
    expect_error(outside, at(N1[0], 31_000), ErrorKind::ConnectionRefused)
}

pub fn missing_endpoints_and_addresses_are_refused() -> Result {
    let bed = Testbed::new("")?;
    bed.objects
        .set("services", service(&json!({"externalIPs": [N1[0]]})));
    for client in [bed.pod(0), bed.node(0)] {
        for address in CLUSTER_IPS {
            expect_error(client, at(address, PORT), ErrorKind::ConnectionRefused)?;
            expect_error(client, at(address, PORT + 1), ErrorKind::ConnectionRefused)?;
        }
    }
    let socket = bed.pod(0).run(|| UdpSocket::bind("0.0.0.0:0"))?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.connect(at(CLUSTER_IPS[0], PORT))?;
    // The kernel limits the rate of these errors.
    wait::until(wait::TIMEOUT, "an ICMP error", || {
        let error = socket
            .send(b"x")
            .and_then(|_| uninterrupted(|| socket.recv(&mut [0])))
            .unwrap_err();
        ensure!(error.kind() == ErrorKind::ConnectionRefused, error);
        Ok(())
    })?;
    let events = bed.cluster.members[0].heddle("events --json").ok()?;
    ensure!(
        events.contains("Service default/web") && events.contains("outside the allowed ranges"),
        "{events}"
    );
    Ok(())
}
