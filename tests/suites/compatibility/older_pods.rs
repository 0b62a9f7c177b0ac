//! Pods that were added with the conflist of a release, after the daemon has written today's.
use std::fs;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Member, Placed};
use lab::{Result, wait};
use serde_json::Value;

use super::release::Release;
use super::testbed::{TIMEOUT, Testbed, json_of, read_text};
use lab::releases::Programs;

const CONFLIST: &str = "/etc/cni/net.d/10-heddle.conflist";
/// Its conflist has all plugins.
const SETUP: &str = "kubernetes";

pub fn check_and_doctor_accept_older_pods() -> Result {
    Release::each_with(SETUP, |release| {
        let (testbed, _, old) = upgraded(release)?;
        old.pod.cnitool("check", "heddle").ok()?;
        let findings = attachment_findings(&testbed.first)?;
        let is_checked = release
            .text(&format!("{SETUP}{CONFLIST}"))?
            .contains("sourceCheck");
        let (verdict, text) = if is_checked {
            ("good", "")
        } else {
            ("note", "before the conflist had \"sourceCheck\"")
        };
        let is_expected = |finding: &Value| {
            let found = finding["text"].as_str().unwrap_or_default();
            finding["verdict"] == verdict && found.contains(text)
        };
        ensure!(
            matches!(&findings[..], [only] if is_expected(only)),
            "{findings:?}"
        );
        Ok(())
    })
}

/// A key is ignored only for pods that were added without it, also if nothing is left in the kernel
/// that shows the difference.
pub fn broken_pods_still_fail() -> Result {
    Release::each_with(SETUP, |release| {
        let (mut testbed, new, old) = upgraded(release)?;
        // A running daemon would restore the table.
        testbed.first.stop(false)?;
        sh(
            testbed.first.node.space(),
            "nft delete table bridge heddle_cni",
        )?;
        sh(old.pod.space(), "ip link set eth0 down")?;
        for (pod, cause) in [(&new, "sourceCheck"), (&old, "down")] {
            let error = pod.pod.cnitool("check", "heddle").ok().err();
            let error = format!("{:#}", error.context(cause)?);
            ensure!(error.contains(cause), "{error}");
        }
        let mut findings = attachment_findings(&testbed.first)?;
        findings.retain(|finding| finding["verdict"] == "bad");
        ensure!(findings.len() == 2, "{findings:?}");
        Ok(())
    })
}

/// The conflist has gained `portIsolation` for this policy.
pub fn doctor_accepts_ports_that_a_policy_isolates() -> Result {
    const FILE: &str = "/etc/heddle/heddle.toml";
    let mut testbed = Testbed::new(SETUP, &Programs::current()?)?;
    let config = read_text(&testbed.first, FILE)?.replace("same-bridge", "isolated");
    testbed.first.node.run(|| fs::write(FILE, config))?;
    let _pod = testbed.start()?;
    let ports = sh(testbed.first.node.space(), "bridge -d link")?;
    ensure!(ports.contains("isolated on"), "{ports}");
    let findings = json_of(&testbed.first, "doctor")?.to_string();
    ensure!(!findings.contains("is isolated"), "{findings}");
    Ok(())
}

/// A running node with a pod of today's conflist and one of the release's.
fn upgraded(release: &Release) -> Result<(Testbed, Placed, Placed)> {
    let mut testbed = Testbed::new(SETUP, &Programs::current()?)?;
    let new = testbed.start()?;
    let member = &mut testbed.first;
    let today = read_text(member, CONFLIST)?;
    let recorded = release.text(&format!("{SETUP}{CONFLIST}"))?;
    // A stopped daemon does not repair the file, and admits pods.
    member.stop(false)?;
    member.node.run(|| fs::write(CONFLIST, recorded))?;
    // The status of a released daemon has no configuration for the plugin.
    sh(member.node.space(), "echo {} >/run/heddle/cni-status")?;
    let old = member.add_pod("old")?;
    member.start()?;
    member.wait_ready(1)?;
    wait::until(TIMEOUT, "today's conflist", || {
        ensure!(read_text(member, CONFLIST)? == today);
        Ok(())
    })?;
    Ok((testbed, new, old))
}

/// What `heddle doctor` reports about CHECK.
pub fn attachment_findings(member: &Member) -> Result<Vec<Value>> {
    let mut findings: Vec<Value> = serde_json::from_value(json_of(member, "doctor")?)?;
    findings.retain(|finding| finding["check"] == "attachments");
    Ok(findings)
}
