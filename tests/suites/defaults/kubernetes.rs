//! Tests the defaults on Kubernetes, with a fake API server and daemons that run outside the
//! DaemonSet.

use anyhow::ensure;
use lab::inspect::{ruleset, sh};
use lab::kubernetes::{FakeApiServer, FakeObjects};
use lab::overlay::{Cluster, Member};
use lab::{Result, wait};
use serde_json::json;

use super::restart;
use crate::host::start;
use crate::services::testbed::service;

fn default_cluster(config: &str, objects: &FakeObjects) -> Result<(Cluster, FakeApiServer)> {
    let (mut cluster, server) = Cluster::on_kubernetes(config, objects, |_| {})?;
    for member in &cluster.members {
        let without_key = "sed -i /^network_policy/d /etc/heddle/heddle.toml";
        sh(member.node.space(), without_key)?;
    }
    start(&mut cluster)?;
    Ok((cluster, server))
}

fn wait_for_rules(member: &Member, text: &str, is_expected: bool) -> Result {
    wait::until(wait::TIMEOUT, text, || {
        ensure!(ruleset(member.node.space())?.contains(text) == is_expected);
        Ok(())
    })
}

pub fn policies_are_enforced_unless_turned_off() -> Result {
    let (mut cluster, _server) = default_cluster("", &FakeObjects::default())?;
    let member = &mut cluster.members[0];
    wait_for_rules(member, "heddle_policy", true)?;
    restart(member, "$a network_policy = false")?;
    wait_for_rules(member, "heddle_policy", false)?;
    member.add_pod("unknown-to-the-server").map(drop)
}

pub fn external_ips_are_served_once_listed() -> Result {
    const ADDRESS: &str = "203.0.113.1";
    let objects = FakeObjects::default();
    objects.set("services", service(&json!({"externalIPs": [ADDRESS]})));
    let (mut cluster, _server) = default_cluster("services = true", &objects)?;
    let member = &mut cluster.members[0];
    wait::until(wait::TIMEOUT, "the advice", || {
        let report = member.heddle("services").output()?.stdout;
        ensure!(report.contains("external_ip_ranges"), "{report}");
        Ok(())
    })?;
    wait_for_rules(member, ADDRESS, false)?;
    restart(member, r#"$a external_ip_ranges = ["203.0.113.0/24"]"#)?;
    wait_for_rules(member, ADDRESS, true)
}
