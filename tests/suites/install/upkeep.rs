//! Another program removes or overwrites installed plugins while the daemon runs.
use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::{Result, find, wait};
use serde_json::Value;

use crate::install::machine::BIN_DIR;

/// Beside the daemon's program, as in the image.
const COPY: &str = "/opt/cni/heddle-cni";
const INSTALL: &str = "install --from /run/heddle-cni.new --bin-dir /opt/cni/bin";
const CHECKSUMS: &str = "cd /opt/cni/bin; sha256sum *; stat -c '%N %a' *";

/// One node whose plugins the installer has written, and whose daemon is ready.
fn installed_node() -> Result<Cluster> {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.members.truncate(1);
    cluster.write_nodes(&NODES[..1])?;
    let member = &cluster.members[0];
    // As in the DaemonSet, the directory is mounted at the path that it has in its file system.
    let script = format!(
        "mv {BIN_DIR}/heddle-cni /run/heddle-cni.new
         mkdir /run/disk; mount -t tmpfs lab /run/disk; mkdir -p /run/disk{BIN_DIR}
         mount --bind /run/disk{BIN_DIR} {BIN_DIR}"
    );
    sh(member.node.space(), &script)?;
    install(member)?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

fn install(member: &Member) -> Result {
    member.heddle(INSTALL).ok().map(drop)
}

pub fn daemon_restores_the_plugins() -> Result {
    let cluster = installed_node()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    member.node.add_program(&find::heddle_cni()?, COPY)?;
    // This name belongs to another installer from now on.
    sh(space, &format!("cp /usr/bin/true {BIN_DIR}/macvlan"))?;
    let intact = sh(space, CHECKSUMS)?;
    for damage in [
        "cp /usr/bin/true heddle-bridge",
        "chmod 644 heddle-cni; rm loopback heddle-portmap; ln -sf macvlan heddle-tap",
    ] {
        sh(space, &format!("cd {BIN_DIR}; {damage}"))?;
        wait::until(wait::TIMEOUT, damage, || {
            ensure!(sh(space, CHECKSUMS)? == intact, "{}", member.log());
            Ok(())
        })?;
    }
    member.wait_ready(0)?;
    member.add_pod("web").map(drop)
}

/// `doctor` names the file too, and the remedy works.
pub fn daemon_without_a_copy_is_not_ready() -> Result {
    let cluster = installed_node()?;
    let member = &cluster.members[0];
    // Only the daemon knows of a program that has disappeared with its manifest.
    for (damage, cause, check) in [
        (
            "cp /usr/bin/true heddle-cni",
            "heddle-cni: it differs from the installed file",
            "plugins",
        ),
        (
            "rm .heddle.manifest heddle-cni",
            "heddle-cni: it is missing",
            "daemon",
        ),
    ] {
        sh(member.node.space(), &format!("cd {BIN_DIR}; {damage}"))?;
        member.wait_for(cause, |status| {
            status["ready"] == false && status["problems"].to_string().contains(cause)
        })?;
        let findings = member.heddle("doctor --json").output()?.stdout;
        let findings: Vec<Value> = serde_json::from_str(&findings)?;
        let is_expected = |finding: &Value| {
            finding["check"] == check && finding["text"].to_string().contains(cause)
        };
        ensure!(findings.iter().any(is_expected), "{findings:#?}");
        install(member)?;
        member.wait_ready(0).context(damage)?;
    }
    Ok(())
}
