//! The guide for laptops.

use anyhow::ensure;
use lab::{Result, tutorial, wait};

use super::{Layout, Site, reboot};
use crate::systemd::host::TIMEOUT;

const GUIDE: &str = "docs/guides/laptop.md";
const COMPOSE: &str = "cd /root/wireguard; docker compose";
/// curl's exit code if nothing answers.
const TIMED_OUT: &str = "28";

pub fn laptop_reaches_only_the_chosen_networks() -> Result {
    let mut site = Site::new("wireguard", Layout::Routed)?;
    // For wireguard-go, which wg-quick starts if the kernel lacks WireGuard.
    site.laptop
        .sh("mkdir /dev/net; mknod /dev/net/tun c 10 200")?;
    // The guide uses `heddle provision`, but these hosts have no sshd, so run the equivalent
    // command on each host.
    for host in [&site.host1, &site.host2] {
        host.sh("heddle networks create office")?;
    }
    tutorial::follow(GUIDE, |step| {
        if step.command.contains("wg-quick down") {
            large_file_arrives(&site)?;
            lan_stays_closed(&site)?;
            networks_are_opened_and_closed(&site)?;
            access_survives_reboots(&mut site)?;
        }
        let output = site.run(step)?;
        if step.command.ends_with("peer_laptop.conf") {
            site.laptop
                .write("/etc/wireguard/office.conf", output.as_str())?;
        }
        Ok(output)
    })
}

/// The tunnel, and the overlay behind it, have smaller MTUs than the laptop assumes.
fn large_file_arrives(site: &Site) -> Result {
    site.host2.sh("docker cp /usr/bin/busybox wiki:/large")?;
    let compare = "curl -sS --max-time 60 http://wiki/large | cmp - /usr/bin/busybox";
    site.laptop.sh(compare).map(drop)
}

/// The client routes the router of host1's LAN into the tunnel.
fn lan_stays_closed(site: &Site) -> Result {
    let ping = "ping -c 1 -W 3 192.0.1.1 >/dev/null && echo open || echo closed";
    let of_server = site
        .host1
        .sh(&format!("{COMPOSE} exec -T server sh -c '{ping}'"))?;
    assert_eq!(of_server.trim(), "open");
    let of_client = site.laptop.sh(&format!(
        "wg set office peer $(wg show office peers) allowed-ips 0.0.0.0/0
         ip route add 192.0.1.1 dev office; {ping}; ip route delete 192.0.1.1"
    ))?;
    assert_eq!(of_client.trim(), "closed");
    Ok(())
}

fn networks_are_opened_and_closed(site: &Site) -> Result {
    let format = "{{.NetworkSettings.Networks.heddle.IPAddress}}";
    let address = site
        .host2
        .sh(&format!("docker inspect --format '{format}' payroll"))?;
    let address = address.trim();
    let expect_closed = || {
        let fetch = format!("curl -s --max-time 3 http://{address}/ || echo $?");
        let output = site.laptop.sh(&fetch)?;
        ensure!(output.trim() == TIMED_OUT, "{output}");
        Ok(())
    };
    expect_closed()?;

    let both = r#"{"services": {"server": {"networks": ["heddle"]}}, "networks": {"heddle": {"external": true}}}"#;
    site.host1.machine.write("/root/both.yaml", both)?;
    site.host1.sh(&format!(
        "{COMPOSE} -f compose.yaml -f ../both.yaml up --wait"
    ))?;
    expect_page(site, "payroll", "secret")?;
    expect_page(site, address, "secret")?;
    expect_page(site, "wiki", "hello from wiki")?;

    site.host1.sh(&format!("{COMPOSE} up --wait"))?;
    expect_page(site, "wiki", "hello from wiki")?;
    expect_closed()
}

/// The laptop's configuration contains no address of a container.
fn access_survives_reboots(site: &mut Site) -> Result {
    reboot(&mut site.host1)?;
    reboot(&mut site.host2)?;
    site.host2.sh("docker start payroll wiki")?;
    expect_page(site, "wiki", "hello from wiki")
}

/// After a restart of the server, WireGuard needs 15 seconds to notice that it needs a handshake.
fn expect_page(site: &Site, host: &str, page: &str) -> Result {
    let fetch = format!("curl -sS --max-time 3 http://{host}/");
    wait::until(TIMEOUT, &fetch, || {
        let answer = site.laptop.sh(&fetch)?;
        ensure!(answer.trim() == page, "{answer}");
        Ok(())
    })
}
