//! Nodes announce the addresses of their new pods to their peers.
use std::time::Duration;

use anyhow::ensure;
use lab::{Result, wait};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

/// How long an announcement may take. The first ones can be lost, because the peer does not know the key of the node yet.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);

pub fn peers_allow_new_pods_before_the_api_server_reports_them() -> Result {
    let testbed = Testbed::new()?;
    let server = testbed.add(1, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let from = json!([{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": from});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_in_force()?;
    let mut count = 0;
    let (client, object) = wait::until(TIMEOUT, "client that was announced", || {
        count += 1;
        let name = format!("client-{count}");
        let labels = json!({"app": "client"});
        let object = json!({"metadata": {"name": name, "namespace": "default", "labels": labels}, "spec": {}});
        let (client, object) = testbed.start_unreported(0, &name, object)?;
        for address in &server.addresses {
            wait::until(ANNOUNCEMENT_TIMEOUT, "connection", || {
                let outcome = connect(client.pod.space(), (*address, 80).into())?;
                ensure!(outcome == Outcome::Connected, "{address}: {outcome:?}");
                Ok(())
            })?;
        }
        Ok((client, object))
    })?;
    // The API server is authoritative.
    testbed.report(object, &["10.32.1.250".parse()?]);
    testbed.expect(&client, &server, 80, Outcome::Refused)
}
