//! TLS with client certificates, users and their roles.
use std::fs;

use lab::overlay::{Cluster, Member};
use lab::{Authority, Result};

use crate::etcd::store::Store;
use crate::etcd::{config, configure, ping_all};

const PASSWORD: &str = "the password of this laboratory";

/// A node without a certificate of the right authority, and one without permission, report this. Nodes whose permission is revoked keep their
/// connections, also after a restart.
pub fn certificates_and_passwords_are_required() -> Result {
    let mut cluster = Cluster::new("")?;
    let authority = Authority::new()?;
    let store = Store::new(&cluster.fabric, 1, Some(&authority))?;
    for command in [
        "user add root:root",
        "user grant-role root root",
        "role add heddle",
        "role grant-permission heddle --prefix=true readwrite /heddle/",
        &format!("user add 'heddle:{PASSWORD}'"),
        "user grant-role heddle heddle",
        "auth enable",
    ] {
        store.ctl(0, command)?;
    }
    let access = format!(
        "etcd_ca = \"/etc/heddle/ca.crt\"\netcd_certificate = \"/etc/heddle/etcd.crt\"\netcd_key = \"/etc/heddle/etcd.key\"\n\
         etcd_user = \"heddle\"\netcd_password = \"{PASSWORD}\""
    );
    for member in &cluster.members {
        install_certificate(member, &authority.certificate, &authority)?;
        configure(member, &config(&store, &access))?;
    }
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;

    // Another authority.
    let other = Authority::new()?;
    let config = config(&store, &access);
    let mut stranger = Member::new(&cluster.fabric, "n4", 2, 14, &config)?;
    install_certificate(&stranger, &other.certificate, &authority)?;
    stranger.start()?;
    stranger.wait_for("the unknown authority", |status| {
        let problems = status["problems"].to_string();
        problems.contains("it has no pod CIDR yet") && problems.contains("invalid peer certificate")
    })?;
    install_certificate(&stranger, &authority.certificate, &other)?;
    stranger.wait_for("the rejected client certificate", |status| {
        let problems = status["problems"].to_string();
        problems.contains("it has no pod CIDR yet")
            && !problems.contains("invalid peer certificate")
    })?;
    // The certificates are read again.
    install_certificate(&stranger, &authority.certificate, &authority)?;
    stranger.wait_ready(3)?;
    stranger.stop(true)?;

    store.ctl(0, "--user root:root user revoke-role heddle heddle")?;
    // Renewing a lease needs no permission, reading the keys does.
    let first = &mut cluster.members[0];
    first.stop(true)?;
    first.start()?;
    first.wait_for("the missing permission", |status| {
        let warnings = status["warnings"].to_string();
        status["ready"] == true
            && warnings.contains("permission denied")
            && warnings.contains("etcdctl user get")
    })?;
    ping_all(&pods)?;
    first.add_pod("new")?;
    store.ctl(0, "--user root:root user grant-role heddle heddle")?;
    first.wait_for("the restored permission", |status| {
        status["warnings"].as_array().is_some_and(Vec::is_empty)
    })?;
    Ok(())
}

/// Writes a client certificate of `issuer`, and `ca` as the authority that the node accepts.
fn install_certificate(member: &Member, ca: &str, issuer: &Authority) -> Result {
    // The gateway rejects certificates with a common name if authentication is enabled.
    let (certificate, key) = issuer.issue("", &[member.node.name()])?;
    member.node.run(|| -> Result {
        fs::write("/etc/heddle/etcd.key", key)?;
        fs::write("/etc/heddle/etcd.crt", certificate)?;
        Ok(fs::write("/etc/heddle/ca.crt", ca)?)
    })
}
