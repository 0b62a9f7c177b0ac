//! Further plugins in the conflist.
use std::fs;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::{Result, wait};
use serde_json::{Value, json};

use super::reconfigure;

const CONFLIST: &str = "/etc/cni/net.d/10-heddle.conflist";
const KEY: &str =
    r#"chained_plugins = [{type = "heddle-tuning", sysctl = {"net.core.somaxconn" = "777"}}]"#;

pub fn read(member: &Member) -> Result<Value> {
    Ok(serde_json::from_slice(
        &member.node.run(|| fs::read(CONFLIST))?,
    )?)
}

/// Waits until the conflist has this MTU, and these plugins after the daemon's own.
fn wait_for_chain(member: &Member, mtu: u32, further: &[&Value]) -> Result<Value> {
    wait::until(wait::TIMEOUT, "the conflist", || {
        let conflist = read(member)?;
        let plugins = conflist["plugins"].as_array().unwrap();
        ensure!(
            plugins[0]["mtu"] == mtu && plugins[3..].iter().eq(further.iter().copied()),
            "{conflist:#}"
        );
        Ok(conflist)
    })
}

pub fn appended_plugins_stay_and_configured_plugins_follow_the_setting() -> Result {
    let mut cluster = Cluster::new(&format!("membership = \"static\"\n{KEY}"))?;
    cluster.write_nodes(&NODES)?;
    let member = &mut cluster.members[0];
    member.start()?;
    let configured = json!({"type": "heddle-tuning", "sysctl": {"net.core.somaxconn": "777"}});
    let mut conflist = wait_for_chain(member, 1450, &[&configured])?;
    member.wait_for("readiness", |status| status["ready"] == true)?;
    let pod = member.add_pod("pod")?;
    assert_eq!(
        sh(pod.pod.space(), "cat /proc/sys/net/core/somaxconn")?.trim(),
        "777"
    );

    let mesh = json!({"name": "mesh", "type": "mesh-cni", "kubernetes": {"kubeconfig": "/x"}});
    conflist["plugins"]
        .as_array_mut()
        .unwrap()
        .push(mesh.clone());
    member.node.run(|| {
        fs::write("/etc/cni/net.d/new", conflist.to_string())?;
        fs::rename("/etc/cni/net.d/new", CONFLIST)
    })?;
    sh(member.node.space(), "ip link set eth0 mtu 1400")?;
    let conflist = wait_for_chain(member, 1350, &[&configured, &mesh])?;
    assert_eq!(conflist["cniVersions"], json!(["0.3.1", "0.4.0", "1.0.0"]));

    member.stop(false)?;
    reconfigure(member, KEY, "")?;
    member.start()?;
    wait_for_chain(member, 1350, &[&mesh]).map(drop)
}
