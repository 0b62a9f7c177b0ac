//! The guide that turns on encryption in a running cluster, on hosts behind ufw.

use anyhow::ensure;
use lab::probe::ping;
use lab::systemd::Machine;
use lab::{Fabric, Result, Trust, wait};

use super::firewalls::SYSTEM;
use super::host::{DEB, Host, TIMEOUT};

const GUIDE: &str = include_str!("../../../docs/guides/encrypt.md");

pub fn config_set_enables_encryption_behind_ufw() -> Result {
    let fabric = Fabric::new()?;
    let host = |number: u8| {
        fabric.switch(number)?;
        let mut machine = Machine::with_system(SYSTEM, &fabric, &format!("n{number}"), number, 11)?;
        machine.set_trust(Trust::AsConfigured)?;
        machine.sh("rm -f /usr/sbin/dockerd; ufw --force enable")?;
        Host::new(machine, DEB)
    };
    let hosts = [host(1)?, host(2)?];
    let token =
        hosts[0].sh("heddle init --trusted-network 192.0.0.0/16 >&2; heddle token create")?;
    hosts[1].sh(&format!("heddle join {token}"))?;
    let pods = [hosts[0].add_pod()?, hosts[1].add_pod()?];
    for command in [
        "heddle config set trusted_networks '[]'",
        "heddle config set encryption required",
    ] {
        ensure!(GUIDE.contains(command), "the guide lacks {command}");
        for host in &hosts {
            let output = host.sh(command)?;
            ensure!(
                output.contains("opened in ufw") && output.contains("\napplied"),
                "{output}"
            );
        }
        for host in &hosts {
            wait::until(TIMEOUT, command, || {
                host.sh("heddle peers | grep established | grep wireguard")
            })?;
        }
        for address in &pods[1].addresses {
            ping(&pods[0].space, *address)?;
        }
    }
    hosts[1]
        .sh("nft list table inet heddle_encryption; heddle doctor")
        .map(drop)
}
