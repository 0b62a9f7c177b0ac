//! Daemons outside of Kubernetes with short-lived client certificates, and a real API server of
//! their own.
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use lab::kubernetes::{API_SERVER_IP, ControlPlane, Kubectl, new_node};
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Authority, Fabric, Result, wait};
use serde_json::{Value, json};

const LIFETIME: Duration = Duration::from_secs(120);
const DURATION: Duration = Duration::from_secs(600);
/// Each round renews the certificates and changes a policy.
const PAUSE: Duration = Duration::from_secs(20);
/// A watch is authenticated only when it begins. A restart of the server makes all begin again.
const RESTART_INTERVAL: Duration = Duration::from_secs(240);
const PORT: u16 = 6444;
const USER: &str = "heddle";
const CONFIG: &str =
    "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\nnetwork_policy = true";

/// Where a daemon finds its certificate.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// One file with the key, as that of kubelet.
    File,
    /// The kubeconfig itself, as those of kubeadm.
    Kubeconfig,
    Plugin,
}

pub fn daemons_follow_changes_while_their_certificates_are_renewed() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let control_plane = ControlPlane::without_controllers(&fabric)?;
    let clients = Authority::new()?;
    let mut api_server = control_plane.api_server_for_clients_of(&clients, PORT)?;
    let kubectl = control_plane.kubectl();
    kubectl.run(&format!(
        "create clusterrolebinding {USER} --clusterrole=cluster-admin --user={USER}"
    ))?;
    let authority = control_plane.ca_certificate()?;
    let mut daemons = Vec::new();
    for (number, source) in (1..).zip([Source::File, Source::Kubeconfig, Source::Plugin]) {
        let name = format!("n{number}");
        let (_, mut node) = new_node(&name, &format!("192.0.1.1{number}"), number);
        node["metadata"] = json!({"name": name});
        kubectl.apply(node.to_string())?;
        let mut member = Member::new(&fabric, &name, 1, 10 + number, CONFIG)?;
        renew(&member, source, &clients, &authority)?;
        member.start()?;
        daemons.push((member, source));
    }
    let start = Instant::now();
    let mut next_restart = start + RESTART_INTERVAL;
    let mut changes = 0;
    while start.elapsed() < DURATION {
        sleep(PAUSE);
        for (member, source) in &daemons {
            renew(member, *source, &clients, &authority)?;
        }
        if Instant::now() >= next_restart {
            drop(api_server);
            api_server = control_plane.api_server_for_clients_of(&clients, PORT)?;
            next_restart += RESTART_INTERVAL;
        }
        changes += 1;
        let version = create_policy(&kubectl, changes)?;
        for (member, source) in &daemons {
            expect_version(member, version)
                .with_context(|| format!("{source:?}: {}", member.log()))?;
        }
    }
    for (member, source) in &daemons {
        let log = member.log();
        ensure!(!log.contains("Unauthorized"), "{source:?}: {log}");
    }
    println!("{changes} changes in {:.0?}", start.elapsed());
    Ok(())
}

fn renew(member: &Member, source: Source, clients: &Authority, authority: &str) -> Result {
    let expiry = Timestamp::now() + LIFETIME;
    let (certificate, key) = clients.issue_for(USER, LIFETIME)?;
    let user = match source {
        Source::File => {
            replace(member, "client.pem", &format!("{certificate}{key}"))?;
            json!({"client-certificate": "client.pem", "client-key": "client.pem"})
        }
        Source::Kubeconfig => {
            json!({"client-certificate-data": STANDARD.encode(certificate), "client-key-data": STANDARD.encode(key)})
        }
        Source::Plugin => {
            let status = json!({"clientCertificateData": certificate, "clientKeyData": key, "expirationTimestamp": expiry});
            replace(member, "issued", &json!({"status": status}).to_string())?;
            json!({"exec": {"command": "cat", "args": ["/etc/heddle/issued"]}})
        }
    };
    let cluster = json!({"server": format!("https://{API_SERVER_IP}:{PORT}"), "certificate-authority-data": STANDARD.encode(authority)});
    let kubeconfig = json!({
        "current-context": "x",
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    });
    replace(member, "kubeconfig", &kubeconfig.to_string())
}

fn replace(member: &Member, name: &str, content: &str) -> Result {
    member.node.run(|| {
        fs::write("/etc/heddle/new", content)?;
        Ok(fs::rename(
            "/etc/heddle/new",
            format!("/etc/heddle/{name}"),
        )?)
    })
}

/// Returns its resource version.
fn create_policy(kubectl: &Kubectl, number: usize) -> Result<u64> {
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": format!("p{number}")}, "spec": {"podSelector": {}},
    });
    kubectl.apply(policy.to_string())?;
    let created = kubectl.get(&format!("networkpolicy p{number}"))?;
    let version = created["metadata"]["resourceVersion"].as_str();
    Ok(version.context("no version")?.parse()?)
}

fn expect_version(member: &Member, version: u64) -> Result {
    wait::until(TIMEOUT, "rules for the last change", || {
        let description: Value = serde_json::from_str(&member.heddle("policy --json").ok()?)?;
        let applied = description["versions"]["network_policies"].as_u64();
        ensure!(applied >= Some(version), "{applied:?}");
        Ok(())
    })
}
