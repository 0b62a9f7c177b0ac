//! What a daemon reports while its policies are not applied, and what it leaves behind.
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use lab::inspect::sh;
use lab::probe::http_request;
use lab::{Result, wait};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::testbed::{Testbed, policy};
use crate::overlay::observability::bridge_conf;

/// CNI STATUS must succeed, because kubelet would otherwise take the running pods out of their
/// Services.
pub fn unapplied_policies_keep_only_new_pods_away() -> Result {
    let mut testbed = Testbed::new()?;
    let expect_unavailable = |testbed: &Testbed, expected: &str| {
        wait::until(TIMEOUT, &format!("NetworkUnavailable={expected}"), || {
            let condition = testbed.server.patched_condition("n1");
            ensure!(condition["status"] == expected, "{condition}");
            Ok(())
        })
    };
    expect_unavailable(&testbed, "False")?;
    // After SIGKILL, the condition is still that of a running daemon.
    testbed.members[0].stop(true)?;
    sh(
        testbed.members[0].node.space(),
        "rm -f /var/lib/heddle/networkpolicies.jsonl",
    )?;
    testbed.objects.forbid("networkpolicies");
    testbed.members[0].start()?;
    expect_unavailable(&testbed, "True")?;
    let member = &testbed.members[0];
    let socket = member
        .node
        .run(|| UnixStream::connect("/run/heddle/heddle.sock"))?;
    let response = http_request(socket, "GET /readyz HTTP/1.1\r\nHost: heddle")?;
    ensure!(response.starts_with("HTTP/1.1 503"), "{response}");
    let status = member.status()?;
    ensure!(
        status["problems"].to_string().contains("networkpolicies"),
        "{status:#}"
    );
    member.plugins.status(&bridge_conf(member)?)?.done()?;
    testbed.objects.release("networkpolicies");
    expect_unavailable(&testbed, "False")
}

pub fn stored_policies_are_current_after_sigterm() -> Result {
    let mut testbed = Testbed::new()?;
    let spec = json!({"podSelector": {}});
    testbed
        .objects
        .set("networkpolicies", policy("last", &spec));
    testbed.wait_until_applied()?;
    testbed.members[0].stop(false)?;
    let stored = sh(
        testbed.members[0].node.space(),
        "cat /var/lib/heddle/networkpolicies.jsonl",
    )?;
    ensure!(stored.contains("default/last"), "{stored}");
    Ok(())
}
