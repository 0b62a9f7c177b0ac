//! ClusterNetworkPolicies, with and without their CustomResourceDefinition.
use std::time::Duration;

use anyhow::ensure;
use lab::kubernetes::FakeObjects;
use lab::{Result, wait};
use serde_json::{Value, json};

use crate::flows::command::wait_for;
use crate::network_policy::attempt::Outcome::{Connected, Refused, TimedOut};
use crate::network_policy::testbed::{Testbed, policy};

/// The daemon looks for the definition every 20 seconds, plus a random delay after a failed
/// request.
const DEFINITION_TIMEOUT: Duration = Duration::from_secs(60);

pub const KIND: &str = "clusternetworkpolicies";

/// Adds the CustomResourceDefinition.
pub fn define_kind(objects: &FakeObjects) {
    let definition = json!({"metadata": {"name": KIND}, "spec": {"names": {"plural": KIND}}});
    objects.set("customresourcedefinitions", definition);
}

/// A policy for the pods of the namespace `default`, and its ingress rules: action, label of the
/// source, and TCP port.
pub fn cluster_policy(tier: &str, priority: u16, rules: &[(&str, &str, Option<u16>)]) -> Value {
    let namespaces = json!({"matchLabels": {"kubernetes.io/metadata.name": "default"}});
    let rules = rules.iter().map(|(action, app, port)| {
        let pods = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": app}}});
        let mut rule = json!({"action": action, "from": [{"pods": pods}]});
        if let Some(port) = port {
            rule["protocols"] = json!([{"tcp": {"destinationPort": {"number": port}}}]);
        }
        rule
    });
    let subject = json!({"pods": {
        "namespaceSelector": namespaces,
        "podSelector": {"matchLabels": {"app": "server"}},
    }});
    json!({
        "metadata": {"name": format!("{}-{priority}", tier.to_lowercase())},
        "spec": {"tier": tier, "priority": priority, "subject": subject,
            "ingress": rules.collect::<Vec<_>>()},
    })
}

pub fn cluster_policies_decide_before_and_after_network_policies() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(0, "server", "app=server")?;
    let _services = testbed.serve(&server, &[80, 81])?;
    let client = testbed.add(1, "client", "app=client")?;
    let near = testbed.add(0, "near", "app=client")?;
    let other = testbed.add(1, "other", "app=other")?;
    testbed.expect(&client, &server, 80, Connected)?;
    let status = testbed.members[0].status()?;
    ensure!(status["warnings"] == json!([]), "{status:#}");

    // The daemons notice the new kind of objects.
    define_kind(&testbed.objects);
    let admin = |rules: &[_]| {
        testbed
            .objects
            .set(KIND, cluster_policy("Admin", 10, rules))
    };
    admin(&[("Deny", "client", None)]);
    wait::until(DEFINITION_TIMEOUT, "the new kind of policies", || {
        testbed.wait_until_applied()
    })?;
    // The API requires that denied packets are dropped.
    for client in [&client, &near] {
        testbed.expect(client, &server, 80, TimedOut)?;
    }
    let denied = "refused default/near default/server 80/TCP ingress ClusterNetworkPolicy/admin-10";
    wait_for(&testbed.members[0], "", denied)?;
    testbed.expect(&other, &server, 80, Connected)?;
    let trace = "policy trace default/near default/server --port 80";
    let output = testbed.members[0].heddle(trace).output()?;
    let cause = "refused: ingress denied by ClusterNetworkPolicy/admin-10";
    ensure!(output.stdout.contains(cause), "{output:?}");

    // NetworkPolicies cannot allow what an administrator denies, and decide about the rest.
    let from = json!([{"podSelector": {"matchLabels": {"app": "client"}}}]);
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "server"}},
        "ingress": [{"from": from, "ports": [{"port": 80}]}],
    });
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.expect(&other, &server, 80, Refused)?;
    testbed.expect(&client, &server, 80, TimedOut)?;
    let listed = testbed.members[0].heddle("policy").ok()?;
    let expected =
        "by the rules of ClusterNetworkPolicy/admin-10, others: only as allowed by default/p";
    let listed = listed.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(listed.contains(expected), "{listed}");
    admin(&[
        ("Pass", "client", None),
        ("Deny", "client", None),
        ("Accept", "other", Some(81)),
    ]);
    for client in [&client, &near] {
        testbed.expect(client, &server, 80, Connected)?;
        testbed.expect(client, &server, 81, Refused)?;
    }
    testbed.expect(&other, &server, 81, Connected)?;
    testbed.expect(&other, &server, 80, Refused)?;

    // The other tier applies only to pods without NetworkPolicy.
    let baseline = cluster_policy("Baseline", 0, &[("Deny", "other", Some(80))]);
    testbed.objects.set(KIND, baseline);
    testbed.wait_until_applied()?;
    testbed.expect(&client, &server, 80, Connected)?;
    testbed.objects.delete("networkpolicies", "default/p");
    testbed.expect(&client, &server, 81, Connected)?;
    testbed.expect(&other, &server, 80, TimedOut)?;
    for name in ["/admin-10", "/baseline-0"] {
        testbed.objects.delete(KIND, name);
    }
    testbed.expect(&other, &server, 80, Connected)
}
