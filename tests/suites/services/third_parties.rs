//! Hosts, connections and namespaces that a Service must not affect.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::NODES;
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};
use serde_json::json;

use super::slices::{ready, set_slices};
use super::testbed::{
    CLUSTER_IPS, NODE_PORT, PORT, TARGET_PORT, Testbed, at, expect_seen_as, service,
};

const ROUTER: &str = "192.0.1.1";
const OTHER_PORT: u16 = 2222;

/// The router has an address of the pool, one of the ServiceCIDR, a ClusterIP, and the API server.
pub fn unrelated_host_addresses_are_not_captured() -> Result {
    let [in_pool, unallocated, cluster_ip] = ["192.0.1.200", "10.96.0.9", "192.0.1.77"];
    let bed = Testbed::new(
        r#"external_ip_ranges = ["192.0.1.1/32"]
load_balancer.pools = [{name = "lan", addresses = ["192.0.1.200/30"]}]"#,
    )?;
    let router = bed.cluster.fabric.space();
    for address in [in_pool, unallocated, cluster_ip] {
        sh(router, &format!("ip address add {address}/32 dev sw1"))?;
    }
    let _server = TcpEcho::start(router, at("0.0.0.0", OTHER_PORT))?;
    let mut web = service(
        &json!({"type": "LoadBalancer", "clusterIPs": [cluster_ip], "externalIPs": [ROUTER], "ports": [{"port": 8000}]}),
    );
    web["status"] = json!({"loadBalancer": {"ingress": [{"ip": in_pool}]}});
    bed.objects.set("services", web);
    bed.wait_for_element("set frontends4", in_pool, true)?;
    for client in [bed.node(0), bed.pod(0)] {
        for address in [in_pool, unallocated, cluster_ip] {
            exchange(client, at(address, OTHER_PORT), b"x")?;
        }
    }
    bed.node(0)
        .run(|| std::net::TcpStream::connect(at(ROUTER, 8000)))?;
    bed.wait_for_event("web", "AddressConflict", "belongs to an API server")?;
    bed.wait_for_event("web", "AddressConflict", &format!("answers for {in_pool}"))
}

/// n1 forwards only the replies of an endpoint on n2, so its connection tracking finds them
/// invalid.
pub fn replies_of_pods_may_take_another_way() -> Result {
    const CLIENT: &str = "198.51.100.7";
    let bed = Testbed::new("")?;
    bed.set_endpoints(&[1]);
    bed.objects.set("services", service(&json!({})));
    let (router, pod) = (bed.cluster.fabric.space(), bed.pods[1].addresses[0]);
    bed.wait_for_element("map endpoints4", &pod.to_string(), true)?;
    sh(
        router,
        &format!(
            "ip address add {CLIENT}/32 dev lo && ip route add {pod} via {} src {CLIENT}",
            NODES[1].1[0]
        ),
    )?;
    sh(
        bed.node(1),
        &format!(
            "sysctl -w net.ipv4.conf.eth0.accept_redirects=0 && ip route add {CLIENT} via {}",
            NODES[0].1[0]
        ),
    )?;
    expect_seen_as(
        router,
        SocketAddr::new(pod, TARGET_PORT),
        Some(CLIENT.parse()?),
    )
}

/// Neither the client nor the endpoint is a pod.
pub fn only_our_translations_pass_a_forward_policy_of_drop() -> Result {
    let bed = Testbed::new("")?;
    let (router, [n1, n2]) = (bed.cluster.fabric.space(), [NODES[0].1, NODES[1].1]);
    let _server = TcpEcho::start(bed.node(1), at("::", TARGET_PORT))?;
    set_slices(
        &bed.objects,
        &[ready(&[n2[0].parse()?, n2[1].parse()?], "n2")],
    );
    bed.objects.set("services", service(&json!({})));
    sh(bed.node(0), &format!(
        "iptables-nft -t nat -A PREROUTING -p tcp --dport {OTHER_PORT} -j DNAT --to {}:{TARGET_PORT} &&
         iptables-nft -t nat -A POSTROUTING -p tcp --dport {TARGET_PORT} -j MASQUERADE", n2[0]))?;
    expect_seen_as(router, at(n1[0], OTHER_PORT), None)?;
    sh(
        bed.node(0),
        "iptables-nft -P FORWARD DROP && ip6tables-nft -P FORWARD DROP",
    )?;
    for address in n1 {
        expect_seen_as(router, at(address, NODE_PORT), None)?;
    }
    let rules = sh(bed.node(0), "iptables-nft -S FORWARD")?;
    ensure!(
        rules.contains("-m connmark --mark 0x1000/0x1000"),
        "{rules}"
    );
    ensure_fails(
        exchange(router, at(n1[0], OTHER_PORT), b"x"),
        Failure::TimedOut,
    )
}

/// The admitted Service needs several transactions.
pub fn namespace_above_its_budget_loses_its_largest_service() -> Result {
    let bed = Testbed::new("max_service_elements_per_namespace = 10000")?;
    for (name, address, count) in [("larger", "10.96.1.1", 2500), ("large", "10.96.1.2", 2000)] {
        let ports: Vec<_> = (1..=count).map(|port| json!({"port": port})).collect();
        bed.objects.set("services", json!({"metadata": {"namespace": "tenant", "name": name}, "spec": {"clusterIP": address, "ports": ports}}));
    }
    bed.set_endpoints(&[1]);
    bed.objects.set("services", service(&json!({})));
    expect_seen_as(
        bed.pod(0),
        at(CLUSTER_IPS[0], PORT),
        Some(bed.pods[0].addresses[0]),
    )?;
    bed.wait_for_event("larger", "NotServed", "exceeds its budget")?;
    wait::until(wait::TIMEOUT, "the frontends of the tenant", || {
        let listing = bed.listing("set frontends4")?;
        let counts = ["10.96.1.1 ", "10.96.1.2 "].map(|address| listing.matches(address).count());
        ensure!(counts == [0, 2000], "{counts:?}");
        Ok(())
    })
}

/// As after Multus' annotation `default-route`. The client is a pod of another node.
pub fn pod_with_another_default_route_is_reached() -> Result {
    let bed = Testbed::new("")?;
    bed.set_endpoints(&[2]);
    bed.objects.set("services", service(&json!({})));
    sh(
        bed.pod(2),
        "ip link add net1 up type veth peer name lan; ip link set lan up
         ip route replace default dev net1; ip -6 route replace default dev net1",
    )?;
    for (family, cluster_ip) in CLUSTER_IPS.into_iter().enumerate() {
        let client = Some(bed.pods[0].addresses[family]);
        let pod = SocketAddr::new(bed.pods[2].addresses[family], TARGET_PORT);
        expect_seen_as(bed.pod(0), pod, client)?;
        expect_seen_as(bed.pod(0), at(cluster_ip, PORT), client)?;
    }
    Ok(())
}
