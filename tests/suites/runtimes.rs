//! Real container runtimes with Heddle's plugins: cnitool, containerd and podman.
use std::path::PathBuf;

use anyhow::{Context, ensure};
use lab::podman::{IMAGE, Podman, busybox};
use lab::probe::ping;
use lab::{Case, Daemon, Need, Node, Plugins, Processes, Result, Snapshot, cases, find, wait};
use serde_json::Value;

const CONF: &str = "10-heddle.conflist";

pub fn cases() -> Vec<Case> {
    let [busybox, runc] = ["busybox", "runc"].map(Need::Program);
    cases![
        [Need::HeddleCni];
        cnitool_runs_every_command: [Need::Program("cnitool")],
        containerd_connects_containers: [busybox, runc, Need::Program("containerd"), Need::Program("ctr")],
        podman_connects_containers: [busybox, runc, Need::Program("podman")],
    ]
}

/// A node with Heddle's plugins and the shipped conflist.
fn node(name: &str) -> Result<Node> {
    let node = Node::new(name)?;
    Plugins::heddle(&node)?;
    let conf = std::fs::read(find::workspace().join("conf").join(CONF))?;
    node.run(|| std::fs::write(format!("/etc/cni/net.d/{CONF}"), conf))?;
    Ok(node)
}

/// The address of a cached result; `part` is a part of the file's name.
fn address(node: &Node, part: &str) -> Result<std::net::IpAddr> {
    let cached = node.run(|| -> Result<Value> {
        let files = std::fs::read_dir("/var/lib/cni/results")?;
        let files = files
            .map(|file| Ok(file?.path()))
            .collect::<Result<Vec<PathBuf>>>()?;
        let file = files
            .iter()
            .find(|file| file.to_string_lossy().contains(part));
        let file = file.with_context(|| format!("no cached result of {part} in {files:?}"))?;
        Ok(serde_json::from_slice(&std::fs::read(file)?)?)
    })?;
    let address = cached["result"]["ips"][0]["address"].as_str();
    let address = address.with_context(|| format!("no address in {cached}"))?;
    Ok(address.split('/').next().unwrap_or_default().parse()?)
}

/// Traces of attachments on the node: host ends of veth pairs, leases and cached results.
fn traces(node: &Node) -> Result<Vec<String>> {
    let snapshot = Snapshot::of(node.space())?;
    let is_trace = |line: &&str| {
        line.contains("veth")
            || (line.contains("networks/heddle/10.") || line.contains("results/heddle-"))
    };
    Ok(snapshot
        .lines()
        .filter(is_trace)
        .map(str::to_owned)
        .collect())
}

/// `cnitool` 1.3.0 with each of its commands.
fn cnitool_runs_every_command() -> Result {
    let node = node("cnitool")?;
    let pods = [node.pod("a")?, node.pod("b")?];
    let cnitool = |verb: &str, pod: usize| -> Result<String> {
        let netns = pods[pod].netns().to_string_lossy().into_owned();
        let mut command = node.command("cnitool");
        command
            .env("CNI_PATH", "/opt/cni/bin")
            .env("NETCONFPATH", "/etc/cni/net.d");
        command.args([verb, "heddle", &netns]).ok()
    };
    // The first attachment creates the bridge and its gateway address, which stay.
    cnitool("add", 0)?;
    cnitool("del", 0)?;
    let snapshot =
        || Ok::<_, anyhow::Error>(Snapshot::of(node.space())?.without(&["last_reserved_ip"]));
    let before = snapshot()?;
    cnitool("status", 0)?;
    let results: Vec<Value> = [0, 1]
        .into_iter()
        .map(|pod| Ok(serde_json::from_str(&cnitool("add", pod)?)?))
        .collect::<Result<_>>()?;
    let address = results[1]["ips"][0]["address"]
        .as_str()
        .context("an address")?;
    ping(
        pods[0].space(),
        address.split('/').next().unwrap_or_default().parse()?,
    )?;
    for pod in [0, 1] {
        cnitool("check", pod)?;
    }
    // `cnitool gc` passes an empty list of valid attachments, so both pods are removed. Their DEL
    // still succeeds.
    cnitool("gc", 0)?;
    ensure!(
        !traces(&node)?.iter().any(|line| line.contains("veth")),
        "gc left {:?}",
        traces(&node)?
    );
    for pod in [0, 1, 0] {
        cnitool("del", pod)?;
    }
    snapshot()?.same_as(&before)
}

/// `ctr run --cni`: one container keeps running, another pings it and exits.
fn containerd_connects_containers() -> Result {
    let node = node("containerd")?;
    let image = busybox(&node)?;
    let config = r#"
        version = 2
        root = "/run/containerd/root"
        state = "/run/containerd/state"
        disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.snapshotter.v1.btrfs",
            "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
        [grpc]
          address = "/run/containerd.sock"
    "#;
    node.run(|| std::fs::write("/run/containerd.toml", config))?;
    let processes = Processes::new(&node)?;
    let daemon = processes.daemon(&["containerd", "--config", "/run/containerd.toml"])?;
    let ctr = |words: &[&str]| -> Result<String> {
        let mut command = processes.command("ctr");
        command.args(["--address", "/run/containerd.sock", "--namespace", "lab"]);
        let output = command.args(words).ok();
        output.with_context(|| format!("log of containerd: {}", tail(&daemon)))
    };
    wait::until(wait::TIMEOUT, "containerd", || ctr(&["version"]))?;
    ctr(&["image", "import", "--snapshotter", "native", image])?;
    let run = |words: &[&str]| {
        let common = ["run", "--snapshotter", "native", "--cni"];
        ctr(&[&common, words].concat())
    };

    run(&["--detach", IMAGE, "server"])?;
    let address_of_server = address(&node, "lab-server")?.to_string();
    let seen = run(&["--rm", IMAGE, "client", "/bin/ip", "address"])?;
    ensure!(seen.contains("eth0"), "no eth0 in the container: {seen}");
    let ping = ["/bin/ping", "-c", "1", "-W", "2", &address_of_server];
    let echo = run(&[&["--rm", IMAGE, "pings"], &ping[..]].concat())?;
    ensure!(echo.contains("1 packets received"), "{echo}");

    // With `--rm` ctr deletes the attachments of the other containers, so only that of `server`
    // remains.
    let traces = traces(&node)?;
    let links = traces.iter().filter(|line| line.contains("alias")).count();
    let leases: Vec<_> = traces
        .iter()
        .filter(|line| line.contains("networks/"))
        .collect();
    ensure!(
        leases.len() == 1 && leases[0].contains(&address_of_server),
        "leases: {leases:?}"
    );
    ensure!(links <= 1, "links: {traces:?}");
    ctr(&["task", "kill", "--signal", "KILL", "server"])?;
    Ok(())
}

/// podman's CNI backend with the shipped conflist: two containers that can reach each other, then
/// their removal.
fn podman_connects_containers() -> Result {
    let node = node("podman")?;
    let podman = Podman::new(&node)?;
    let run = |name| {
        let words = ["run", "--detach", "--name", name, "--network", "heddle"];
        podman.run(&[&words[..], &[IMAGE]].concat())
    };
    run("a")?;
    let address_of_server = address(&node, &run("b")?)?.to_string();
    let ping = [
        "exec",
        "a",
        "ping",
        "-c",
        "1",
        "-W",
        "2",
        &address_of_server,
    ];
    for _ in 0..2 {
        let echo = podman.run(&ping)?;
        ensure!(echo.contains("1 packets received"), "{echo}");
        // Makes DEL and ADD for a running container.
        podman.run(&["network", "reload", "a"])?;
    }
    podman.run(&["rm", "--force", "--time", "0", "a", "b"])?;
    ensure!(
        traces(&node)?.is_empty(),
        "left behind: {:?}",
        traces(&node)?
    );
    Ok(())
}

/// The last lines of a daemon's log.
fn tail(daemon: &Daemon) -> String {
    let log = daemon.log().unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}
