//! What the history lacks: older connections, removed nodes, and answers.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::inspect::sh;
use lab::wait::TIMEOUT;
use lab::{Random, Result, wait};
use serde_json::{Value, json};

use super::command::wait_for;
use super::policy_advice::{INCOMPLETE, WOULD_REFUSE, expect_failure, heddle};
use crate::fast_path::traffic::{RoundTrips, Streams};
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

const PODS: usize = 6;
const PROPOSALS: usize = 20;
const PORTS: [u16; 3] = [80, 81, 82];
const PREVIEW: &str = "preview -f - --min-period 0";

/// Random pods, connections and policies. Each proposal is applied if its preview passes, and the
/// last refused one too.
pub fn preview_that_passes_cuts_no_older_connection() -> Result {
    let (mut testbed, mut random) = (Testbed::new()?, Random::from_environment()?);
    let pods = (0..PODS).map(|number| {
        testbed.add(
            random.below(2),
            &format!("p{number}"),
            &format!("app=a{}", random.below(4)),
        )
    });
    let pods = pods.collect::<Result<Vec<_>>>()?;
    let open = (0..5).map(|client| {
        let server = &pods[(client + 1 + random.below(PODS - 1)) % PODS];
        let to = SocketAddr::new(server.addresses[random.below(2)], PORTS[random.below(3)]);
        Streams::open(&pods[client].pod, to, &server.pod, to)
    });
    let open = open.collect::<Result<Vec<_>>>()?;
    let use_all = || {
        open.iter()
            .try_for_each(|streams| streams.round_trip(b"still open"))
    };

    let mut refused = policy("p", &json!({"podSelector": {}, "policyTypes": ["Ingress"]}));
    expect_failure(&testbed, &refused.to_string(), WOULD_REFUSE, "")?;
    for member in &mut testbed.members {
        member.stop(false)?;
        sh(
            member.node.space(),
            "echo 'flow_history = true' >>/etc/heddle/heddle.toml",
        )?;
        member.start()?;
    }
    let suggested = wait::until(TIMEOUT, "a suggestion", || {
        testbed.members[0].heddle("policy suggest -A").ok()
    })?;
    expect_failure(&testbed, &suggested, INCOMPLETE, "the period is short")?;

    let apply = |object: Value| {
        testbed.objects.set("networkpolicies", object);
        testbed.wait_until_applied()
    };
    let output = heddle(&testbed, PREVIEW, &suggested)?;
    ensure!(output.status.success(), "{output:?}");
    for _ in 0..PROPOSALS {
        let proposed = random_policy(&mut random);
        let output = heddle(&testbed, PREVIEW, &proposed.to_string())?;
        if output.status.code() == Some(WOULD_REFUSE) {
            refused = proposed;
        } else {
            ensure!(output.status.success(), "{output:?}");
            apply(proposed)?;
            use_all()?;
        }
    }
    apply(refused)?;
    wait::until(TIMEOUT, "a cut connection", || {
        for mut client in open.iter().map(|streams| &streams.0[0]) {
            let _ = std::io::Write::write(&mut client, b"x");
        }
        ensure!(
            testbed.members[0]
                .heddle("cluster flows --refused")
                .ok()?
                .contains("gress default/p")
        );
        Ok(())
    })
}

fn random_policy(random: &mut Random) -> Value {
    let [own, peer] = [0; 2].map(|_| json!({"matchExpressions": [{"key": "app", "operator": (["In", "NotIn"][random.below(2)]), "values": [format!("a{}", random.below(4))]}]}));
    let (kind, rules, peers) =
        [("Ingress", "ingress", "from"), ("Egress", "egress", "to")][random.below(2)];
    let rule =
        json!([{peers: [{"podSelector": peer}]}, {"ports": [{"port": PORTS[random.below(3)]}]}]);
    policy(
        "p",
        &json!({"podSelector": own, "policyTypes": [kind], rules: rule}),
    )
}

pub fn incomplete_history_changes_the_exit_code() -> Result {
    let testbed = Testbed::with(24, "flow_history = true")?;
    let (client, near, far) = (
        testbed.add(0, "client", "app=client")?,
        testbed.add(0, "near", "app=near")?,
        testbed.add(1, "far", "app=far")?,
    );
    for (server, port) in [(&near, 80), (&far, 90)] {
        // Nothing listens.
        testbed.expect(&client, server, port + 5, Outcome::Refused)?;
        let _servers = testbed.serve(server, &[port])?;
        testbed.expect(&client, server, port, Outcome::Connected)?;
    }
    let suggested = wait::until(TIMEOUT, "rules for the accepted connections", || {
        let suggested = testbed.members[0]
            .heddle("policy suggest -n default")
            .ok()?;
        ensure!(
            ["port: 80", "port: 90", "4 refused or unanswered"]
                .iter()
                .all(|part| suggested.contains(part)),
            "{suggested}"
        );
        Ok(suggested)
    })?;
    ensure!(
        !suggested.contains("port: 85") && !suggested.contains("port: 95"),
        "{suggested}"
    );
    let misspelt = policy(
        "typo",
        &json!({"podSelector": {"matchLabels": {"app": "faar"}}}),
    )
    .to_string();
    let output = heddle(
        &testbed,
        "preview -f -",
        &format!("{suggested}\n---\n{misspelt}"),
    )?;
    ensure!(
        output.status.success()
            && output
                .stdout
                .contains("default/typo: the selector spec.podSelector matches no pod"),
        "{output:?}"
    );

    testbed.server.delete_node("n2");
    wait::until(TIMEOUT, "the removed node", || {
        expect_failure(&testbed, &misspelt, INCOMPLETE, "node n2 was removed")
    })?;
    let output = heddle(
        &testbed,
        &format!("{PREVIEW} --since {}", jiff::Timestamp::now()),
        &misspelt,
    )?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// IPVS replaces the source of an answer earlier than NAT does.
pub fn answers_through_ipvs_are_recorded() -> Result {
    let testbed = Testbed::with(24, "flow_history = true")?;
    let (client, server) = (
        testbed.add(0, "client", "app=client")?,
        testbed.add(0, "server", "app=server")?,
    );
    let (member, service, _servers) = (
        &testbed.members[0],
        "10.96.0.7:8080".parse()?,
        testbed.serve(&server, &[80])?,
    );
    lab::ipvs::add_service(
        member.node.space(),
        service,
        &[(server.addresses[0], 80).into()],
    )?;
    assert_eq!(connect(client.pod.space(), service)?, Outcome::Connected);
    wait::until(TIMEOUT, "an accepted connection", || {
        ensure!(!wait_for(member, "", "allowed default/client default/server 80/TCP")?.unanswered);
        Ok(())
    })
}
