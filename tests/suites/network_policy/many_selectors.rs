//! More selectors than sets: some of them share a set.
use anyhow::ensure;
use lab::Result;
use serde_json::json;

use crate::network_policy::attempt::Outcome::{Connected, Refused};
use crate::network_policy::testbed::{Testbed, policy};

/// Each one would need a set for each address family.
const SELECTORS: usize = 400;

pub fn selectors_that_share_a_set_have_their_own_results() -> Result {
    let testbed = Testbed::new()?;
    let ports = json!([{"name": "http", "protocol": "TCP", "containerPort": 80}]);
    let server = json!({
        "metadata": {"name": "server", "namespace": "default", "labels": {"app": "server"}},
        "spec": {"containers": [{"name": "c", "ports": ports}]},
    });
    let server = testbed.start(0, "server", server)?;
    let _services = testbed.serve(&server, &[80, 81])?;
    let app = |number: usize| format!("app=client-{number}");
    let near = testbed.add(0, "near", &app(SELECTORS - 1))?;
    let far = testbed.add(1, "far", &app(SELECTORS - 2))?;
    let stranger = testbed.add(1, "stranger", &app(SELECTORS))?;

    let from = (0..SELECTORS)
        .map(|number| json!({"podSelector": {"matchLabels": {"app": format!("client-{number}")}}}));
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "server"}},
        "ingress": [{"from": from.collect::<Vec<_>>()}],
    });
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    for (client, outcome) in [(&near, Connected), (&far, Connected), (&stranger, Refused)] {
        testbed.expect(client, &server, 81, outcome)?;
    }
    let sets = &testbed.members[0].status()?["network_policy"]["sets"];
    ensure!(sets.as_u64().is_some_and(|sets| sets < 500), "{sets} sets");
    // With a named port, which is an element of another type.
    let to = json!([{"podSelector": {"matchLabels": {"app": "server"}}}]);
    let spec = json!({
        "podSelector": {"matchLabels": {"app": format!("client-{}", SELECTORS - 1)}},
        "policyTypes": ["Egress"], "egress": [{"to": to, "ports": [{"port": "http"}]}],
    });
    testbed.objects.set("networkpolicies", policy("q", &spec));
    testbed.wait_until_applied()?;
    testbed.expect(&near, &server, 80, Connected)?;
    testbed.expect(&near, &server, 81, Refused)?;
    // The elements of a new pod.
    let new = testbed.add(1, "new", &app(SELECTORS - 3))?;
    testbed.expect(&new, &server, 80, Connected)?;
    testbed.expect(&stranger, &server, 80, Refused)
}
