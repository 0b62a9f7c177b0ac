//! Tests what `doctor` reports when a node stops trusting its peers, and the nodes file has no
//! WireGuard keys for them.

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::Value;

use super::{doctor, problems};
use crate::names::metrics;
use crate::services::diagnosis::expect_output;

/// Waits until `doctor` fails with a finding about encryption that contains `text`.
fn wait_for_finding(member: &Member, text: &str) -> Result<Value> {
    wait::until(TIMEOUT, text, || {
        let (success, findings) = doctor(member, "")?;
        ensure!(!success, "{findings:#?}");
        let mut found = problems(&findings).filter(|it| it["check"] == "encryption");
        let finding = found.find(|it| it["text"].as_str().is_some_and(|it| it.contains(text)));
        finding.cloned().with_context(|| format!("{findings:#?}"))
    })
}

/// The peers have no keys, so the traffic stays unencrypted whether or not the kernel has
/// WireGuard.
pub fn pending_encryption_fails_until_the_remedy_is_run() -> Result {
    let mut cluster = Cluster::fixed(r#"trusted_networks = ["192.0.0.0/16"]"#)?;
    let n3 = &mut cluster.members[2];
    let findings = n3.heddle("doctor --json").output()?.stdout;
    ensure!(!findings.contains("\"encryption\""), "{findings}");

    // Edit the file directly, because `config set` refuses this on a kernel without WireGuard.
    n3.stop(false)?;
    let distrust = "sed -i s/192.0.0.0/10.0.0.0/ /etc/heddle/heddle.toml";
    sh(n3.node.space(), distrust)?;
    n3.start()?;
    let finding = wait_for_finding(n3, "n1, n2: the traffic is not encrypted yet")?;
    let status = ["note n3 is ready", "2 untrusted peers", "until the first"];
    expect_output(n3, "status --verbose", true, &status)?;
    let metrics = metrics(n3)?;
    ensure!(
        metrics.contains("heddle_peers_pending_encryption 2"),
        "{metrics}"
    );

    n3.stop(false)?;
    sh(n3.node.space(), "ip route flush type unreachable")?;
    wait_for_finding(n3, "without an encrypted path is missing")?;
    n3.start()?;
    n3.wait_ready(2)?;

    let remedy = finding["remedy"].as_str().unwrap_or_default();
    let (_, command) = remedy.rsplit_once(": heddle ").context("no command")?;
    n3.heddle(command).ok()?;
    wait::until(TIMEOUT, "a passing doctor", || {
        let (success, findings) = doctor(n3, "")?;
        ensure!(success, "{findings:#?}");
        Ok(())
    })
}
