//! Today's programs open the journals of Kubernetes' objects, and the addresses of the DNS Service.
//! The API server does not run. `state` and `feature_state` have the journals of NetworkPolicies
//! and Services.
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::probe::dns::Client;
use lab::probe::{TcpEcho, http_request};
use lab::{Pod, Result, wait};
use serde_json::Value;

use super::release::Release;
use super::state::{start_from_files, start_with_recorded_pod};
use super::testbed::TIMEOUT;
use super::usage::{DOMAIN, DOMAIN_ADDRESS, LAYER2_ADDRESS, RESOLVER, serve_domain};
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::connect;

/// The NetworkPolicy of the pod refuses each connection that the ClusterNetworkPolicy does not
/// accept. Only the journal of the Nodes has the label of n2, and only `resolvers.json` the trusted
/// resolver.
pub fn cluster_policies_nodes_and_domain_resolvers_are_loaded() -> Result {
    Release::each_with("domains", |release| {
        let (testbed, pod) = start_with_recorded_pod("domains", release)?;
        let node = SocketAddr::from(([192, 0, 1, 12], 80));
        let _server = TcpEcho::start(testbed.second.node.space(), node)?;
        wait_for_outcome(&pod, node, Outcome::Connected)?;

        let (_resolver, host) = serve_domain(testbed.fabric.space())?;
        wait_for_outcome(&pod, host.address(), Outcome::Refused)?;
        let client = Client::new(pod.space(), RESOLVER.parse()?)?;
        wait::until(TIMEOUT, "connection after the answer", || {
            ensure!(client.resolve(DOMAIN)? == [DOMAIN_ADDRESS]);
            expect_outcome(&pod, host.address(), Outcome::Connected)
        })
        .with_context(|| testbed.first.log())
    })
}

/// No Service has these addresses, so only the ServiceCIDR distinguishes them.
pub fn service_cidrs_are_loaded() -> Result {
    Release::each_with("services/var/lib/heddle/servicecidrs.jsonl", |release| {
        let testbed = start_from_files("services", release)?;
        for (address, is_inside) in [("10.96.0.99", true), ("10.97.0.99", false)] {
            let head = format!("GET /services/at/{address} HTTP/1.1\r\nHost: localhost");
            let request = || http_request(UnixStream::connect("/run/heddle/heddle.sock")?, &head);
            wait::until(TIMEOUT, address, || {
                let response = testbed.first.node.run(request)?;
                let expected = format!("\"is_in_service_cidr\":{is_inside}");
                ensure!(response.contains(&expected), "{response}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

/// Only the journal has the Service's annotation and selector.
pub fn egress_services_are_loaded() -> Result {
    Release::each_with("egress", |release| {
        let (testbed, _pod) = start_with_recorded_pod("egress", release)?;
        let is_restored = |status: &Value| {
            let service = &status["egress"][0];
            service["name"] == "default/web"
                && service["egress_addresses"][0]["address"] == LAYER2_ADDRESS
        };
        testbed.first.wait_for("the Service", is_restored)?;
        let [pod_address, _]: [String; 2] =
            serde_json::from_value(release.json("egress/addresses.json")?)?;
        wait::until(TIMEOUT, "the selected pod", || {
            let table = sh(
                testbed.first.node.space(),
                "nft list table inet heddle_egress",
            )?;
            ensure!(table.contains(&pod_address), "{table}");
            Ok(())
        })
    })
}

fn wait_for_outcome(pod: &Pod, to: SocketAddr, expected: Outcome) -> Result {
    wait::until(TIMEOUT, &format!("{expected:?} to {to}"), || {
        expect_outcome(pod, to, expected)
    })
}

fn expect_outcome(pod: &Pod, to: SocketAddr, expected: Outcome) -> Result {
    let outcome = connect(pod.space(), to)?;
    ensure!(outcome == expected, "{to}: {outcome:?}");
    Ok(())
}
