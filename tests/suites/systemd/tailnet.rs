//! Real Tailscale on machines with systemd, with the control server from Tailscale's own tests.
//! `make tailscale` builds the programs without telemetry, and no machine has a route out of the lab.
use std::fs;

use anyhow::{Context, ensure};
use lab::systemd::Machine;
use lab::{Daemon, Need, Result, Space, find, wait};
use regex_lite::Regex;
use tempfile::TempDir;

use crate::systemd::host::TIMEOUT;

pub const NEEDS: [Need; 4] = [
    Need::Program("tailscale"),
    Need::Program("tailscaled"),
    Need::Program("testcontrol"),
    Need::Program("socat"),
];
/// The UDP port of Tailscale's tunnel and of its probes.
pub const PORT: u16 = 41641;
/// `testcontrol` has no option for its address.
const LOGIN_SERVER: &str = "http://127.0.0.1:9911";

/// A control server and a relay. Both listen only on the loopback address and advertise it, so socat
/// forwards their ports from each machine through Unix sockets.
pub struct Tailnet {
    _processes: Vec<Daemon>,
    ports: Vec<String>,
    sockets: TempDir,
}

impl Tailnet {
    pub fn new() -> Result<Self> {
        let space = Space::bare("tailnet")?;
        let control = Daemon::start(&space, &["testcontrol"])?;
        let log = wait::until(TIMEOUT, "the control server", || {
            let log = control.log()?;
            ensure!(log.contains("listening on"), "{log}");
            Ok(log)
        })?;
        let ports: Vec<_> = Regex::new(r"127\.0\.0\.1:(\d+)")?
            .captures_iter(&log)
            .map(|address| address[1].to_owned())
            .collect();
        let sockets = TempDir::new()?;
        let mut processes = vec![control];
        for port in &ports {
            let from = format!("UNIX-LISTEN:{}/{port},fork", sockets.path().display());
            let to = format!("TCP:127.0.0.1:{port}");
            processes.push(Daemon::start(&space, &["socat", &from, &to])?);
        }
        Ok(Self {
            _processes: processes,
            ports,
            sockets,
        })
    }

    /// Starts tailscaled and logs in. Machines get 100.64.0.1, 100.64.0.2, … in the order of their
    /// first login. Returns the forwarders of the control server's ports.
    pub fn connect(&self, machine: &Machine) -> Result<Vec<Daemon>> {
        let mut forwarders = Vec::new();
        for port in &self.ports {
            let from = format!("TCP-LISTEN:{port},bind=127.0.0.1,fork,reuseaddr");
            let to = format!("UNIX:{}/{port}", self.sockets.path().display());
            forwarders.push(Daemon::start(machine.space()?, &["socat", &from, &to])?);
        }
        for name in ["tailscale", "tailscaled"] {
            let program = fs::read(find::program(name).context(name)?)?;
            machine.write(&format!("/usr/local/bin/{name}"), program)?;
        }
        machine.sh(&format!(
            "chmod +x /usr/local/bin/tailscale*
            mkdir -p /dev/net; [ -e /dev/net/tun ] || mknod /dev/net/tun c 10 200
            systemd-run --unit tailscaled --service-type notify --property RuntimeDirectory=tailscale \
                --setenv TS_NO_LOGS_NO_SUPPORT=true --setenv TS_DISABLE_PORTMAPPER=true \
                tailscaled --no-logs-no-support --statedir /var/lib/tailscale --port {PORT}
            tailscale up --timeout 120s --login-server {LOGIN_SERVER}"
        ))?;
        Ok(forwarders)
    }
}
