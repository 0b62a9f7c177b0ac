//! `heddle policy suggest` and `heddle policy preview`, compared with what happens to packets.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::wait::TIMEOUT;
use lab::{Output, Result, wait};
use serde_json::{Value, json};

use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

const PORTS: [u16; 2] = [80, 81];
pub const WOULD_REFUSE: i32 = 1;
const INVALID_INPUT: i32 = 65;
pub const INCOMPLETE: i32 = 69;

/// Client, server and port, for each address of the server.
type Connections = BTreeSet<(String, String, u16, String)>;

pub fn suggestions_and_previews_hold_for_packets() -> Result {
    let mut testbed = Testbed::with(24, "flow_history = true")?;
    // The labels of `web` are a subset of those of `canary`, which is idle and on another node.
    // YAML takes their values for others.
    let start = |node, name: &str, labels: Value| {
        let metadata = json!({"name": name, "namespace": "default", "labels": labels});
        testbed.start(node, name, json!({"metadata": metadata, "spec": {}}))
    };
    let pods = [
        start(0, "web", json!({"app": "no", "pod-template-hash": "5d9"}))?,
        start(1, "db", json!({"app": "1e3"}))?,
        start(0, "job", json!({"app": "null"}))?,
        start(1, "canary", json!({"app": "no", "track": "on"}))?,
    ];
    let [web, db, job, _] = &pods;
    let servers = pods.iter().map(|pod| testbed.serve(pod, &PORTS));
    let _servers = servers.collect::<Result<Vec<_>>>()?;
    let mut observed = Connections::new();
    for (client, server, port) in [(web, db, 80), (job, web, 81), (job, db, 81)] {
        testbed.expect(client, server, port, Outcome::Connected)?;
        observed.extend(
            server
                .addresses
                .iter()
                .map(|to| (name(client), name(server), port, to.to_string())),
        );
    }
    let deny = policy("deny", &json!({"podSelector": {}})).to_string();
    wait::until(TIMEOUT, "all connections in the history", || {
        let refused = changes(&heddle(&testbed, "preview -f - -o json", &deny)?, "refused")?;
        ensure!(refused == observed, "{refused:?}");
        Ok(())
    })?;

    let earlier = heddle(&testbed, "preview -f - --until 2020-01-01T00:00:00Z", &deny)?;
    ensure!(
        earlier.status.code() == Some(INCOMPLETE) && earlier.stdout.contains("newly refused: 0"),
        "{earlier:?}"
    );

    let suggested = testbed.members[0]
        .heddle("policy suggest -n default")
        .ok()?;
    ensure!(
        suggested.contains("# Observed from 20") && !suggested.contains("hash"),
        "{suggested}"
    );
    let output = heddle(&testbed, "preview -f -", &suggested)?;
    ensure!(output.status.success(), "{output:?}");
    for object in serde_saphyr::from_multiple::<Value>(&suggested)? {
        testbed.objects.set("networkpolicies", object);
    }
    let before = connected(&testbed, &pods)?;
    ensure!(before == observed, "{before:?} with {suggested}");

    // All pairs have been attempted now, so the history has each connection that the change
    // affects.
    let selector = json!({"matchLabels": {"app": "1e3"}});
    let from = json!([{"podSelector": {"matchLabels": {"app": "no"}}}]);
    let db_policy = policy(
        "observed-db",
        &json!({"podSelector": selector, "ingress": [{"from": from}]}),
    );
    let arguments = "preview -f - --delete-policy observed-default-deny";
    let output = wait::until(TIMEOUT, "the refusals in the history", || {
        let output = heddle(
            &testbed,
            &format!("{arguments} -o json"),
            &db_policy.to_string(),
        )?;
        let preview: Value = serde_json::from_str(&output.stdout)?;
        let all = pods.len() * (pods.len() - 1) * PORTS.len() * web.addresses.len();
        ensure!(preview["flows"] == all, "{preview:#}");
        Ok(output)
    })?;
    let text = heddle(&testbed, arguments, &db_policy.to_string())?;
    let has_rows =
        text.stdout.contains("default/job") && text.stdout.contains("ingress default/observed-db");
    ensure!(
        text.status.code() == Some(WOULD_REFUSE) && has_rows,
        "{text:?}"
    );
    testbed.objects.set("networkpolicies", db_policy);
    testbed
        .objects
        .delete("networkpolicies", "default/observed-default-deny");
    let after = connected(&testbed, &pods)?;
    for (field, expected) in [("refused", &before - &after), ("allowed", &after - &before)] {
        let previewed = changes(&output, field)?;
        ensure!(
            previewed == expected && !expected.is_empty(),
            "{field}: {previewed:?}, not {expected:?}"
        );
    }

    let misspelt = deny.replace("podSelector", "podselector");
    expect_failure(
        &testbed,
        &misspelt,
        INVALID_INPUT,
        "spec.podselector is an unknown field",
    )?;
    expect_failure(&testbed, "", INVALID_INPUT, "contains no NetworkPolicy")?;
    let harmless = policy(
        "harmless",
        &json!({"podSelector": {"matchLabels": {"app": "none"}}}),
    )
    .to_string();
    testbed.members[1].stop(true)?;
    expect_failure(&testbed, &harmless, INCOMPLETE, "n2")?;
    let member = &mut testbed.members[0];
    member.stop(false)?;
    sh(
        member.node.space(),
        "sed -i /flow_history/d /etc/heddle/heddle.toml",
    )?;
    member.start()?;
    wait::until(TIMEOUT, "a daemon without the history", || {
        expect_failure(&testbed, &harmless, INCOMPLETE, "flow_history")
    })
}

fn name(pod: &Placed) -> String {
    pod.pod.name().to_owned()
}

pub fn heddle(testbed: &Testbed, arguments: &str, input: &str) -> Result<Output> {
    let mut command = testbed.members[0].heddle(&format!("policy {arguments}"));
    command.stdin(input).output()
}

pub fn expect_failure(testbed: &Testbed, input: &str, code: i32, message: &str) -> Result {
    let output = heddle(testbed, "preview -f -", input)?;
    ensure!(
        output.status.code() == Some(code) && output.stderr.contains(message),
        "{output:?}"
    );
    Ok(())
}

fn changes(output: &Output, field: &str) -> Result<Connections> {
    let preview: Value =
        serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?;
    let changes = preview[field]
        .as_array()
        .into_iter()
        .flatten()
        .map(|change| {
            let (client, server) = (&change["client"], &change["server"]);
            json!([
                client["pod"]["name"],
                server["pod"]["name"],
                change["port"],
                server["address"]
            ])
        });
    serde_json::from_value(changes.collect()).with_context(|| format!("{preview:#}"))
}

/// Attempts each connection once.
fn connected(testbed: &Testbed, pods: &[Placed]) -> Result<Connections> {
    testbed.wait_until_applied()?;
    let mut connections = Connections::new();
    for client in pods {
        for server in pods.iter().filter(|server| name(server) != name(client)) {
            for (to, port) in server
                .addresses
                .iter()
                .flat_map(|to| PORTS.map(|port| (*to, port)))
            {
                if connect(client.pod.space(), (to, port).into())? == Outcome::Connected {
                    connections.insert((name(client), name(server), port, to.to_string()));
                }
            }
        }
    }
    Ok(connections)
}
