//! Installed plugins are removed, overwritten or moved.
use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};

use crate::install::machine::BIN_DIR;

const INSTALL: &str = "install --from /run/heddle-cni.new --bin-dir /opt/cni/bin";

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

pub fn doctor_names_damage_and_its_remedy_works() -> Result {
    let cluster = installed_node()?;
    let member = &cluster.members[0];
    for (damage, cause) in [
        (
            "cp /usr/bin/true heddle-cni",
            "heddle-cni: it differs from the installed file",
        ),
        ("rm heddle-portmap", "heddle-portmap: it is missing"),
        ("rm loopback", "loopback: it is missing"),
    ] {
        sh(member.node.space(), &format!("cd {BIN_DIR}; {damage}"))?;
        let findings = member.heddle("doctor --json").output()?.stdout;
        ensure!(findings.contains(cause), "{findings}");
        install(member)?;
    }
    member.add_pod("web").map(drop)
}

pub fn moved_directory_works() -> Result {
    let cluster = installed_node()?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let about = sh(
        node,
        &format!("cp -a {BIN_DIR} /run/moved; rm {BIN_DIR}/*; /run/moved/firewall 2>&1"),
    )?;
    ensure!(
        about.starts_with("CNI firewall plugin v1.10.0+heddle\n"),
        "{about}"
    );
    Ok(())
}
