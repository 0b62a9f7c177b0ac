//! A cluster over a VPN opens its ports in ufw and firewalld only there: `make test-firewalls`.
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::systemd::Machine;
use lab::vpn::{self, Client, Vpn};
use lab::{Case, Fabric, Need, Result, Space, find, wait};

use crate::systemd::firewalls::SYSTEM;
use crate::systemd::host::TIMEOUT;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The daemon's TCP port on the first host's public address.
const PUBLIC: &str = "192.0.1.11:7946";

struct Firewall {
    name: &'static str,
    enable: &'static str,
    /// Prints the stored rules.
    settings: &'static str,
    /// A command that adds one of Heddle's firewall rules in its older form, which opens the port
    /// on all interfaces.
    old_rule: &'static str,
    /// A command that gives the tunnels `wg1` and `office` their own zones. A no-op for ufw.
    separate_tunnels: &'static str,
    /// What `heddle init --verbose` prints when it opens the ports on `wg1`.
    second_tunnel: &'static str,
}

const UFW: Firewall = Firewall {
    name: "ufw",
    enable: "ufw --force enable",
    settings: "ufw show added",
    old_rule: "ufw allow 7946/tcp comment heddle",
    separate_tunnels: "true",
    second_tunnel: "allow in on wg1",
};
const FIREWALLD: Firewall = Firewall {
    name: "firewalld",
    enable: "systemctl start firewalld; firewall-cmd --state",
    settings: "firewall-cmd --permanent --list-all-zones",
    old_rule: r#"firewall-cmd --add-rich-rule 'rule priority="176" port port="7946" protocol="tcp" accept'"#,
    separate_tunnels: "firewall-cmd --zone=work --change-interface=wg1
        firewall-cmd --zone=dmz --change-interface=office",
    second_tunnel: "in the zone work",
};

pub fn cases() -> Vec<Case> {
    let needs = [[Need::Variable(SYSTEM), Need::Link("vxlan")], vpn::NEEDS].concat();
    vec![
        Case::new("firewalls::ufw_opens_only_the_vpn", || {
            opens_only_the_vpn(&UFW)
        })
        .needs(needs.clone()),
        Case::new("firewalls::firewalld_opens_only_the_vpn", || {
            opens_only_the_vpn(&FIREWALLD)
        })
        .needs(needs),
    ]
}

fn opens_only_the_vpn(firewall: &Firewall) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let stranger = fabric.space();
    let vpn = Vpn::new(Client::WgQuick)?;
    let first = machine(&fabric, firewall, 1)?;
    let second = machine(&fabric, firewall, 2)?;
    let _first_tunnel = vpn.connect(first.space()?, 1)?;
    let _second_tunnel = vpn.connect(second.space()?, 2)?;
    let settings = second.sh(firewall.settings)?;

    first.sh("/root/heddle init --underlay wg0")?;
    let token = first.sh("heddle token create")?;
    let output = second.sh(&format!("/root/heddle join {}", token.trim()))?;
    ensure!(output.contains("connected to 1 of 1"), "{output}");
    for address in [PUBLIC, "192.0.1.12:7946"] {
        ensure!(connect(stranger, address).is_err(), "{address} is open");
    }
    let repeated = first.sh("heddle init")?;
    ensure!(!repeated.contains("opened"), "{repeated}");
    let findings = first.sh("heddle doctor --json || true")?;
    ensure!(!findings.contains(" or reject"), "{findings}");

    // A second tunnel with the same address belongs to the VPN, but an unrelated one does not.
    sh(
        first.space()?,
        "ip tuntap add wg1 mode tun; ip address add 10.8.0.1/32 dev wg1
        ip tuntap add office mode tun; ip address add 172.20.0.1/24 dev office",
    )?;
    first.sh(firewall.separate_tunnels)?;
    let opened = first.sh("heddle init --verbose")?;
    ensure!(opened.contains(firewall.second_tunnel), "{opened}");
    ensure!(
        !opened.contains("office") && !opened.contains("zone dmz"),
        "{opened}"
    );
    ensure!(connect(stranger, PUBLIC).is_err());

    // Hosts outside the VPN can join a node that has a public address.
    first.sh("heddle config set --force public_address 192.0.1.11")?;
    wait::until(TIMEOUT, "the public port", || connect(stranger, PUBLIC))?;

    // Ports that are already open on all interfaces stay open.
    second.sh(firewall.old_rule)?;
    second.sh("heddle init")?;
    let rules = second.sh(firewall.settings)?;
    let for_all = ["8472/udp", r#""176" port port="8472""#];
    ensure!(for_all.iter().any(|rule| rules.contains(rule)), "{rules}");

    second.sh("heddle leave --force")?;
    assert_eq!(second.sh(firewall.settings)?, settings);

    // Another path to a host opens nothing in a firewall that its administrator manages.
    second.sh("heddle init --underlay wg0 --no-firewall")?;
    second.sh("heddle config set --force public_address 192.0.1.12")?;
    assert_eq!(second.sh(firewall.settings)?, settings);
    Ok(())
}

/// A machine with the firewall enabled, no container runtime, and Heddle's programs in /root.
fn machine(fabric: &Fabric, firewall: &Firewall, number: u8) -> Result<Machine> {
    let name = format!("{}-vpn-{number}", firewall.name);
    let machine = Machine::with_system(SYSTEM, fabric, &name, 1, 10 + number)?;
    machine.write("/root/heddle", fs::read(find::heddle()?)?)?;
    machine.write("/root/heddle-cni", fs::read(find::heddle_cni()?)?)?;
    machine.sh("chmod +x /root/heddle /root/heddle-cni; rm /usr/sbin/dockerd")?;
    machine.sh(firewall.enable)?;
    Ok(machine)
}

fn connect(client: &Space, address: &str) -> Result {
    let address: SocketAddr = address.parse()?;
    client.run(|| TcpStream::connect_timeout(&address, PROBE_TIMEOUT))?;
    Ok(())
}
