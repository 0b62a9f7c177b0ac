//! Two machines with Docker follow the guide for VPNs: `make test-runtimes`.
use anyhow::{Context, ensure};
use lab::probe::{Capture, Packet};
use lab::systemd::Machine;
use lab::vpn::{self, Client, Vpn, is_for_container};
use lab::{Case, Daemon, Fabric, Need, Result, guide, tutorial, wait};

use crate::systemd::host::TIMEOUT;
use crate::systemd::runtimes::CURRENT_DOCKER;
use crate::systemd::tailnet::{self, Tailnet};
use crate::systemd::tutorial::prepared_machine;

/// No registry is reachable, so BusyBox stands in for nginx. It also serves a file of 20 MB.
const WEB_IMAGE: &str = r#"cd /root/image
echo Welcome >www/index.html
head -c 20000000 /dev/urandom >www/large
tar -c . | docker import -c 'CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]' - nginx"#;
const WEB_SERVER: &str =
    "docker run -d --name web --network heddle --restart always -p 8080:80 nginx";
const CLIENT: &str = "docker run --rm --network heddle busybox busybox";

pub fn cases() -> Vec<Case> {
    let needs = [Need::Variable(CURRENT_DOCKER), Need::Link("vxlan")];
    vec![
        Case::new("vpn::guide_works_with_tailscale", || {
            follow_guide(&Network::Tailscale(Tailnet::new()?))
        })
        .needs([&needs[..], &tailnet::NEEDS].concat()),
        Case::new("vpn::guide_works_with_wg_quick", || {
            follow_guide(&Network::WgQuick(Vpn::new(Client::WgQuick)?))
        })
        .needs([needs, vpn::NEEDS].concat()),
    ]
}

/// The VPN between the machines. Tailscale is real, and wg-quick is imitated.
enum Network {
    Tailscale(Tailnet),
    WgQuick(Vpn),
}

impl Network {
    /// Returns the processes that the connection needs.
    fn connect(&self, machine: &Machine, number: u8) -> Result<Vec<Daemon>> {
        match self {
            Self::Tailscale(tailnet) => tailnet.connect(machine),
            Self::WgQuick(vpn) => Ok(vec![vpn.connect(machine.space()?, number)?]),
        }
    }

    fn disconnect(&self, machine: &Machine, processes: Vec<Daemon>) -> Result {
        if let Self::Tailscale(_) = self {
            machine.sh("systemctl stop tailscaled")?;
        }
        drop(processes);
        Ok(())
    }
}

fn follow_guide(vpn: &Network) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    fabric.switch(2)?;
    let mut first = prepared_machine(&fabric, "first", 1, 11)?;
    let mut second = prepared_machine(&fabric, "second", 2, 12)?;
    first.sh(WEB_IMAGE)?;
    second.sh(WEB_IMAGE)?;
    let first_tunnel = vpn.connect(&first, 1)?;
    let second_tunnel = vpn.connect(&second, 2)?;
    let capture = Capture::start(fabric.space(), None)?;

    create_cluster(&first, &second, vpn)?;
    first.sh(WEB_SERVER)?;
    let fetch = format!("{CLIENT} wget -qO- http://web");
    let page = wait::until(TIMEOUT, "the page", || second.sh(&fetch))?;
    assert_eq!(page, "Welcome\n");
    second.sh(&WEB_SERVER.replace("web", "blog"))?;
    expect_cluster(&first, &second)?;
    let web = address_of(&first, "web")?;
    let blog = address_of(&second, "blog")?;
    if let Network::Tailscale(_) = vpn {
        first.sh(&format!("tailscale serve --bg --tcp 81 tcp://{blog}:80"))?;
        wait::until(TIMEOUT, "the page that Tailscale proxies", || {
            second.sh("timeout 10 busybox wget -qO- http://100.64.0.1:81")
        })?;
    }

    vpn.disconnect(&second, second_tunnel)?;
    expect_alone(&second, "blog", &web)?;
    expect_alone(&first, "web", &blog)?;
    vpn.disconnect(&first, first_tunnel)?;
    for machine in [&mut first, &mut second] {
        machine.power_off()?;
        machine.boot()?;
    }
    expect_alone(&second, "blog", &web)?;
    expect_alone(&first, "web", &blog)?;
    first.sh(&format!("{CLIENT} wget -qO- http://192.0.2.12:8080"))?;
    second.sh(&format!("{CLIENT} wget -qO- http://192.0.1.11:8080"))?;
    second.sh("docker network create -d heddle --ipam-driver heddle shop")?;
    second.sh("docker run -d --name cart --network shop nginx")?;
    wait::until(TIMEOUT, "a name in another network", || {
        second.sh("docker run --rm --network shop busybox wget -qO- http://cart")
    })?;

    let _first_tunnel = vpn.connect(&first, 1)?;
    let _second_tunnel = vpn.connect(&second, 2)?;
    expect_cluster(&first, &second)?;
    let packets = capture.stop()?;
    ensure!(
        packets
            .iter()
            .any(|packet| matches!(packet.ports, Some((_, 8080)))),
        "the capture has missed the published ports"
    );
    assert_eq!(packets.into_iter().find(is_leak), None);
    Ok(())
}

/// Tailscale probes the bridge addresses of its peers, through the default route while the overlay
/// has no route to them. Those packets contain no traffic of containers.
fn is_leak(packet: &Packet) -> bool {
    is_for_container(packet) && !matches!(packet.ports, Some((tailnet::PORT, _)))
}

fn create_cluster(first: &Machine, second: &Machine, vpn: &Network) -> Result {
    let commands = guide::commands("vpn", "Create the cluster")?;
    let run = |machine: &Machine, command: String| {
        machine.sh(&command.replace("sudo heddle", "sudo /root/heddle"))
    };
    let (interface, is_ipv4_only) = match vpn {
        Network::Tailscale(_) => ("tailscale0", true),
        Network::WgQuick(_) => ("wg0", false),
    };
    let output = run(first, commands[1].replace("tailscale0", interface))?;
    assert_eq!(output.contains("IPv4-only"), is_ipv4_only, "{output}");
    let token = tutorial::token(&output).context("no token")?;
    let output = run(second, format!("echo {token} | sudo heddle join -"))?;
    for line in guide::blocks("docs/guides/vpn.md", "Create the cluster", "text")? {
        ensure!(
            output.contains(&line.replace("tailscale0", interface)),
            "{output}"
        );
    }
    Ok(())
}

/// A large file arrives by name, and `heddle doctor` passes.
fn expect_cluster(first: &Machine, second: &Machine) -> Result {
    wait::until(TIMEOUT, "the other host", || {
        second.sh(&format!("{CLIENT} ping -c 1 -W 1 web"))
    })?;
    let received = second.sh(&format!(
        "{CLIENT} sh -c 'wget -qO- http://web/large | md5sum'"
    ))?;
    assert_eq!(received, first.sh("md5sum </root/image/www/large")?);
    for machine in [first, second] {
        wait::until(TIMEOUT, "a healthy node", || machine.sh("heddle doctor"))?;
    }
    Ok(())
}

/// A new container reaches a local one by name, and the outside, but not the other host's.
fn expect_alone(machine: &Machine, local: &str, remote: &str) -> Result {
    wait::until(TIMEOUT, "the local container", || {
        machine.sh(&format!(
            "{CLIENT} wget -qO- http://{local}.heddle.internal"
        ))
    })?;
    machine.sh(&format!("{CLIENT} ping -c 1 192.0.1.1"))?;
    for sender in [CLIENT, "busybox"] {
        machine.sh(&format!("! {sender} ping -c 1 -W 1 {remote}"))?;
    }
    Ok(())
}

fn address_of(machine: &Machine, container: &str) -> Result<String> {
    let field = "{{.NetworkSettings.Networks.heddle.IPAddress}}";
    let address = machine.sh(&format!("docker inspect -f {field} {container}"))?;
    Ok(address.trim().to_owned())
}
