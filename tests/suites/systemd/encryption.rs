//! Encryption as the package ships it, on hosts behind ufw.

use anyhow::ensure;
use lab::probe::{Capture, ping};
use lab::systemd::Machine;
use lab::{Fabric, Result, Trust, wait};

use super::firewalls::SYSTEM;
use super::host::{DEB, Host, Pod, TIMEOUT};
use crate::auto_encryption::LAB_RANGES;
use crate::auto_encryption::witness::{Chatter, plain_packets};

const GUIDE: &str = include_str!("../../../docs/guides/encrypt.md");
/// A systemd unit that sends packets to a pod on the other host as soon as the network is up,
/// before the daemon starts.
const EARLY_SENDER: &str = "\
[Unit]
After=network-pre.target
Before=heddle.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=bash -c '! echo early >/dev/udp/ADDRESS/9'
[Install]
WantedBy=multi-user.target
";

pub fn public_hosts_encrypt_without_a_flag() -> Result {
    let fabric = Fabric::new()?;
    let capture = Capture::start(fabric.space(), None)?;
    let (mut hosts, [first, mut second]) = start_pair(&fabric)?;
    expect_tunnel(&hosts, [&first, &second])?;
    for host in &hosts {
        host.sh("ufw status | grep 7950")?;
    }

    let unit = EARLY_SENDER.replace("ADDRESS", &first.addresses[0].to_string());
    let host = &mut hosts[1];
    host.machine
        .write("/etc/systemd/system/early.service", unit)?;
    host.sh("systemctl enable early")?;
    host.add_pod_at_boot()?;
    Chatter::new([&first.space], &second.addresses)?.during(|| {
        host.machine.power_off()?;
        host.machine.boot()
    })?;
    host.sh("systemctl is-active early")?;
    second = host.pod()?;
    expect_tunnel(&hosts, [&first, &second])?;
    let leaked = plain_packets(capture)?;
    ensure!(leaked.is_empty(), "plain packets: {leaked:?}");
    hosts[1].sh("heddle doctor").map(drop)
}

/// Follows the encryption guide in a running cluster with private addresses.
pub fn config_set_enables_encryption_behind_ufw() -> Result {
    let fabric = Fabric::lan()?;
    let (hosts, [first, second]) = start_pair(&fabric)?;
    for setting in ["trusted_networks '[]'", "encryption required"] {
        let command = format!("heddle config set {setting}");
        ensure!(GUIDE.contains(&command), "the guide lacks {command}");
        for host in &hosts {
            let output = host.sh(&command)?;
            ensure!(output.contains("\napplied"), "{output}");
            host.sh("ufw status | grep 7950")?;
        }
        expect_tunnel(&hosts, [&first, &second])?;
    }
    hosts[1]
        .sh("nft list table inet heddle_encryption; heddle doctor")
        .map(drop)
}

/// Starts two hosts with a router between them, and a pod on each. The hosts use the default
/// `trusted_networks`.
fn start_pair(fabric: &Fabric) -> Result<([Host; 2], [Pod; 2])> {
    let host = |number: u8| {
        fabric.switch(number)?;
        let (name, port) = (format!("n{number}"), (number, 11));
        let machine = Machine::with_trust(SYSTEM, Trust::AsConfigured, fabric, &name, port)?;
        machine.sh("rm -f /usr/sbin/dockerd; ufw --force enable")?;
        Host::new(machine, DEB)
    };
    let hosts = [host(1)?, host(2)?];
    let token = hosts[0].sh(&format!(
        "heddle init {LAB_RANGES} >&2; heddle token create"
    ))?;
    hosts[1].sh(&format!("heddle join {token}"))?;
    let pods = [hosts[0].add_pod()?, hosts[1].add_pod()?];
    Ok((hosts, pods))
}

fn expect_tunnel(hosts: &[Host], pods: [&Pod; 2]) -> Result {
    for host in hosts {
        wait::until(TIMEOUT, "encrypted peer", || {
            host.sh("heddle peers | grep established | grep wireguard")
        })?;
    }
    let mut addresses = pods[1].addresses.iter();
    addresses.try_for_each(|address| ping(&pods[0].space, *address).map(drop))
}
