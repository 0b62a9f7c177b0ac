//! Virtual nodes that run `heddle daemon` on a fabric.
mod cluster;
mod hosts;
mod machine;

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

pub use cluster::{Cluster, GOSSIP_KEY, NODES, gossip_config};
pub use hosts::{Internet, wait_for_route};
pub use machine::{Machine, Place};

use crate::busy::BusyConnection;
use crate::probe::ping;
use crate::{
    Command, Daemon, Fabric, Need, Node, Plugins, Pod, Result, Trust, find, shipped, wait,
};

/// The requirements of every case with a daemon.
pub const NEEDS: [Need; 6] = [
    Need::HeddleCni,
    Need::Heddle,
    Need::Link("vxlan"),
    Need::Program("ip"),
    Need::Program("nft"),
    Need::Program("sysctl"),
];
/// The cluster CIDRs of the lab.
pub const CLUSTER: [&str; 2] = ["10.32.0.0/16", "fd32::/48"];
/// The path of `heddle` on a node.
pub const PROGRAM: &str = "/opt/cni/heddle";
/// The time for a repair that an event of the kernel causes. The periodic resync, 30 s after the
/// previous one, is too late for it.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two commands in a virtual machine, which leaves its only processor to the
/// daemons.
const EMULATED_STATUS_PAUSE: Duration = Duration::from_millis(300);

/// A node of an overlay with installed plugins and, between [`Member::start`] and [`Member::stop`],
/// a running daemon.
#[derive(Debug)]
pub struct Member {
    pub node: Node,
    /// Heddle's plugins on the node.
    pub plugins: Plugins,
    daemon: Option<Daemon>,
    /// Only with `HEDDLE_BUSY`, from the first start of the daemon.
    busy: Option<BusyConnection>,
}

/// A pod and its addresses.
#[derive(Clone, Debug)]
pub struct Placed {
    pub pod: Pod,
    /// The addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
}

impl Member {
    /// Creates a node with host number `host` on switch `switch`, without starting its daemon. Its
    /// `heddle.toml` contains the node's name, [`CLUSTER`] and `config`.
    ///
    /// The node trusts all addresses, unless `config` contains `trusted_networks` or `"preferred"`.
    /// Most cases create no Pod objects for their pods, so on Kubernetes `network_policy` is false
    /// unless `config` mentions it.
    pub fn new(fabric: &Fabric, name: &str, switch: u8, host: u8, config: &str) -> Result<Member> {
        let node = Node::new(name)?;
        node.space().set_trust(Trust::for_config(config));
        fabric.join(&node, switch, host)?;
        let plugins = Plugins::heddle(&node)?;
        let lacks_pod_objects =
            config.contains("membership = \"kubernetes\"") && !config.contains("network_policy");
        let policies = if lacks_pod_objects {
            "network_policy = false\n"
        } else {
            ""
        };
        let text =
            format!("node_name = \"{name}\"\ncluster_cidrs = {CLUSTER:?}\n{policies}{config}\n");
        node.run(|| -> Result {
            fs::create_dir_all("/etc/heddle")?;
            Ok(fs::write("/etc/heddle/heddle.toml", text)?)
        })?;
        node.add_program(&find::heddle()?, PROGRAM)?;
        Ok(Member {
            node,
            plugins,
            daemon: None,
            busy: None,
        })
    }

    /// Starts the daemon with the shipped capabilities.
    pub fn start(&mut self) -> Result {
        self.start_by(&[])
    }

    /// Starts the daemon through another program, for example `unshare`, which gets its command
    /// line as arguments. Only the daemon is restricted to the shipped capabilities.
    pub fn start_by(&mut self, before: &[&str]) -> Result {
        self.launch(before, &shipped::capabilities())
    }

    /// Starts the daemon with other capabilities than the shipped ones, such as `NET_ADMIN`.
    pub fn start_with_capabilities(&mut self, capabilities: &[&str]) -> Result {
        self.launch(&[], capabilities)
    }

    fn launch(&mut self, before: &[&str], capabilities: &[&str]) -> Result {
        let daemon = shipped::start_daemon(PROGRAM, capabilities, |words| {
            Daemon::start(self.node.space(), &[before, words].concat())
        })?;
        self.daemon = Some(daemon);
        if self.busy.is_none() {
            self.busy = BusyConnection::start_if_requested(&self.node)?;
        }
        Ok(())
    }

    /// The process id of the running daemon.
    pub fn pid(&self) -> Result<nix::unistd::Pid> {
        let daemon = self.running()?;
        ensure!(daemon.is_running(), "the daemon has exited: {}", self.log());
        Ok(daemon.pid())
    }

    /// Stops the daemon by SIGKILL if `kill` is true, otherwise by SIGTERM, and waits until it has
    /// exited.
    pub fn stop(&mut self, kill: bool) -> Result {
        let mut daemon = self.daemon.take().context("the daemon was not started")?;
        let signal = if kill {
            nix::sys::signal::SIGKILL
        } else {
            nix::sys::signal::SIGTERM
        };
        daemon.signal(signal)?;
        daemon.wait();
        Ok(())
    }

    /// Replaces the daemon's program, as an upgrade does.
    pub fn replace_program(&self, program: &[u8]) -> Result {
        self.node.remove_program(PROGRAM)?;
        self.node.run(|| -> Result {
            fs::write(PROGRAM, program)?;
            let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            Ok(fs::set_permissions(PROGRAM, executable)?)
        })
    }

    /// Suspends the daemon (SIGSTOP) or resumes it (SIGCONT).
    pub fn pause(&self, pause: bool) -> Result {
        let daemon = self.running()?;
        let signal = match pause {
            true => nix::sys::signal::SIGSTOP,
            false => nix::sys::signal::SIGCONT,
        };
        daemon.signal(signal)?;
        // One thread takes the signal, and the others run until it has had its turn.
        wait::until(wait::TIMEOUT, "the effect of the signal", || {
            for task in fs::read_dir(format!("/proc/{}/task", daemon.pid()))? {
                let status = fs::read_to_string(task?.path().join("status"))?;
                ensure!(status.contains("(stopped)") == pause, "{status}");
            }
            Ok(())
        })
    }

    /// The log of the daemon since its start.
    pub fn log(&self) -> String {
        self.daemon
            .as_ref()
            .and_then(|daemon| daemon.log().ok())
            .unwrap_or_default()
    }

    /// See [`Daemon::memory`].
    pub fn memory(&self) -> Result<f64> {
        self.running()?.memory()
    }

    /// See [`Daemon::peak_memory`].
    pub fn peak_memory(&self) -> Result<f64> {
        self.running()?.peak_memory()
    }

    /// The daemon, if it was started and not stopped.
    pub fn running(&self) -> Result<&Daemon> {
        self.daemon.as_ref().context("the daemon was not started")
    }

    /// `heddle` with these arguments, to run on the node.
    pub fn heddle(&self, words: &str) -> Command {
        let mut command = self.node.command(PROGRAM);
        command.args(words.split_whitespace());
        command
    }

    /// The output of `heddle status --json`.
    pub fn status(&self) -> Result<Value> {
        let output = self.heddle("status --json").output()?;
        serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))
    }

    /// Waits until `good` accepts the status, and returns the status.
    pub fn wait_for(&self, what: &str, good: impl Fn(&Value) -> bool) -> Result<Value> {
        let pause = match Need::VirtualMachine.missing() {
            None => EMULATED_STATUS_PAUSE,
            Some(_) => Duration::ZERO,
        };
        let attempt = || -> Result<Value> {
            let status = self.status()?;
            ensure!(good(&status), "{status:#}");
            Ok(status)
        };
        let waited = wait::until(wait::TIMEOUT, what, || {
            attempt().inspect_err(|_| std::thread::sleep(pause))
        });
        waited.with_context(|| format!("{}: {}", self.node.name(), tail(&self.log())))
    }

    /// Waits until the node is ready and has `peers` established peers.
    pub fn wait_ready(&self, peers: usize) -> Result<Value> {
        self.wait_for(&format!("readiness with {peers} peers"), |status| {
            is_ready(status, peers)
        })
    }

    /// Adds a harmless firewall rule that the programs for open pairs cannot reproduce, so that all
    /// connections of this host's containers start on the slow path and have conntrack entries.
    pub fn close_open_pairs(&self) -> Result {
        let chain = "chain c { type filter hook forward priority 0; tcp dport 1 drop; }";
        let table = format!("table inet no_open_pairs {{ {chain}; }}");
        self.node.command("nft").arg(table).ok()?;
        self.wait_for("the end of open pairs", |status| {
            status["fast_path"]["open_pairs"] == false
        })
        .map(drop)
    }

    /// Waits for a conflist, as a container runtime does, and adds a pod. The daemon writes the
    /// file after it has connected its peers.
    pub fn add_pod(&self, name: &str) -> Result<Placed> {
        self.add_pod_with_args(name, "")
    }

    /// Like [`Member::add_pod`], with this value of `CNI_ARGS`.
    pub fn add_pod_with_args(&self, name: &str, args: &str) -> Result<Placed> {
        wait::until(wait::TIMEOUT, "conflist", || {
            let mut files = self.node.run(|| fs::read_dir("/etc/cni/net.d"))?.flatten();
            ensure!(
                files.any(|file| file.path().extension() == Some("conflist".as_ref())),
                "{}: {}",
                self.node.name(),
                tail(&self.log())
            );
            Ok(())
        })?;
        let pod = self.node.pod(name)?;
        let addresses = self.attach(&pod, args)?;
        self.wait_until_busy()?;
        Ok(Placed { pod, addresses })
    }

    /// With `HEDDLE_BUSY`, waits once until the daemon has admitted the busy connection, which
    /// needs the bridge of the first pod.
    fn wait_until_busy(&self) -> Result {
        let (Some(busy), Some(_)) = (&self.busy, &self.daemon) else {
            return Ok(());
        };
        let is_first_call = busy.take_confirmation();
        if is_first_call {
            self.wait_for("admission of the busy connection", |status| {
                let fast_path = &status["fast_path"];
                fast_path["connections"].as_u64() > Some(0) || fast_path["problem"].is_string()
            })?;
        }
        Ok(())
    }

    /// Calls the plugins for a pod, with this value of `CNI_ARGS`. Returns its addresses.
    pub fn attach(&self, pod: &Pod, args: &str) -> Result<Vec<IpAddr>> {
        attach(&self.node, pod, args)
    }

    pub fn delete_pod(&self, pod: &Pod) -> Result {
        cnitool(&self.node, "del", pod, "").map(drop)
    }
}

/// Like [`Member::attach`], on any node that has Heddle's plugins and conflist.
pub fn attach(node: &Node, pod: &Pod, args: &str) -> Result<Vec<IpAddr>> {
    let result =
        cnitool(node, "add", pod, args).with_context(|| format!("a pod on {}", node.name()))?;
    let result: Value = serde_json::from_str(&result)?;
    let ips = result["ips"].as_array().into_iter().flatten();
    let text = ips.map(|ip| ip["address"].as_str().unwrap_or_default());
    let addresses = text.map(|text| Ok(text.split('/').next().unwrap_or_default().parse()?));
    addresses.collect()
}

fn cnitool(node: &Node, verb: &str, pod: &Pod, args: &str) -> Result<String> {
    let netns = pod.netns().to_string_lossy().into_owned();
    let mut command = node.command("/opt/cni/bin/heddle-cni");
    command
        .env("CNI_PATH", "/opt/cni/bin")
        .env("CNI_ARGS", args)
        .args(["cnitool", verb, "heddle", &netns])
        .ok()
}

/// Whether a status is that of a ready node with `peers` established peers.
pub fn is_ready(status: &Value, peers: usize) -> bool {
    let all = status["peers"].as_object().into_iter().flatten();
    let established = all.filter(|(_, peer)| peer["state"] == "established");
    status["ready"] == true && established.count() == peers
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

/// Every pod reaches each address of all others.
pub fn ping_all(pods: &[Placed]) -> Result {
    for from in pods {
        let others = pods.iter().filter(|to| to.addresses != from.addresses);
        for address in others.flat_map(|to| &to.addresses) {
            ping(from.pod.space(), *address)?;
        }
    }
    Ok(())
}
