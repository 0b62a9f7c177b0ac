//! Nodes notify their peers of the addresses of new pods.
use std::net::TcpStream;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::probe::http_request;
use lab::{Result, wait};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{API_SERVER, Testbed, policy};

pub fn peers_allow_new_pods_before_the_api_server_reports_them() -> Result {
    let mut testbed = Testbed::new()?;
    learn_the_key_of_n1(&mut testbed)?;
    let server = testbed.add(1, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": from});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    let labels = json!({"app": "client"});
    let metadata = json!({"name": "client", "namespace": "default", "labels": labels});
    let (client, object) =
        testbed.start_unreported(0, "client", json!({"metadata": metadata, "spec": {}}))?;
    testbed.expect(&client, &server, 80, Outcome::Connected)?;
    // The API server is authoritative.
    testbed.report(object, &["10.32.1.250".parse()?]);
    testbed.expect(&client, &server, 80, Outcome::Refused)
}

/// The status of a pod keeps the addresses of its previous sandbox until kubelet updates it. Here
/// it never does.
pub fn new_sandboxes_take_over_the_permissions_of_their_pods() -> Result {
    let mut testbed = Testbed::new()?;
    learn_the_key_of_n1(&mut testbed)?;
    let client = testbed.add(0, "client", "app=client")?;
    let stranger = testbed.add(0, "stranger", "app=other")?;
    let near = testbed.add(0, "near", "app=server")?;
    let far = testbed.add(1, "far", "app=server")?;
    let _services = [testbed.serve(&near, &[80])?, testbed.serve(&far, &[80])?];
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": from});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    let start = |testbed: &Testbed, sandbox: &str, pod: &str| {
        let args = format!("IgnoreUnknown=1;K8S_POD_UID=uid-{pod}");
        testbed.members[0].add_pod_with_args(sandbox, &args)
    };
    let expect = |testbed: &Testbed, from: &Placed, outcome| {
        testbed.expect(from, &near, 80, outcome)?;
        testbed.expect(from, &far, 80, outcome)
    };

    testbed.stop(&client)?;
    let second = start(&testbed, "client-2", "client")?;
    expect(&testbed, &second, Outcome::Connected)?;
    for (member, server) in testbed.members.iter().zip([&near, &far]) {
        let (old, to) = (client.addresses[0], server.addresses[0]);
        let output = member
            .heddle(&format!("policy trace {old} {to} --port 80"))
            .output()?;
        ensure!(output.stdout.contains("refused"), "{output:?}");
    }

    // After a reboot, each of the two pods gets the addresses in the status of the other one.
    testbed.stop(&second)?;
    testbed.stop(&stranger)?;
    let member = &mut testbed.members[0];
    member.stop(true)?;
    let reboot =
        "nft flush ruleset; rm /run/heddle/* /var/lib/cni/networks/heddle/last_reserved_ip.*";
    sh(member.node.space(), reboot)?;
    member.start()?;
    member.wait_ready(1)?;
    let swapped = [
        start(&testbed, "stranger-2", "stranger")?,
        start(&testbed, "client-3", "client")?,
    ];
    ensure!(
        swapped[0].addresses == client.addresses && swapped[1].addresses == stranger.addresses,
        "{swapped:?}"
    );
    expect(&testbed, &swapped[1], Outcome::Connected)?;
    // kubelet marks the pods as not ready before it reports their addresses.
    for pod in testbed.objects.all("pods") {
        testbed.objects.set("pods", pod);
    }
    testbed.wait_until_applied()?;
    expect(&testbed, &swapped[0], Outcome::Refused)?;
    expect(&testbed, &swapped[1], Outcome::Connected)
}

/// n2 ignores notifications until it knows the key. Nothing shows when its watch has delivered it,
/// but its next list contains it.
fn learn_the_key_of_n1(testbed: &mut Testbed) -> Result {
    wait::until(TIMEOUT, "published key", || {
        let stream = testbed
            .fabric
            .space()
            .run(|| TcpStream::connect(API_SERVER))?;
        let node = http_request(stream, "GET /api/v1/nodes/n1 HTTP/1.1\r\nHost: api")?;
        ensure!(node.contains("heddle.dev/public-key"), "{node}");
        Ok(())
    })?;
    let second = &mut testbed.members[1];
    second.stop(false)?;
    second.start()?;
    second.wait_ready(1).map(drop)
}
