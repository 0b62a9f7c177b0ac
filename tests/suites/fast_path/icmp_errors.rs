//! A node that forwards packets between two of its pods still sends them ICMP errors.
//!
//! The kernel wants to send a redirect for a packet that leaves on the link on which it has
//! arrived. Redirects and errors share one rate limit for each address, so the cases keep the
//! default limits, and each one uses new pods.
use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::kubernetes::FakeObjects;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::UdpEcho;
use serde_json::json;

use crate::fast_path::traffic::{
    BusyFlow, NewFlows, RoundTrips, ensure_no_redirects, start_cluster,
    wait_until_redirects_are_off,
};

const PORT: u16 = 53;
/// An address of each family, for a Service whose port [`PORT`] has an endpoint, and whose
/// [`REJECTED_PORT`] has none.
const SERVICE: [&str; 2] = ["10.96.0.10", "fd96::10"];
const REJECTED_PORT: u16 = 80;
/// More than the burst of the rate limit, which is six (`XRLIM_BURST_FACTOR` in
/// net/ipv4/inetpeer.c).
const QUERIES: usize = 20;
/// Fewer than that burst.
const ERRORS: usize = 3;

/// With NetworkPolicies, the pods of a node reach each other through their gateway.
pub fn local_traffic_with_policies_does_not_suppress_errors() -> Result {
    let objects = FakeObjects::default();
    objects.set("namespaces", json!({"metadata": {"name": "default"}}));
    let (mut cluster, _server) = Cluster::on_kubernetes("network_policy = true", &objects, |_| {})?;
    cluster.start()?;
    cluster.ready()?;
    let member = &cluster.members[0];
    let add_pod = |name: &str| {
        let metadata = json!({"name": name, "namespace": "default", "uid": name});
        objects.set(
            "pods",
            json!({"metadata": metadata, "spec": {"nodeName": "n1"}}),
        );
        member.add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_UID={name}"))
    };
    let client = add_pod("client")?;
    let server = add_pod("server")?;
    wait_until_redirects_are_off(&member.node)?;
    reject_port(member)?;
    for (address, service) in server.addresses.iter().zip(SERVICE) {
        let echo = UdpEcho::start(server.pod.space(), (*address, PORT).into())?;
        expect_errors_after_queries(&client, echo.address(), service.parse()?)?;
    }
    ensure_no_redirects(&member.node)
}

/// With br_netfilter the node bridges the translated packets. Without it the node routes them, and
/// must masquerade them to see the replies.
///
/// Routed packets may use up the errors of IPv6, whose limit the daemon lifts only with
/// `network_policy` or `services`.
pub fn local_service_traffic_does_not_suppress_errors() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let _load = BusyFlow::start(member, &pods[0], &pods[2])?;
    wait_until_redirects_are_off(&member.node)?;
    reject_port(member)?;
    for (name, bridge_netfilter, source_nat) in
        [("bridged", 1, "accept"), ("routed", 0, "masquerade")]
    {
        let client = member.add_pod(&format!("{name}-client"))?;
        let server = member.add_pod(&format!("{name}-server"))?;
        let [ipv4, ipv6] = server.addresses[..] else {
            anyhow::bail!("{server:?} lacks an address");
        };
        let script = format!(
            "sysctl -qw net.bridge.bridge-nf-call-iptables={bridge_netfilter} net.bridge.bridge-nf-call-ip6tables={bridge_netfilter}
            nft 'table inet service {{
                chain in {{ type nat hook prerouting priority dstnat; udp dport {PORT} dnat ip to {ipv4}; udp dport {PORT} dnat ip6 to {ipv6}; }}
                chain out {{ type nat hook postrouting priority srcnat - 1; udp dport {PORT} {source_nat}; }}; }}'"
        );
        sh(member.node.space(), &script)?;
        for (address, service) in server.addresses.iter().zip(SERVICE) {
            if address.is_ipv6() && bridge_netfilter == 0 {
                continue;
            }
            let _echo = UdpEcho::start(server.pod.space(), (*address, PORT).into())?;
            let service: IpAddr = service.parse()?;
            expect_errors_after_queries(&client, (service, PORT).into(), service).context(name)?;
        }
        sh(member.node.space(), "nft delete table inet service")?;
    }
    ensure_no_redirects(&member.node)
}

/// Adds the rule with which kube-proxy refuses a Service without endpoints.
fn reject_port(member: &Member) -> Result {
    let script = format!(
        "nft 'table inet refusal {{ chain c {{ type filter hook forward priority -10; udp dport {REJECTED_PORT} reject; }}; }}'"
    );
    sh(member.node.space(), &script).map(drop)
}

/// Each rejected datagram is sent once, so an error that the rate limit suppresses ends in a
/// timeout.
fn expect_errors_after_queries(client: &Placed, neighbour: SocketAddr, service: IpAddr) -> Result {
    let queries = NewFlows(&client.pod, neighbour);
    let rejected = NewFlows(&client.pod, (service, REJECTED_PORT).into());
    for number in 1..=ERRORS {
        for _ in 0..QUERIES {
            queries.round_trip(b"query")?;
        }
        ensure_fails(rejected.round_trip(b"rejected"), Failure::Refused)
            .with_context(|| format!("error {number}, after queries to {neighbour}"))?;
    }
    Ok(())
}
