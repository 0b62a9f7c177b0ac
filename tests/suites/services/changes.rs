//! Endpoints that come and go.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange, uninterrupted};
use lab::{Result, Space, wait};
use netlink::conntrack;
use serde_json::json;

use super::testbed::{CLUSTER_IPS, PORT, TARGET_PORT, Testbed, at, expect_seen_as, service};

/// The endpoint to which n1 has translated a flow.
pub fn endpoint_of(
    bed: &Testbed,
    protocol: u8,
    from: SocketAddr,
    to: SocketAddr,
) -> Result<IpAddr> {
    let packet = conntrack::Tuple {
        source: from.ip(),
        source_port: from.port(),
        destination: to.ip(),
        destination_port: to.port(),
    };
    let entry = bed
        .node(0)
        .run(|| conntrack::Handle::new()?.connection(protocol, &packet))?;
    Ok(entry.context("no conntrack entry")?.reply.source)
}

/// The endpoint of a new connection through n1.
pub fn next_endpoint(bed: &Testbed, client: &Space, to: SocketAddr) -> Result<IpAddr> {
    endpoint_of(bed, 6, exchange(client, to, b"x")?.local, to)
}

/// Five endpoints leave three of eight slots empty. The bounds are eight standard deviations.
pub fn endpoints_get_equal_shares_and_changes_fail_no_connection() -> Result {
    let bed = Testbed::new("")?;
    let to = at(CLUSTER_IPS[0], PORT);
    let addresses: Vec<IpAddr> = (1..=9).map(|host| [198, 51, 100, host].into()).collect();
    sh(
        bed.cluster.fabric.space(),
        "ip route add local 198.51.100.0/24 dev lo",
    )?;
    let _echo = TcpEcho::start(bed.cluster.fabric.space(), at("0.0.0.0", TARGET_PORT))?;
    let set = |addresses: &[IpAddr]| {
        let endpoints: Vec<_> = addresses
            .iter()
            .map(|address| json!({"addresses": [address]}))
            .collect();
        bed.objects.set("endpointslices", json!({
            "metadata": {"namespace": "default", "name": "s", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "ports": [{"name": "TCP", "port": TARGET_PORT}], "endpoints": endpoints,
        }));
    };
    set(&addresses[..5]);
    bed.objects.set("services", service(&json!({})));
    expect_seen_as(bed.pod(0), to, None)?;
    let mut counts = BTreeMap::<IpAddr, u32>::new();
    for _ in 0..1000 {
        *counts
            .entry(next_endpoint(&bed, bed.pod(0), to)?)
            .or_default() += 1;
    }
    ensure!(
        counts.len() == 5 && counts.values().all(|count| (100..=300).contains(count)),
        "{counts:?}"
    );

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let client = scope.spawn(|| -> Result {
            while !is_done.load(Ordering::Relaxed) {
                exchange(bed.pod(0), to, b"x")?;
                thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        });
        for step in 0..200 {
            set(&addresses[step % 4..=step % 4 + step % 6]);
            thread::sleep(Duration::from_millis(5));
        }
        is_done.store(true, Ordering::Relaxed);
        client.join().unwrap()
    })
}

pub fn udp_flows_and_affinities_end_with_their_endpoint() -> Result {
    let bed = Testbed::new("external_ip_ranges = ['203.0.113.0/24', '2001:db8::/32']")?;
    let sticky = |seconds: u32| {
        service(
            &json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}}),
        )
    };
    for (family, address) in ["203.0.113.1", "2001:db8::1"].into_iter().enumerate() {
        let to = at(address, PORT);
        let socket = bed
            .pod(0)
            .run(|| UdpSocket::bind((bed.pods[0].addresses[family], 0)))?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let expect_flow_to = |node: usize| {
            wait::until(wait::TIMEOUT, "an echo of the endpoint", || {
                socket.send_to(b"x", to)?;
                uninterrupted(|| socket.recv(&mut [0]))?;
                let endpoint = endpoint_of(&bed, 17, socket.local_addr()?, to)?;
                ensure!(endpoint == bed.pods[node].addresses[family], "{endpoint}");
                Ok(())
            })
        };
        // The flow is older than its frontend.
        socket.send_to(b"x", to)?;
        let mut object = sticky(600);
        object["spec"]["externalIPs"] = json!([address]);
        bed.objects.set("services", object);
        bed.set_endpoints(&[1]);
        expect_flow_to(1)?;
        let to = at(CLUSTER_IPS[family], PORT);
        let [second, third] = [1, 2].map(|node| bed.pods[node].addresses[family]);
        assert_eq!(next_endpoint(&bed, bed.pod(0), to)?, second);

        bed.set_endpoints(&[1, 2]);
        bed.wait_for_element(
            ["map endpoints4", "map endpoints6"][family],
            &third.to_string(),
            true,
        )?;
        for _ in 0..20 {
            assert_eq!(next_endpoint(&bed, bed.pod(0), to)?, second);
        }
        bed.set_endpoints(&[2]);
        expect_flow_to(2)?;
        assert_eq!(next_endpoint(&bed, bed.pod(0), to)?, third);
    }
    bed.objects.set("services", sticky(1));
    wait::until(wait::TIMEOUT, "the new timeout", || {
        next_endpoint(&bed, bed.pod(0), at(CLUSTER_IPS[1], PORT))?;
        ensure!(bed.listing("chain affinity")?.contains("timeout 1s"));
        Ok(())
    })?;
    next_endpoint(&bed, bed.pod(0), at(CLUSTER_IPS[1], PORT))?;
    bed.wait_for_element("map affinity6", "elements", false)
}
