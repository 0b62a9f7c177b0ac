//! NetworkPolicies see the endpoint of a Service.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::probe::TcpEcho;
use lab::{Result, wait};
use serde_json::json;

use super::diagnosis::expect_output;
use super::slices::{ready, set_slices};
use super::testbed::{CLUSTER_IPS, NODE_PORT, PORT, TARGET_PORT, at, service};
use crate::network_policy::attempt::Outcome::{self, Connected, Refused};
use crate::network_policy::testbed::{Testbed, connect, policy};

fn expect(client: &Placed, to: SocketAddr, expected: Outcome) -> Result {
    wait::until(
        wait::TIMEOUT,
        &format!("{} to {to}", client.pod.name()),
        || {
            let outcome = connect(client.pod.space(), to)?;
            ensure!(outcome == expected, "{outcome:?}");
            Ok(())
        },
    )
}

pub fn policies_see_the_endpoint_without_br_netfilter() -> Result {
    policies_see_the_endpoint(0)
}

pub fn policies_see_the_endpoint_with_br_netfilter() -> Result {
    policies_see_the_endpoint(1)
}

fn policies_see_the_endpoint(br_netfilter: u8) -> Result {
    let bed = Testbed::with(24, "services = true")?;
    for member in &bed.members {
        let script = format!(
            "sysctl -qew net.bridge.bridge-nf-call-iptables={br_netfilter} net.bridge.bridge-nf-call-ip6tables={br_netfilter}"
        );
        sh(member.node.space(), &script)?;
    }
    let server = bed.add(0, "server", "app=server")?;
    let _echo = TcpEcho::start(server.pod.space(), at("::", TARGET_PORT))?;
    let allowed = [
        bed.add(0, "near", "app=client")?,
        bed.add(1, "far", "app=client")?,
    ];
    let refused = [
        bed.add(0, "stranger", "app=other")?,
        bed.add(1, "remote", "app=other")?,
    ];
    let app = |name| json!({"matchLabels": {"app": name}});
    let rule = |key: &str, name| json!([{key: [{"podSelector": app(name)}], "ports": [{"port": TARGET_PORT}]}]);
    let ingress = json!({"podSelector": app("server"), "ingress": rule("from", "client")});
    let egress = json!({"podSelector": app("client"), "policyTypes": ["Egress"], "egress": rule("to", "server")});
    bed.objects.set("networkpolicies", policy("in", &ingress));
    bed.objects.set("networkpolicies", policy("out", &egress));
    bed.objects.set(
        "services",
        service(&json!({"externalTrafficPolicy": "Local"})),
    );
    set_slices(&bed.objects, &[ready(&server.addresses, "n1")]);
    bed.wait_until_applied()?;
    for to in CLUSTER_IPS.map(|address| at(address, PORT)) {
        for client in allowed.iter().chain([&server]) {
            expect(client, to, Connected)?;
        }
        for client in &refused {
            expect(client, to, Refused)?;
        }
    }
    expect(&allowed[0], at("192.0.1.11", NODE_PORT), Connected)?;
    expect(&refused[0], at("192.0.1.11", NODE_PORT), Refused)?;

    let trace = |node: usize, arguments: &str, is_allowed: bool, texts: &[&str]| {
        let command = format!("policy trace {arguments}");
        expect_output(&bed.members[node], &command, is_allowed, texts).map(drop)
    };
    let texts = [
        "the Service default/web:TCP, with 1 endpoint",
        "(default/server): egress allowed by",
    ];
    trace(0, "default/near fd96::1 --port 80", true, &texts)?;
    trace(
        0,
        "default/server 10.96.0.1 --port 80",
        true,
        &["(default/server)"],
    )?;
    trace(
        0,
        "default/stranger 10.96.0.1 --port 80",
        false,
        &["no ingress rule"],
    )?;
    trace(
        0,
        "default/near 10.96.0.1 --port 81",
        false,
        &["has no such port"],
    )?;
    trace(
        0,
        "198.51.100.1 192.0.1.11 --port 30080",
        false,
        &["externalTrafficPolicy is Local", "no ingress rule"],
    )?;
    trace(
        1,
        "198.51.100.1 192.0.2.12 --port 30080",
        false,
        &["no endpoint on this node"],
    )
}
