//! dockerd and Heddle's driver on a virtual node.
use std::fs::File;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;

use crate::cgroups::Cgroups;
use crate::{Command, Daemon, Need, Node, Processes, Result, Space, find, wait};

/// The requirements of [`Docker`].
pub const NEEDS: [Need; 4] = [
    Need::Program("dockerd"),
    Need::Program("docker"),
    Need::Program("busybox"),
    Need::Program("iptables"),
];
pub const IMAGE: &str = "busybox:lab";

const UNIT: &str = include_str!("../../conf/heddle-docker.service");
/// With the variable `container`, dockerd loads no AppArmor profile into the kernel.
const DOCKERD: &str =
    "env container=lab dockerd --data-root /run/docker-data --storage-driver vfs --bridge none";

/// A version of Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The installed one: 20.10 in Debian 12.
    Debians,
    /// 28 or later, from `make deps`.
    Current,
}

impl Release {
    pub const NEED: Need = Need::Program(Self::CURRENT);
    const CURRENT: &str = "with-current-docker";

    /// The start of a command that runs one of its programs. Another client on the `PATH` may not
    /// support the API of Debian's dockerd.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Debians => "env PATH=/usr/sbin:/usr/bin:/sbin:/bin",
            Self::Current => Self::CURRENT,
        }
    }
}

/// The processes of Docker during one boot. They are killed when this is dropped, and a new one
/// finds their containers.
#[derive(Debug)]
pub struct Docker {
    /// The version that is started.
    pub release: Release,
    driver: Option<Daemon>,
    dockerd: Option<Daemon>,
    processes: Processes,
    _cgroups: Cgroups,
    node: Node,
}

impl Docker {
    /// Prepares the namespaces. Nothing is started.
    pub fn new(node: &Node, release: Release) -> Result<Docker> {
        let volatile = "/run/cgroup /run/containerd /run/docker /run/docker.pid /run/docker.sock";
        node.command("rm")
            .arg("-rf")
            .args(volatile.split(' '))
            .ok()?;
        let cgroups = Cgroups::new(node.name())?;
        Ok(Docker {
            release,
            driver: None,
            dockerd: None,
            processes: cgroups.processes(node)?,
            _cgroups: cgroups,
            node: node.clone(),
        })
    }

    /// Starts `heddle docker` with the capabilities of its unit.
    pub fn start_driver(&mut self, heddle: &str) -> Result {
        let mut lines = UNIT.lines();
        let kept = lines.find_map(|line| line.strip_prefix("CapabilityBoundingSet="));
        let kept = kept
            .context("capabilities")?
            .replace(' ', "")
            .to_lowercase();
        let kept = format!("--bounding-set=-all{}", kept.replace("cap_", ",+"));
        let words = [
            "setpriv",
            &kept,
            "--inh-caps=-all",
            "--no-new-privs",
            heddle,
            "docker",
        ];
        self.driver = Some(self.processes.daemon(&words)?);
        self.wait_for_log("serving Docker")
    }

    /// Ends the driver, and waits until it has exited.
    pub fn stop_driver(&mut self, signal: Signal) -> Result {
        stop(self.driver.take(), signal)
    }

    /// Waits until the log of the driver contains a text.
    pub fn wait_for_log(&self, text: &str) -> Result {
        wait::until(wait::TIMEOUT, text, || {
            let log = self.driver.as_ref().context("no driver")?.log()?;
            ensure!(log.contains(text), "{log}");
            Ok(())
        })
    }

    /// Starts dockerd with further options, and does not wait for it.
    pub fn start(&mut self, options: &[&str]) -> Result {
        let words: Vec<_> = self
            .release
            .prefix()
            .split(' ')
            .chain(DOCKERD.split(' '))
            .chain(options.iter().copied())
            .collect();
        self.dockerd = Some(self.processes.daemon(&words)?);
        Ok(())
    }

    /// Ends dockerd, and waits until it has exited.
    pub fn stop(&mut self) -> Result {
        stop(self.dockerd.take(), Signal::SIGTERM)
    }

    /// Waits until Docker has the network `heddle`.
    pub fn wait_for_network(&self) -> Result {
        let network = || self.run("network inspect heddle").map(drop);
        wait::until(wait::TIMEOUT, "network", network).with_context(|| self.logs())
    }

    /// The logs of the driver and of dockerd.
    pub fn logs(&self) -> String {
        let daemons = self.driver.iter().chain(&self.dockerd);
        daemons.filter_map(|daemon| daemon.log().ok()).collect()
    }

    pub fn import_image(&self) -> Result {
        let busybox = find::program("busybox").context("busybox")?;
        let script = format!(
            "mkdir -p /run/image/bin; cd /run/image/bin; cp {} .
             for name in sh sleep ping; do ln -s busybox $name; done
             tar -c -C /run/image . | {} docker --host unix:///run/docker.sock import - {IMAGE}",
            busybox.display(),
            self.release.prefix()
        );
        self.processes.sh(&script).map(drop)
    }

    /// A program with its arguments, separated by spaces, that sees the processes and mounts of
    /// Docker.
    pub fn command(&self, program: &str, words: &str) -> Command {
        let mut command = self.processes.command(program);
        command.args(words.split_whitespace());
        command
    }

    /// `docker` with these arguments. It uses only the dockerd of this node.
    pub fn client(&self, words: &str) -> Command {
        let prefix = self.release.prefix();
        self.command(
            "env",
            &format!("{prefix} docker --host unix:///run/docker.sock {words}"),
        )
    }

    /// Runs `docker` and returns its stdout.
    pub fn run(&self, words: &str) -> Result<String> {
        Ok(self.client(words).ok()?.trim().to_owned())
    }

    /// The network namespace of a container, with the node's files.
    pub fn network_of(&self, container: &str) -> Result<Space> {
        let pid = self.run(&format!("inspect --format {{{{.State.Pid}}}} {container}"))?;
        let file = self.processes.path(&format!("/proc/{pid}/ns/net"));
        let net = File::open(&file).with_context(|| format!("{container}: {}", self.logs()))?;
        Ok(self.node.space().with_net(container, net))
    }
}

fn stop(daemon: Option<Daemon>, signal: Signal) -> Result {
    let mut daemon = daemon.context("not started")?;
    Processes::signal(&daemon, signal)?;
    daemon.wait();
    Ok(())
}
