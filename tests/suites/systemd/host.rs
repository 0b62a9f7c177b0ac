//! What an operator does on a machine.
use std::net::IpAddr;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, ensure};
use lab::systemd::Machine;
use lab::{Fabric, Output, Result, Space, inspect, wait};
use serde_json::Value;

/// The variable with the directory of the packages.
pub const RELEASE: &str = "HEDDLE_RELEASE";
pub const CONFIG: &str = "/etc/heddle/heddle.toml";
/// The daemon needs a few seconds at most; a busy machine needs more.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// A container runtime that needs routes to other nodes, and replaces the pod of the previous boot.
/// It knows nothing of Heddle's unit.
const RUNTIME: &str = "\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip netns add web
ExecStart=sh -c 'ip route show protocol 176 | grep via'
ExecStart=heddle cnitool del heddle /run/netns/web
ExecStart=heddle cnitool add heddle /run/netns/web
[Install]
WantedBy=multi-user.target
";

/// A package format, with the commands of its package manager.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The end of the file's name.
    pub suffix: &'static str,
    /// Also upgrades.
    pub install: &'static str,
    pub remove: &'static str,
}

pub const DEB: Format = Format {
    suffix: ".deb",
    install: "dpkg --install /root/heddle.deb",
    remove: "dpkg --purge heddle",
};
/// Debian's rpm knows no installed packages, and expects `--force-debian`.
pub const RPM: Format = Format {
    suffix: ".rpm",
    install: "rpm --upgrade --replacepkgs --nodeps --force-debian /root/heddle.rpm",
    remove: "rpm --erase heddle",
};

impl Format {
    /// Copies the package to the machine, and installs it.
    pub fn install_on(self, machine: &Machine) -> Result {
        let architecture = machine.sh("dpkg --print-architecture")?;
        let endings =
            [architecture.trim(), env::consts::ARCH].map(|name| name.to_owned() + self.suffix);
        let package = fs::read_dir(env::var(RELEASE)?)?
            .flatten()
            .map(|entry| entry.path())
            .find(|path| {
                endings
                    .iter()
                    .any(|ending| path.to_string_lossy().ends_with(ending))
            })
            .with_context(|| format!("{RELEASE} has no {} package", self.suffix))?;
        machine.write(&format!("/root/heddle{}", self.suffix), fs::read(package)?)?;
        machine.sh(self.install).map(drop)
    }
}

/// A machine with the package.
#[derive(Debug)]
pub struct Host {
    pub machine: Machine,
    format: Format,
}

/// A pod of a host.
#[derive(Debug)]
pub struct Pod {
    pub space: Space,
    /// IPv4 first.
    pub addresses: Vec<IpAddr>,
}

impl Host {
    /// Installs the package. Nothing is configured or started.
    pub fn new(machine: Machine, format: Format) -> Result<Host> {
        format.install_on(&machine)?;
        Ok(Host { machine, format })
    }

    /// The only node of its cluster, at 192.0.1.11, and its fabric. The daemon is not started.
    pub fn single(name: &str, format: Format) -> Result<(Host, Fabric)> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        let host = Host::new(Machine::new(&fabric, name, 1, 11)?, format)?;
        host.set("electors", r#"["192.0.1.11"]"#)?;
        Ok((host, fabric))
    }

    /// See [`Machine::sh`]. An error contains the end of the daemon's log.
    pub fn sh(&self, script: &str) -> Result<String> {
        self.machine.sh(script).with_context(|| self.journal())
    }

    /// Runs a script that must fail.
    pub fn expect_failure(&self, script: &str) -> Result<Output> {
        let output = self.machine.command("sh")?.args(["-ec", script]).output()?;
        ensure!(!output.status.success(), "{script}: {output:?}");
        Ok(output)
    }

    /// Sets a key that the configuration contains, possibly as a comment.
    pub fn set(&self, key: &str, value: &str) -> Result {
        self.sh(&format!(
            r"grep -q '^#\?{key} = ' {CONFIG}; sed -i '0,/^#\?{key} = .*/s||{key} = {value}|' {CONFIG}"
        ))
        .map(drop)
    }

    /// A property of the unit, as `systemctl show` prints it.
    pub fn property(&self, name: &str) -> Result<String> {
        let value = self.sh(&format!("systemctl show --value --property={name} heddle"))?;
        Ok(value.trim().to_owned())
    }

    /// The last lines of the unit's log.
    pub fn journal(&self) -> String {
        let log = self
            .machine
            .sh("journalctl --unit=heddle --output=cat --lines=40");
        log.unwrap_or_else(|error| format!("{error:#}"))
    }

    /// Waits until a line of the log contains a text, and returns the last such line.
    pub fn wait_for_log(&self, text: &str) -> Result<String> {
        wait::until(TIMEOUT, text, || {
            let log = self.journal();
            let line = log.lines().rfind(|line| line.contains(text));
            line.map(str::to_owned).context(log.clone())
        })
    }

    pub fn status(&self) -> Result<Value> {
        let mut status = self.machine.command("heddle")?;
        let output = status.args(["status", "-o", "json"]).output()?;
        serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))
    }

    /// Repeats `traffic` until the host has forwarded further packets of open pairs.
    pub fn wait_for_open_pairs(&self, traffic: impl Fn() -> Result) -> Result {
        let before = self.status()?["fast_path"]["open_packets"].as_u64();
        wait::until(TIMEOUT, "packets of open pairs", || {
            traffic()?;
            let state = &self.status()?["fast_path"];
            let has_forwarded = state["open_packets"].as_u64() > before.max(Some(0));
            ensure!(state["open_pairs"] == true && has_forwarded, "{state:#}");
            Ok(())
        })
    }

    /// Waits until the node is ready and has this many established peers.
    pub fn wait_ready(&self, peers: usize) -> Result {
        let ready = wait::until(TIMEOUT, "readiness", || {
            let status = self.status()?;
            ensure!(lab::overlay::is_ready(&status, peers), "{status:#}");
            Ok(())
        });
        ready.with_context(|| self.journal())
    }

    pub fn add_pod(&self) -> Result<Pod> {
        self.sh("ip netns add web; heddle cnitool add heddle /run/netns/web")?;
        self.pod()
    }

    /// Enables a unit with the name of a container runtime, which tries once at each boot to add
    /// the pod.
    pub fn add_pod_at_boot(&self) -> Result {
        self.machine
            .write("/etc/systemd/system/containerd.service", RUNTIME)?;
        self.sh("systemctl enable containerd").map(drop)
    }

    pub fn pod(&self) -> Result<Pod> {
        self.pod_named("web")
    }

    pub fn pod_named(&self, name: &str) -> Result<Pod> {
        let space = self.machine.netns(name)?;
        let addresses = inspect::addresses(&space, "eth0")?;
        let addresses = addresses
            .iter()
            .map(|address| Ok(address.split('/').next().unwrap_or_default().parse()?));
        Ok(Pod {
            addresses: addresses.collect::<Result<_>>()?,
            space,
        })
    }

    pub fn upgrade(&self) -> Result {
        self.sh(self.format.install).map(drop)
    }

    /// With a pod, the package stays, and the service is neither stopped, started, enabled nor
    /// disabled.
    pub fn expect_refused_removal(&self) -> Result {
        let service = || self.property("UnitFileState,ActiveState,InvocationID");
        let before = service()?;
        let output = self.expect_failure(self.format.remove)?;
        ensure!(
            output.stderr.contains("it still has containers"),
            "{output:?}"
        );
        let after = service()?;
        ensure!(after == before, "before: {before}, after: {after}");
        self.sh("test -x /usr/bin/heddle; test -x /opt/cni/bin/heddle-bridge")
            .map(drop)
    }

    /// Deletes the pod and removes the package. Nothing of it remains.
    pub fn remove(&self) -> Result {
        self.sh("heddle cnitool del heddle /run/netns/web; ip netns delete web")?;
        self.sh(self.format.remove)?;
        let remains = self.sh("find /etc /opt /run /usr /var/lib -name '*heddle*'
            find /sys/fs/cgroup -name 'heddle*'
            ip -brief link | grep -v '^lo \\|^eth0@' || true
            ip route show table all protocol 176
            ip -6 route show table all protocol 176
            nft list ruleset")?;
        ensure!(remains.is_empty(), "{remains}");
        Ok(())
    }
}
