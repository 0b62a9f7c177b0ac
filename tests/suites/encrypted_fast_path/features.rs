//! What decides on the slow path also decides for offloaded connections through WireGuard.
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::probe::{Capture, UdpEcho};
use lab::{Result, wait};
use nix::errno::Errno;
use serde_json::json;

use super::{REQUIRED, start_pair};
use crate::encryption::expect_encrypted;
use crate::fast_path::traffic::{Flow, ROUND_TRIPS, RoundTrips, Streams, TIMEOUT};
use crate::network_policy::testbed::{self as policies, policy};
use crate::networks::containers::Containers;
use crate::services::testbed::{self as services, CLUSTER_IPS, PORT, at, service};

/// The time after which a packet counts as dropped.
const SILENCE: Duration = Duration::from_millis(500);

pub fn host_rules_and_a_smaller_mtu_apply() -> Result {
    let (cluster, pods) = start_pair(REQUIRED)?;
    let (member, target) = (&cluster.members[0], pods[1].addresses[0]);
    let node = member.node.space();
    let echo = UdpEcho::start(pods[1].pod.space(), (target, 0).into())?;
    let set_rule = |rule: &str| {
        let chain = format!("chain c {{ type filter hook forward priority 0; {rule} }}");
        let script = format!(
            "nft 'table inet host; delete table inet host; table inet host {{ {chain}; }}'"
        );
        sh(node, &script)
    };

    let flow = Flow::new(&pods[0].pod, echo.address())?;
    flow.wait_until_fast(&member.node)?;
    set_rule("oifname \"wg.heddle\" ip dscp set cs1;")?;
    flow.wait_for_obstacle(member, "inet host")?;
    set_rule("")?;
    flow.wait_until_fast(&member.node)?;
    set_rule("iifname \"wg.heddle\" drop;")?;
    wait_for_silence(&flow)?;
    set_rule("")?;

    let flow = Flow::new(&pods[0].pod, echo.address())?;
    flow.wait_until_fast(&member.node)?;
    // The first datagram is fragmented.
    for length in [4000, 1400, 1400, 1400] {
        flow.round_trip(&vec![7; length])?;
    }
    // The daemon lowers the MTU of the tunnels with the uplink's.
    sh(node, "ip link set eth0 mtu 1400")?;
    wait::until(TIMEOUT, "ICMP error for the MTU", || {
        let sent = (0..50).try_for_each(|_| flow.0.send(&[7; 1400]).map(drop));
        let errno = sent.as_ref().err().and_then(std::io::Error::raw_os_error);
        ensure!(errno == Some(Errno::EMSGSIZE as i32), "{sent:?}");
        Ok(())
    })?;
    Flow::new(&pods[0].pod, echo.address())?.wait_until_fast(&member.node)
}

/// The first packet after the policy has been applied is refused.
pub fn new_policy_ends_connections() -> Result {
    let testbed = policies::Testbed::with(24, REQUIRED)?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(1, "client", "app=client")?;
    let select = |app: &str| json!({"podSelector": {"matchLabels": {"app": app}}});
    let allow = |app: &str| {
        let mut spec = select("server");
        spec["ingress"] = json!([{"from": [select(app)]}]);
        testbed.objects.set("networkpolicies", policy("p", &spec));
        testbed.wait_until_applied()
    };
    for address in &server.addresses {
        allow("client")?;
        let echo = UdpEcho::start(server.pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&client.pod, echo.address())?;
        let streams = Streams::open(&client.pod, echo.address(), &server.pod, echo.address())?;
        for member in &testbed.members {
            streams.wait_until_fast(&member.node)?;
            flow.wait_until_fast(&member.node)?;
        }
        allow("friend")?;
        ensure_fails(flow.round_trip(b"x"), Failure::Unreachable).context(*address)?;
        streams.0[1].set_read_timeout(Some(SILENCE))?;
        ensure!(
            streams.round_trip(b"x").is_err(),
            "TCP to {address} continues"
        );
    }
    Ok(())
}

/// The endpoint is on another node, and is then replaced under an offloaded UDP connection.
pub fn services_follow_their_endpoints() -> Result {
    let bed = services::Testbed::new(REQUIRED)?;
    let members = &bed.cluster.members;
    bed.objects.set("services", service(&json!({})));
    let capture = Capture::start(bed.cluster.fabric.space(), Some("n1"))?;
    for (family, address) in CLUSTER_IPS.into_iter().enumerate() {
        let to = at(address, PORT);
        let flow = Flow::new(&bed.pods[0].pod, to)?;
        flow.0.set_read_timeout(Some(TIMEOUT / 4))?;
        for endpoint in [2, 1] {
            bed.set_endpoints(&[endpoint]);
            let map = ["map endpoints4", "map endpoints6"][family];
            let pod = bed.pods[endpoint].addresses[family];
            bed.wait_for_element(map, &pod.to_string(), true)?;
            let node = &members[endpoint].node;
            // A reply can be lost when the conntrack entry of the old endpoint is deleted.
            wait::until(TIMEOUT, "packets for the endpoint", || {
                let [received, _] = flow.counted_frames(node, "wg.heddle")?;
                ensure!(received >= ROUND_TRIPS, "{received} packets");
                Ok(())
            })?;
            flow.wait_until_fast(node)?;
            flow.wait_until_fast(&members[0].node)?;
        }
    }
    expect_encrypted(capture, "Services")
}

pub fn leaving_a_network_ends_connections() -> Result {
    let (cluster, _pods) = start_pair(&format!("{REQUIRED}\nnames = true"))?;
    let mut all = Containers::default();
    all.connect(&cluster.members[0], "app", "front")?;
    all.connect(&cluster.members[0], "app", "store")?;
    all.connect(&cluster.members[1], "db", "store")?;
    all.wait_for_matrix()?;
    let echo = UdpEcho::start(all["db"].space(), (all["db"].ipv4(), 0).into())?;
    // The connection has the address of the interface that stays.
    let flow = Flow::new(&all["app"].pod, echo.address())?;
    for member in &cluster.members {
        flow.wait_until_fast(&member.node)?;
    }
    all.disconnect("app", "store")?;
    wait_for_silence(&flow)?;
    all.wait_for_matrix()
}

/// Keeps the connection busy until its packets are dropped.
fn wait_for_silence(flow: &Flow) -> Result {
    flow.0.set_read_timeout(Some(SILENCE))?;
    wait::until(TIMEOUT, "end of the connection", || {
        let outcome = (0..50).try_for_each(|_| flow.round_trip(b"x"));
        ensure_fails(outcome, Failure::TimedOut)
    })
}
