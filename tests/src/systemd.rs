//! Machines that boot a Debian with systemd in namespaces, for tests of the packages.
pub mod docker;
pub mod site;

use std::env;
use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::SIGKILL;

use crate::cgroups::Cgroups;
use crate::processes::{JOIN_CGROUPS, child};
use crate::{
    Command, Daemon, Disk, Fabric, Need, Node, Processes, Result, Space, Trust, trust, wait,
};

/// The variable with the directory of the system, which `tests/fresh.sh systemd` creates.
const SYSTEM: &str = "HEDDLE_SYSTEM";
/// The requirement of a case with machines.
pub const NEED: Need = Need::Variable(SYSTEM);
/// On the node's disk, in a directory on which an overlay can keep its changes.
const DISK: &str = "/var/lib/containerd/machine";
/// A boot takes a second or two; a busy machine needs more.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A machine on a fabric, with its own processes, cgroups and files. Dropping it kills its
/// processes.
#[derive(Debug)]
pub struct Machine {
    name: String,
    system: String,
    fabric: Fabric,
    /// Switch and host number.
    port: (u8, u8),
    disk: Disk,
    trust: Trust,
    running: Option<Running>,
}

/// What a machine loses when it is switched off. The fields are dropped in this order.
#[derive(Debug)]
struct Running {
    /// The parent of systemd.
    unshare: Daemon,
    /// The id of systemd in the PID namespace of the test.
    systemd: String,
    node: Node,
    _cgroups: Cgroups,
}

impl Machine {
    /// Boots a machine with host number `host` on switch `switch`. Its name must be unique among
    /// the running machines of the test.
    pub fn new(fabric: &Fabric, name: &str, switch: u8, host: u8) -> Result<Machine> {
        Machine::with_system(SYSTEM, fabric, name, switch, host)
    }

    /// The same with the system whose directory is in this variable.
    pub fn with_system(
        variable: &str,
        fabric: &Fabric,
        name: &str,
        switch: u8,
        host: u8,
    ) -> Result<Machine> {
        Machine::with_trust(variable, Trust::default(), fabric, name, (switch, host))
    }

    /// Like [`Machine::with_system`], but also sets the [`Trust`] for the machine's services and
    /// login sessions. `port` is the pair of switch number and host number.
    pub fn with_trust(
        variable: &str,
        trust: Trust,
        fabric: &Fabric,
        name: &str,
        port: (u8, u8),
    ) -> Result<Machine> {
        let mut machine = Machine {
            system: env::var(variable)?,
            name: name.to_owned(),
            fabric: fabric.clone(),
            port,
            disk: Disk::new()?,
            trust,
            running: None,
        };
        machine.boot()?;
        Ok(machine)
    }

    /// Switches it on, and waits until systemd has no more jobs.
    pub fn boot(&mut self) -> Result {
        let node = Node::on_disk(&self.name, &self.disk)?;
        node.space().set_trust(self.trust);
        // The kernel removes the link of the previous boot asynchronously.
        wait::until(TIMEOUT, "free switch port", || {
            self.fabric.join(&node, self.port.0, self.port.1)
        })?;
        let cgroups = Cgroups::unified(&self.name)?;
        let variable = format!("CGROUPS={}", cgroups.list());
        let joining = ["env", &variable, "sh", "-c", JOIN_CGROUPS, "sh"];
        let unshare = "unshare --cgroup --mount --uts --ipc --pid --fork --kill-child";
        let unshare: Vec<&str> = unshare.split(' ').collect();
        let script = include_str!("systemd/boot.sh");
        let boot = [
            "sh",
            "-c",
            script,
            "boot.sh",
            &self.system,
            DISK,
            &self.name,
        ];
        let unshare = Daemon::start(node.space(), &[&joining[..], &unshare, &boot].concat())?;
        // Before that, commands would see the files of the host.
        let systemd = wait::until(TIMEOUT, "systemd", || {
            let first = child(&unshare).with_context(|| unshare.log().unwrap_or_default())?;
            let name = fs::read_to_string(format!("/proc/{first}/comm"))?;
            ensure!(name.trim() == "systemd", "the first process is {name}");
            Ok(first)
        })?;
        self.running = Some(Running {
            unshare,
            systemd,
            node,
            _cgroups: cgroups,
        });
        wait::until(TIMEOUT, "end of the boot", || {
            let state = self.sh("systemctl is-system-running --wait || true")?;
            ensure!(matches!(state.trim(), "running" | "degraded"), "{state}");
            Ok(())
        })
    }

    /// Reboots the machine, so that its services and login sessions get the new [`Trust`].
    pub fn set_trust(&mut self, trust: Trust) -> Result {
        self.trust = trust;
        self.power_off()?;
        self.boot()
    }

    /// Shuts it down as `systemctl poweroff` does. Its files remain.
    pub fn power_off(&mut self) -> Result {
        // The shutdown can kill the command before it exits.
        self.command("systemctl")?.arg("poweroff").output()?;
        let running = self.running.take().context("it is switched off")?;
        wait::until(TIMEOUT, "end of the shutdown", || {
            ensure!(!running.unshare.is_running(), "systemd is running");
            Ok(())
        })
    }

    /// A program of the machine, in the environment of a login as root.
    pub fn command(&self, program: &str) -> Result<Command> {
        let running = self.running()?;
        let mut command = running.node.command("nsenter");
        command.args(["--all", "--target", &running.systemd, "env", "-i"]);
        let networks = self.trust.value();
        command.args(networks.map(|list| format!("{}={list}", trust::VARIABLE)));
        command.args([
            "HOME=/root",
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin",
            program,
        ]);
        Ok(command)
    }

    /// Runs a shell script that stops at the first failing command; returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        self.command("sh")?.args(["-ec", script]).ok()
    }

    /// Writes a file, and creates its directory if necessary.
    pub fn write(&self, path: &str, content: impl Into<Vec<u8>>) -> Result {
        let mut install = self.command("sh")?;
        install.args(["-ec", r#"mkdir -p "${0%/*}"; cat >"$0""#, path]);
        install.stdin(content).ok().map(drop)
    }

    /// The machine's network namespace, with the programs of the test.
    pub fn space(&self) -> Result<&Space> {
        Ok(self.running()?.node.space())
    }

    /// The network namespace that `ip netns add` has created on the machine with this name.
    pub fn netns(&self, name: &str) -> Result<Space> {
        let running = self.running()?;
        let path = format!("/proc/{}/root/run/netns/{name}", running.systemd);
        let net = File::open(&path).context(path)?;
        Ok(running.node.space().with_net(name, net))
    }

    fn running(&self) -> Result<&Running> {
        let running = self.running.as_ref();
        running.with_context(|| format!("{} is switched off", self.name))
    }
}

impl Drop for Running {
    /// `unshare` exits after all processes of the machine, so that its cgroups can be removed.
    fn drop(&mut self) {
        if self.unshare.is_running() {
            Processes::signal(&self.unshare, SIGKILL).ok();
        }
        self.unshare.wait();
    }
}
