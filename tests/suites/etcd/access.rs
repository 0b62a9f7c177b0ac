//! TLS with client certificates, users and their roles.
use std::fs;

use anyhow::ensure;
use lab::etcd::{Certificates, LOGIN, Options, Store};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, ping_all};
use lab::{Authority, Fabric, Result};

use crate::etcd::{cluster, config, configure};

const TLS: &str = "etcd_ca = \"/etc/heddle/ca.crt\"\netcd_certificate = \"/etc/heddle/etcd.crt\"\netcd_key = \"/etc/heddle/etcd.key\"";

/// A node without a certificate of the right authority, and one without permission, report this.
/// Nodes whose permission is revoked keep their connections, also after a restart.
pub fn certificates_and_passwords_are_required() -> Result {
    let mut cluster = Cluster::new("")?;
    let authority = Authority::new()?;
    let mut store = Store::new(&cluster.fabric, 1, Some(&authority))?;
    store.add_users()?;
    store.ctl(0, "auth enable")?;
    let access = format!("{TLS}\n{LOGIN}");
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
        problems.contains("it has no subnet yet") && problems.contains("invalid peer certificate")
    })?;
    install_certificate(&stranger, &authority.certificate, &other)?;
    stranger.wait_for("the rejected client certificate", |status| {
        let problems = status["problems"].to_string();
        problems.contains("it has no subnet yet") && !problems.contains("invalid peer certificate")
    })?;
    // The certificates are read again.
    install_certificate(&stranger, &authority.certificate, &authority)?;
    stranger.wait_ready(3)?;
    stranger.stop(true)?;

    store.ctl(0, "user revoke-role heddle heddle")?;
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
    store.ctl(0, "user grant-role heddle heddle")?;
    first.wait_for("the restored permission", |status| {
        status["warnings"].as_array().is_some_and(Vec::is_empty)
    })?;
    Ok(())
}

/// A running node learns about new ones after authentication was enabled, after its token was
/// revoked, and after authentication was disabled.
pub fn nodes_follow_changes_of_the_authentication() -> Result {
    let (mut cluster, mut store) = cluster(1, LOGIN)?;
    store.add_users()?;
    cluster.members.push(Member::new(
        &cluster.fabric,
        "n4",
        2,
        14,
        &config(&store, LOGIN),
    )?);
    cluster.members[0].start()?;
    cluster.members[0].wait_ready(0)?;
    for (peers, change) in (1..).zip([
        "auth enable",
        "user passwd heddle --interactive=false <<END\nlaboratory\nEND",
        "auth disable",
    ]) {
        store.ctl(0, change)?;
        store.kill(0);
        store.start()?;
        cluster.members[peers].start()?;
        cluster.members[0].wait_ready(peers)?;
    }
    Ok(())
}

/// The usual results of `openssl` work, and each other one is named as the cause.
pub fn files_of_openssl_are_accepted_or_explained() -> Result {
    const CONNECTED: &str = "there are no subnets of flannel";
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let member = Member::new(&fabric, "n1", 1, 11, "")?;
    let options = Options {
        certificates: Some(self_signed(&member)?),
        ..Options::default()
    };
    let store = Store::with(&fabric, 1, &options)?;
    configure(&member, &config(&store, TLS))?;
    // Without extensions, OpenSSL before 3.2 issues version 1.
    let issue = "openssl req -new -key etcd.key -subj /O=heddle | openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 2 -out etcd.crt";
    for (commands, expected) in [
        (
            format!("openssl genrsa -traditional -out etcd.key 2048; {issue}"),
            CONNECTED,
        ),
        (
            format!("openssl genpkey -algorithm ed25519 -out etcd.key; {issue}"),
            CONNECTED,
        ),
        (
            format!("openssl ecparam -genkey -name secp384r1 -out etcd.key; {issue}"),
            CONNECTED,
        ),
        (
            "cat etcd.key >>etcd.crt; cp etcd.crt etcd.key".into(),
            CONNECTED,
        ),
        (
            "cp ca.key etcd.key".into(),
            "not the key of the first certificate",
        ),
        (
            "openssl pkey -in ca.key -aes128 -passout pass:laboratory -out etcd.key".into(),
            "no unencrypted private key",
        ),
        (
            format!("openssl ecparam -genkey -name secp521r1 -out etcd.key; {issue}"),
            "for a new key: `openssl genpkey",
        ),
        (
            "openssl x509 -in ca.crt -outform der -out etcd.crt".into(),
            "convert it: `openssl x509",
        ),
    ] {
        sh(member.node.space(), &format!("cd /etc/heddle; {commands}"))?;
        let output = member.heddle("import flannel-etcd").output()?;
        ensure!(output.stderr.contains(expected), "{commands}: {output:?}");
    }
    Ok(())
}

/// Creates `ca.crt` and `ca.key` in `/etc/heddle`. The first member of etcd uses them as its own
/// certificate too.
pub fn self_signed(member: &Member) -> Result<Certificates> {
    let run = |commands: &str| sh(member.node.space(), &format!("cd /etc/heddle; {commands}"));
    let certificate = run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd \
         -addext subjectAltName=IP:192.0.1.31,IP:127.0.0.1 -keyout ca.key -out ca.crt; cat ca.crt",
    )?;
    Ok(Certificates {
        authority: certificate.clone(),
        certificate,
        key: run("cat ca.key")?,
    })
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
