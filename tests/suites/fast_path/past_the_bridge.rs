//! On a busy node, checked frames for the gateway skip the bridge. Conntrack and IP rules still see
//! their packets.
use anyhow::{Context, ensure};
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{conntrack, sh};
use lab::overlay::Member;
use lab::probe::{LossMeter, UdpEcho};
use serde_json::json;

use crate::fast_path::traffic::{Flow, NewFlows, RoundTrips};
use crate::network_policy::testbed::{Testbed, policy, send_all_errors};

const PORT: u16 = 7000;

pub fn conntrack_policies_and_ip_rules_see_each_packet() -> Result {
    let testbed = Testbed::with(24, r#"disabled_guards = ["missing_rules"]"#)?;
    let (member, client) = (&testbed.members[0], testbed.add(0, "client", "app=client")?);
    let servers = [
        testbed.add(0, "near", "app=server")?,
        testbed.add(1, "far", "app=server")?,
    ];
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "client"}},
        "policyTypes": ["Egress"],
        "egress": [{"ports": [{"protocol": "UDP", "port": PORT}]}],
    });
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    let space = member.node.space();
    send_all_errors(space)?;
    for server in &servers {
        for address in &server.addresses {
            let echo = UdpEcho::start(server.pod.space(), (*address, PORT).into())?;
            let _load = LossMeter::start(client.pod.space(), echo.address())?;
            let flows = NewFlows(&client.pod, echo.address());
            wait_until_skipped(&flows, member).context(*address)?;

            let flow = Flow::new(&client.pod, echo.address())?;
            flow.round_trip(b"tracked")?;
            let ports = format!("sport={} dport={PORT} ", flow.0.local_addr()?.port());
            ensure!(conntrack(space)?.contains(&ports), "no entry with {ports}");

            let forbidden = NewFlows(&client.pod, (*address, PORT + 1).into());
            ensure_fails(forbidden.round_trip(b"forbidden"), Failure::Unreachable)?;

            let rule = "iifname cbr0 ct state new meta l4proto udp reject";
            let chain = format!("chain c {{ type filter hook forward priority -10; {rule}; }}");
            sh(space, &format!("nft 'table inet t {{ {chain}; }}'"))?;
            ensure_fails(flows.round_trip(b"rejected"), Failure::Refused)?;
            sh(space, "nft delete table inet t")?;
        }
    }
    Ok(())
}

pub fn bridge_rules_and_physdev_matches_see_each_frame() -> Result {
    /// The command that adds an obstacle, its text in the status, and the command that removes it.
    const OBSTACLES: [[&str; 3]; 2] = [
        [
            "nft 'table bridge admin { chain c { type filter hook input priority 0; udp dport 1 drop; }; }'",
            "bridge admin c",
            "nft delete table bridge admin",
        ],
        [
            "iptables -A FORWARD -m physdev --physdev-in other0 -j DROP",
            "matches on the bridge port",
            "iptables -F FORWARD",
        ],
    ];
    let testbed = Testbed::new()?;
    let (member, client) = (&testbed.members[0], testbed.add(0, "client", "app=client")?);
    let server = testbed.add(1, "server", "app=server")?;
    let echo = UdpEcho::start(server.pod.space(), (server.addresses[0], PORT).into())?;
    let _load = LossMeter::start(client.pod.space(), echo.address())?;
    let flows = NewFlows(&client.pod, echo.address());
    wait_until_skipped(&flows, member)?;
    for [add, reason, remove] in OBSTACLES {
        sh(member.node.space(), add)?;
        member.wait_for(reason, |status| {
            let obstacle = status["fast_path"]["bridge_obstacle"].as_str();
            obstacle.is_some_and(|obstacle| obstacle.contains(reason))
        })?;
        flows.wait_until_seen(&member.node, "cbr0", [true; 2])?;
        sh(member.node.space(), remove)?;
        wait_until_skipped(&flows, member).context(remove)?;
    }
    Ok(())
}

/// Waits until the bridge receives few of the requests. It still sends the replies.
fn wait_until_skipped(flows: &NewFlows<'_>, member: &Member) -> Result {
    flows.wait_until_seen(&member.node, "cbr0", [false, true])
}
