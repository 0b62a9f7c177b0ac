//! Records a release in `tests/fixtures/releases`. `RELEASING.md` has the commands.
use std::env;
use std::fs;
use std::process::Command;

use anyhow::Context;
use lab::inspect::sh;
use lab::kubernetes::ControlPlane;
use lab::overlay::Member;
use lab::{Fabric, Node, Result, find, wait};
use serde_json::json;

use super::configurations::{self, MINIMAL};
use super::interface::offers::{self, Lines};
use super::release::{BOOT_ID, Release, output_file};
use super::testbed::{
    KUBECONFIG, SETUPS, TIMEOUT, Testbed, WITH_FLOW_HISTORY, json_of, knowledge, read_text,
    wait_for_file,
};
use super::usage::{BGP_ADDRESS, DOMAIN, LAYER2_ADDRESS, RESOLVER};
use lab::releases::Programs;

/// The environment variable with the commit of the release.
pub const COMMIT: &str = "HEDDLE_RECORD";

pub fn interface_and_state() -> Result {
    let (programs, release) = programs_and_release()?;
    let read = |path: &str| {
        #[allow(clippy::disallowed_methods, reason = "no part of the product")]
        let mut git = Command::new("git");
        git.current_dir(find::workspace());
        let output = git.args(["show", &format!("{}:{path}", release.commit)]);
        let output = output.output().ok().filter(|git| git.status.success())?;
        String::from_utf8(output.stdout).ok()
    };
    let example = read("conf/heddle.toml").context("git does not know the commit")?;
    release.write("example.toml", example)?;
    release.write("offers.txt", text(&offers::of_programs(&programs, read)?))?;
    let mut defaults = configurations::effective(&Node::new("n1")?, &programs, MINIMAL)?;
    defaults.insert("node_name".into(), "n1".into());
    release.write("defaults.toml", defaults.to_string())?;
    for setup in SETUPS {
        let testbed = Testbed::new(setup, &programs)?;
        record_node(&release, setup, testbed).context(setup)?;
    }
    Ok(())
}

/// Records the WireGuard private key, and the marker of a node that runs WireGuard.
pub fn wireguard_files() -> Result {
    let (programs, release) = programs_and_release()?;
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = format!("{MINIMAL}\nencryption = \"required\"");
    let mut member = Member::new(&fabric, "n1", 1, 11, &config)?;
    programs.install(&member)?;
    member.start()?;
    record_state_file(&release, &member, "wireguard.key")?;
    record_state_file(&release, &member, "wireguard-in-use")
}

/// Records `upgrade.json`. In this test the daemon runs outside its systemd unit, so
/// `heddle upgrade` cannot restart it and leaves that file behind.
pub fn unfinished_upgrade() -> Result {
    let (programs, release) = programs_and_release()?;
    let mut testbed = Testbed::new("gossip", &programs)?;
    testbed.start()?;
    let (heddle, plugins) = (programs.heddle.display(), programs.heddle_cni.display());
    let script = format!(
        "mount -t tmpfs lab /usr/local; {heddle} install --daemon
         mkdir /usr/local/new; cp {heddle} {plugins} /usr/local/new; echo >>/usr/local/new/heddle
         ! /usr/local/new/heddle upgrade"
    );
    sh(testbed.first.node.space(), &script)?;
    record_state_file(&release, &testbed.first, "upgrade.json")
}

/// The daemon follows the endpoints only of a server with TLS, so this file needs a real one.
pub fn api_servers() -> Result {
    let (programs, release) = programs_and_release()?;
    let mut testbed = Testbed::new("services", &programs)?;
    let control_plane = ControlPlane::without_controllers(&testbed.fabric)?;
    let kubeconfig = control_plane.kubectl().run("config view --flatten")?;
    let member = &mut testbed.first;
    member.node.run(|| fs::write(KUBECONFIG, kubeconfig))?;
    member.start()?;
    record_state_file(&release, member, "api-servers.json")
}

/// Waits for a file in the state directory, and stores it in the recording's top directory.
fn record_state_file(release: &Release, member: &Member, name: &str) -> Result {
    let path = format!("/var/lib/heddle/{name}");
    let content = wait::until(TIMEOUT, name, || read_text(member, &path));
    release.write(name, content.with_context(|| member.log())?)
}

pub fn programs_and_release() -> Result<(Programs, Release)> {
    let commit = env::var(COMMIT)?;
    Ok((Programs::of_release(&commit)?, Release { commit }))
}

fn record_node(release: &Release, setup: &str, mut testbed: Testbed) -> Result {
    let write = |name: &str, content: String| release.write(&format!("{setup}/{name}"), content);
    let pod = testbed.start()?;
    let member = &testbed.first;
    let known = knowledge(&member.status()?);
    let peer_cidr = known["n2"][1][0].as_str().context("no CIDR of n2")?;
    let address = pod.addresses[0].to_string();
    let complete_files = match setup {
        "gossip" => vec![("gossip.json", peer_cidr)],
        "kubernetes" => vec![("kubernetes.json", peer_cidr), ("nodes.jsonl", peer_cidr)],
        "policy" => vec![
            ("kubernetes.json", peer_cidr),
            ("namespaces.jsonl", "team"),
            ("networkpolicies.jsonl", "web"),
            ("pods.jsonl", &address),
        ],
        "domains" => vec![
            ("kubernetes.json", peer_cidr),
            ("nodes.jsonl", peer_cidr),
            ("clusternetworkpolicies.jsonl", DOMAIN),
            ("pods.jsonl", &address),
            ("resolvers.json", RESOLVER),
        ],
        "egress" => vec![
            ("kubernetes.json", peer_cidr),
            ("pods.jsonl", &address),
            ("announced.json", LAYER2_ADDRESS),
            ("egress-services.jsonl", LAYER2_ADDRESS),
        ],
        "names" | "networks" => vec![("gossip.json", peer_cidr), ("names.json", peer_cidr)],
        "services" => vec![
            ("proxy-owners.json", "web"),
            ("announced.json", LAYER2_ADDRESS),
            ("services.json", BGP_ADDRESS),
            ("bgp.json", "192.0.1.1"),
            ("services.jsonl", "older"),
            ("endpointslices.jsonl", &address),
            ("servicecidrs.jsonl", "10.96.0.0/16"),
        ],
        _ => vec![("etcd-nodes.json", peer_cidr)],
    };
    for (file, content) in complete_files {
        wait_for_file(member, file, content)?;
    }
    write("knowledge.json", format!("{known:#}\n"))?;
    write("addresses.json", format!("{}\n", json!(pod.addresses)))?;
    if setup == "policy" {
        write("policy.json", format!("{:#}\n", json_of(member, "policy")?))?;
    }
    if let Some(etcd) = &testbed.etcd {
        write("keys.txt", etcd.ctl(0, "get --prefix /heddle/")?)?;
    }
    write("offers.txt", text(&offers::of_node(member)?))?;
    if WITH_FLOW_HISTORY.contains(&setup) {
        record_outputs(release, setup, member)?;
        // The history of flows is written at the exit.
        testbed.first.stop(false)?;
    }
    release.record_files(setup, &testbed.first.node)
}

/// What the release shows of the state that it stores.
fn record_outputs(release: &Release, setup: &str, member: &Member) -> Result {
    let write = |name: &str, content: String| release.write(&format!("{setup}/{name}"), content);
    if ["names", "networks"].contains(&setup) {
        write("boot-id.txt", fs::read_to_string(BOOT_ID)?)?;
    }
    if setup == "names" {
        write(
            "token.txt",
            member.heddle("token create --ttl 36500d --uses 2").ok()?,
        )?;
        write("gossip-key.txt", member.heddle("gossip-key show").ok()?)?;
    }
    let commands: &[&str] = match setup {
        "names" => &["flows", "names", "electors", "token list"],
        "networks" => &["flows", "networks"],
        "services" => &["flows", "services"],
        _ => &["flows"],
    };
    for command in commands {
        let output = json_of(member, command).context(*command)?;
        write(&output_file(command), format!("{output:#}\n"))?;
    }
    Ok(())
}

fn text(lines: &Lines) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}
