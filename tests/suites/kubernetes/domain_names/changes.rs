//! Policies that change, and addresses that come and go, beside an open connection.
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::probe::{echo_byte, exchange, open_echo};
use lab::{Result, Space};
use serde_json::json;

use super::site::{PORT, Site, accept, policy};
use crate::fixture;
use crate::refusal::expect_refused;
use crate::shared_cluster::TIMEOUT;

/// More addresses than a pod keeps.
const ROTATING: u32 = 3_000;

pub fn policy_changes_keep_allowed_connections() -> Result {
    fixture::consume(|cluster| {
        let site = Site::start(cluster, &[accept(&["*.git.test", "*.old.test"])], "")?;
        let pod = &site.pods[0];
        let at = |network, host| SocketAddr::from(([198, network, 0, host], PORT));
        let reach = |address| exchange(&pod.space, address, b"x").map(drop);
        let open = open_echo(&pod.space, at(18, 0))?;

        let node = cluster.kubernetes.worker(&pod.node).node().space();
        let before = queued_packets(node)?;
        (0..100).try_for_each(|_| echo_byte(&open))?;
        ensure!(
            before > 0 && queued_packets(node)? == before,
            "other packets than answers are queued"
        );

        // A second policy allows the same addresses, by the name and by their network.
        let networks = json!({"action": "Accept", "to": [{"networks": ["198.18.0.0/24"]}]});
        site.apply(&policy("twin", &[accept(&["*.git.test"]), networks]))?;
        Kubectl::retry(TIMEOUT, "the second policy", || reach(at(18, 255)))?;
        site.connect(pod, 2, "18.git.test", 2)?;
        site.kubectl.run("delete clusternetworkpolicy twin")?;
        Kubectl::retry(TIMEOUT, "its end", || {
            expect_refused(&pod.space, at(18, 255))
        })?;
        reach(at(18, 1)).context("without the second policy")?;

        site.connect(pod, 1, "19.old.test", 1)?;
        site.connect(pod, 2, "18.git.test", 2)?;
        site.apply(&policy("git", &[accept(&["*.git.test"])]))?;
        Kubectl::retry(TIMEOUT, "the removed name", || {
            site.connect(pod, 1, "19.old.test", 0)
        })?;
        reach(at(18, 1)).context("the name that remains")?;

        site.connect(pod, ROTATING, "19.git.test", ROTATING)?;
        echo_byte(&open).context("the open connection")
    })
}

/// The number of the last packet in the only netfilter queue of a node.
fn queued_packets(node: &Space) -> Result<u64> {
    let queue = sh(node, "cat /proc/net/netfilter/nfnetlink_queue")?;
    let number = queue.split_whitespace().nth(7).context(queue.clone())?;
    Ok(number.parse()?)
}
