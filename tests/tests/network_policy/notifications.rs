//! Nodes notify their peers of the addresses of new pods.
use std::net::TcpStream;

use anyhow::ensure;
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
    testbed.wait_in_force()?;
    let labels = json!({"app": "client"});
    let metadata = json!({"name": "client", "namespace": "default", "labels": labels});
    let (client, object) =
        testbed.start_unreported(0, "client", json!({"metadata": metadata, "spec": {}}))?;
    testbed.expect(&client, &server, 80, Outcome::Connected)?;
    // The API server is authoritative.
    testbed.report(object, &["10.32.1.250".parse()?]);
    testbed.expect(&client, &server, 80, Outcome::Refused)
}

/// n2 ignores notifications until it knows the key. Nothing shows when its watch has delivered it, but its next list contains it.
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
