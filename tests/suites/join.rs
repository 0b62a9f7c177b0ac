//! `heddle init`, `join`, `token` and `leave` on nodes without systemd. The suites `install` and
//! `systemd` run them with an installation.

mod encryption;

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, gossip_config};
use lab::probe::ping;
use lab::{Case, Need, Result, cases, wait};
use serde_json::json;

const CONFIG: &str = "/etc/heddle/heddle.toml";
const ISSUER: &str = "192.0.1.11:7946";

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        wrong_tokens_and_hosts_change_nothing: [Need::Program("ip")],
        node_that_leaves_releases_its_cidr: [Need::Program("ip")],
        cluster_from_files_admits_nodes_with_its_settings,
        output_is_in_order_and_fits_80_columns,
        snap_and_other_service_managers_are_named,
        joining_node_inherits_encryption: [Need::Link("wireguard")],
        encryption::host_that_cannot_encrypt_is_refused_before_it_uses_the_token,
        encryption::former_values_say_what_they_mean,
        encryption::server_takes_a_host_behind_nat_without_options: [Need::Link("wireguard")],
    ]
}

fn wrong_tokens_and_hosts_change_nothing() -> Result {
    let mut cluster = initialised("")?;
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let foreign = token(n1, "")?;
    n1.stop(false)?;
    expect_refusal(
        n2,
        &join(&foreign, "n2"),
        "or the daemon there is not running",
    )?;
    n1.node
        .run(|| fs::remove_file("/var/lib/heddle/tokens.json"))?;
    n1.start()?;
    n1.wait_ready(0)?;
    ensure_fails(connect(n2), Failure::Refused).context("the port is open without a token")?;

    let (revoked, expired) = (token(n1, "")?, token(n1, "--ttl 1s")?);
    let valid = token(n1, "--uses 1")?;
    n1.heddle(&format!("token revoke {revoked}")).ok()?;
    expect_refusal(n1, "token revoke 00000000", "it has no token")?;
    wait::until(wait::TIMEOUT, "the expiry", || {
        let list = n1.heddle("token list").ok()?;
        ensure!(
            list.lines().count() == 2 && list.ends_with(" 1\n"),
            "{list}"
        );
        Ok(())
    })?;
    // Tokens survive a restart.
    n1.stop(true)?;
    n1.start()?;
    n1.wait_ready(0)?;
    // More than the issuer keeps open, and one that does not speak TLS.
    let mut idle = (0..80).map(|_| connect(n3)).collect::<Result<Vec<_>>>()?;
    idle[79].write_all(&[0xff; 4096])?;
    for (text, name, message) in [
        (&valid[1..], "n2", "this is not a token"),
        (&valid[..valid.len() - 4], "n2", "mistyped or incomplete"),
        (&foreign, "n2", "has not issued this token"),
        (&revoked, "n2", "the token was revoked"),
        (&expired, "n2", "the token has expired"),
        (
            &valid,
            "n1",
            "is already named n1: choose another one with --node-name",
        ),
        (&valid, "n/2", "not a valid node name"),
    ] {
        expect_refusal(n2, &join(text, name), message)?;
    }
    sh(
        n2.node.space(),
        "ip route add unreachable 192.0.1.11; ip route add unreachable fd00:1::11",
    )?;
    expect_refusal(n2, &join(&valid, "n2"), "TCP port 7946 is open")?;

    // IPv6 is left. The join fails after the exchange, and its use is kept for this address.
    sh(
        n2.node.space(),
        "ip route del fd00:1::11; ip route add 10.33.0.0/16 via 192.0.1.1",
    )?;
    expect_refusal(
        n2,
        &join(&valid, "n2"),
        "contains 10.33.0.0/16, to which this host has a route",
    )?;
    expect_refusal(n3, &join(&valid, "n3"), "the token is used up")?;
    sh(n2.node.space(), "ip route del 10.33.0.0/16")?;
    n2.heddle(&join(&valid, "n2")).ok()?;
    n2.start()?;
    n2.wait_for("the start", |status| status["pod_cidrs"] == json!([]))?;
    expect_refusal(
        n2,
        &(join(&valid, "n2") + " --wait 0"),
        "not ready after 0 s",
    )?;
    sh(n2.node.space(), "ip route del 192.0.1.11")?;
    n2.wait_ready(1)?;
    wait::until(wait::TIMEOUT, "the end of the token", || {
        ensure_fails(connect(n3), Failure::Refused).context("the port is open")?;
        Ok(())
    })?;
    ensure!(n2.heddle(&join(&valid, "n2")).ok()?.contains("n2 is ready"));
    expect_refusal(n2, &join(&valid, "other"), "--node-name differs")?;
    expect_refusal(n3, &join(&token(n1, "")?, "n2"), "is already named n2")
}

/// The range has two node CIDRs, so the third node can only get that of the second.
fn node_that_leaves_releases_its_cidr() -> Result {
    let mut cluster = initialised("--cidr 10.32.0.0/23")?;
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    expect_refusal(n1, "init --no-install --encrypt", "--encrypt differs")?;
    let first = token(n1, "")?;
    // A proxy for the internet is not for the issuer.
    let mut command = n2.heddle(&join(&first, "n2"));
    for variable in ["https_proxy", "HTTPS_PROXY", "ALL_PROXY"] {
        command.env(variable, "http://127.0.0.1:9");
    }
    command.ok()?;
    n2.start()?;
    let cidrs = n2.wait_ready(1)?["pod_cidrs"].clone();
    n1.wait_ready(1)?;
    expect_refusal(n1, "leave", "this node is an elector")?;
    let placed = n2.add_pod("web")?;
    expect_refusal(n2, "leave --force", "it still has containers")?;
    n2.delete_pod(&placed.pod)?;

    // Any node can issue a token.
    n3.heddle(&join(&token(n2, "")?, "n3")).ok()?;
    ensure!(n2.heddle("leave").ok()? == "n2 has left the cluster\n");
    ensure!(n2.heddle("leave").ok()? == "this host is not in a cluster\n");
    let rest = sh(
        n2.node.space(),
        "ls -A /etc/cni/net.d; ip -br link | grep -v '^lo \\|^eth0@' || true",
    )?;
    ensure!(rest.is_empty() && key(n2)? != key(n1)?, "{rest}");
    n1.wait_for("the end of n2", |status| {
        status["peers"].get("n2").is_none()
    })?;
    n3.start()?;
    ensure!(n3.wait_ready(1)?["pod_cidrs"] == cidrs);

    n2.heddle("init --no-install").ok()?;
    expect_refusal(n2, &join(&first, "n2"), "a node of another cluster")?;
    expect_refusal(n2, "leave", "the daemon is not running")?;
    n2.heddle("leave --force").ok()?;
    n2.heddle(&join(&first, "n2")).ok().map(drop)
}

fn cluster_from_files_admits_nodes_with_its_settings() -> Result {
    let more = "routing = \"vxlan\"\nvni = 7\ngossip_port = 7000\nmetrics_port = 7949";
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], more))?;
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let written = [config(n1)?, config(n2)?];
    n1.start()?;
    n1.wait_ready(0)?;
    let output = n1.heddle("init --no-install").ok()?;
    let printed = output
        .split_once("echo ")
        .and_then(|(_, rest)| rest.split_once(" | "));
    let (first, _) = printed.with_context(|| output.clone())?;
    let output = n2
        .heddle(&join("-", "n2"))
        .stdin(format!("\u{feff}{first}\r\n"))
        .ok()?;
    ensure!(
        output.contains("next: run `heddle daemon`") && !output.contains("wrote"),
        "{output}"
    );
    ensure!(
        [config(n1)?, config(n2)?] == written,
        "a file that was written by hand has changed"
    );

    // The file of the issuer has the former key.
    n1.heddle("gossip-key rotate").ok()?;
    n3.node
        .run(|| fs::write(CONFIG, "# Mine.\ngrace_seconds = 77\n"))?;
    let fresh = token(n1, "")?;
    expect_refusal(n3, &join(first, "n3"), "is older than the gossip key")?;
    n3.heddle(&join(&fresh, "n3")).ok()?;
    let joined = config(n3)?;
    ensure!(
        joined.starts_with("# Mine.\ngrace_seconds = 77\n"),
        "{joined}"
    );
    ensure!(
        joined.contains("vni = 7\n") && !joined.contains("metrics_port"),
        "{joined}"
    );
    n3.start()?;
    n3.wait_ready(1)?;
    n1.wait_ready(1)?;
    let client = n1.add_pod("client")?.pod;
    ping(client.space(), n3.add_pod("web")?.addresses[0])?;
    n1.delete_pod(&client)?;
    // The tokens of all issuers end, but a node can repeat its own command.
    let former = token(n3, "")?;
    n1.heddle("gossip-key rotate").ok()?;
    n2.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
    expect_refusal(n2, &join(&former, "n2"), "is older than the gossip key")?;
    ensure!(
        n3.heddle(&join(&fresh, "n3"))
            .ok()?
            .starts_with("n3 is ready")
    );
    let second = token(n3, "")?;
    ensure!(
        n1.heddle(&join(&second, "n1"))
            .ok()?
            .starts_with("n1 is ready")
    );

    // The only elector is reinstalled.
    n1.stop(false)?;
    n1.node
        .run(|| fs::rename("/etc/heddle", "/etc/heddle.old"))?;
    expect_refusal(n1, &join(&second, "n1"), "contains the state of a node")?;
    sh(n1.node.space(), "rm -r /var/lib/heddle")?;
    n1.heddle(&join(&second, "n1")).ok()?;
    n1.start()?;
    n1.wait_ready(1).map(drop)
}

/// `init` and `join` print the result and then the next step, both before and after the daemon has
/// started.
fn output_is_in_order_and_fits_80_columns() -> Result {
    let mut cluster = unconfigured()?;
    let [n1, n2, _] = &mut cluster.members[..] else {
        unreachable!()
    };
    let init = "init --no-install --node-name n1";
    expect_layout(n1, init, &["range is", "next: ", "then: "])?;
    n1.start()?;
    n1.wait_ready(0)?;
    let parts = ["n1 is ready", "range is", "| heddle join -"];
    expect_layout(n1, init, &parts)?;
    let tokens = || Result::<_>::Ok(n1.heddle("token list").ok()?.lines().count());
    let before = tokens()?;
    let output = n1.heddle(&format!("{init} --no-token")).ok()?;
    ensure!(!output.contains("join") && tokens()? == before, "{output}");

    let join = join(&token(n1, "")?, "n2");
    expect_layout(n2, &join, &["wrote ", "next: "])?;
    n2.start()?;
    n2.wait_ready(1)?;
    expect_layout(n2, &join, &["n2 is ready", "connected to 1 of 1 peer"])
}

/// Runs a command whose output must have these parts in this order. Only the indented lines, which
/// are meant to be copied, may be longer than 80 columns.
fn expect_layout(member: &Member, words: &str, parts: &[&str]) -> Result {
    let output = member.heddle(words).env_remove("SUDO_USER").ok()?;
    let mut rest = output.as_str();
    for part in parts {
        let found = rest.split_once(part);
        (_, rest) = found.with_context(|| format!("{part:?} is missing or early: {output}"))?;
    }
    let fits = |line: &str| line.len() <= 80 || line.starts_with("    ");
    ensure!(output.lines().all(fits), "{output}");
    Ok(())
}

/// The lab's nodes have no systemd. The snap is imitated by the PID file of its dockerd.
fn snap_and_other_service_managers_are_named() -> Result {
    let mut cluster = initialised("")?;
    let [n1, n2, _] = &mut cluster.members[..] else {
        unreachable!()
    };
    let snap = "Docker from the snap is not supported";
    sh(
        n2.node.space(),
        "install -D /dev/null /run/snap.docker/docker.pid",
    )?;
    let joined = n2.heddle(&join(&token(n1, "")?, "n2")).ok()?;
    ensure!(joined.contains(snap), "{joined}");
    n2.start()?;
    n2.wait_ready(1)?;
    for (member, has_snap) in [(&*n1, false), (&*n2, true)] {
        let findings = member.heddle("doctor").output()?.stdout;
        ensure!(findings.contains(snap) == has_snap, "{findings}");
    }
    let left = n2.heddle("leave").output()?;
    ensure!(left.stderr.contains("rc-service heddle stop"), "{left:?}");
    Ok(())
}

/// A new node gets the setting, and names spread through the tunnel.
fn joining_node_inherits_encryption() -> Result {
    let mut cluster = initialised("--encrypt")?;
    let [n1, _, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    n3.heddle(&join(&token(n1, "")?, "n3")).ok()?;
    n3.start()?;
    for member in [&*n1, &*n3] {
        ensure!(config(member)?.contains("\nencryption = \"required\"\n"));
        member.wait_ready(1)?;
    }
    let web = n3.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
    ping(n1.add_pod("client")?.pod.space(), web.addresses[0])?;
    wait::until(wait::TIMEOUT, "the name", || {
        let names = n1.heddle("names").ok()?;
        ensure!(names.contains("web "), "{names}");
        Ok(())
    })
}

/// Three hosts without a configuration.
fn unconfigured() -> Result<Cluster> {
    let cluster = Cluster::new("")?;
    for member in &cluster.members {
        member.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
    }
    Ok(cluster)
}

/// The same after the first has run `heddle init` with these options, and is ready.
fn initialised(options: &str) -> Result<Cluster> {
    let mut cluster = unconfigured()?;
    cluster.members[0].init(options)?;
    Ok(cluster)
}

fn token(issuer: &Member, options: &str) -> Result<String> {
    let output = issuer.heddle(&format!("token create {options}")).ok()?;
    ensure!(
        output.starts_with("heddle1_") && output.lines().count() == 1,
        "{output}"
    );
    Ok(output.trim().to_owned())
}

/// The arguments of `heddle`.
fn join(token: &str, name: &str) -> String {
    format!("join --no-install --node-name {name} {token}")
}

fn connect(from: &Member) -> Result<TcpStream> {
    Ok(from.node.run(|| TcpStream::connect(ISSUER))?)
}

/// The command fails with one line, and changes no file.
pub fn expect_refusal(member: &Member, command: &str, message: &str) -> Result {
    let before = files(member);
    let output = member.heddle(command).output()?;
    let is_refused = !output.status.success() && output.stderr.lines().count() == 1;
    ensure!(
        is_refused && output.stderr.contains(message),
        "no {message:?} in {output:?}"
    );
    ensure!(files(member) == before, "{command} has changed files");
    Ok(())
}

/// The configuration, and which directories exist.
fn files(member: &Member) -> String {
    let directories = ["/etc/heddle", "/var/lib/heddle", "/run/heddle"];
    let exist = member
        .node
        .run(|| directories.map(|path| fs::exists(path).ok()));
    format!("{}{exist:?}", config(member).unwrap_or_default())
}

fn config(member: &Member) -> Result<String> {
    Ok(member.node.run(|| fs::read_to_string(CONFIG))?)
}

fn key(member: &Member) -> Result<String> {
    sh(member.node.space(), &format!("grep '^keys = ' {CONFIG}"))
}
