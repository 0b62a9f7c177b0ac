//! Hosts that are alone, and hosts that are dead.

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Machine;
use lab::{Result, wait};

use super::{STATE, cidrs, expect_traffic, hosts, join_again, power_on};
use super::{wait_for_problem, wait_for_promise};
use crate::join::expect_refusal;

/// The host knows its elector by a name, which does not resolve without the line.
pub fn host_starts_containers_after_a_year_alone() -> Result {
    let [mut server, mut home] = hosts("")?;
    let before = cidrs(&home, 1)?;
    home.stop(false)?;
    home.sh(&format!(
        "sed -i 's/^electors.*/electors = [\"vps.invalid\"]/' /etc/heddle/heddle.toml
        sed -i 's/\"written\":\\[[^]]*\\]/\"written\":[\"vps.invalid\"]/' {STATE}"
    ))?;
    server.power_off()?;
    boot_a_year_later(&mut home)?;
    home.member_mut()?.start()?;
    assert_eq!(cidrs(&home, 0)?, before);
    home.member()?.add_pod("web").map(drop)
}

pub fn host_starts_containers_without_any_network() -> Result {
    let [server, mut laptop] = hosts("")?;
    let before = cidrs(&laptop, 1)?;
    boot_a_year_later(&mut laptop)?;
    laptop.sh("ip address flush dev eth0 scope global")?;
    laptop.member_mut()?.start()?;
    let member = laptop.member()?;
    let pod = member.node.pod("web")?;
    let addresses = wait::until(2 * wait::TIMEOUT, "a container", || member.attach(&pod, ""))?;
    laptop.move_to(super::place(22))?;
    assert_eq!(cidrs(&laptop, 1)?, before);
    let client = server.member()?.add_pod("client")?;
    wait::until(wait::TIMEOUT, "traffic", || {
        lab::probe::ping(client.pod.space(), addresses[0]).map(drop)
    })
}

/// Makes the last confirmation of the claim as old as it can be.
fn boot_a_year_later(machine: &mut Machine) -> Result {
    wait_for_promise(machine)?;
    machine.power_off()?;
    machine.boot()?;
    let edit = r#"s/"last_majority_wall":[0-9]*/"last_majority_wall":1/"#;
    machine.sh(&format!("sed -i '{edit}' {STATE}")).map(drop)
}

/// The range has four CIDRs.
pub fn dead_host_is_listed_until_it_is_forgotten_and_stays_removed() -> Result {
    let [mut n1, n2, mut n3] = hosts("--cidr 10.32.0.0/22")?;
    let taken_away = cidrs(&n3, 2)?;
    n1.sh("sed -i '1i grace_seconds = 1' /etc/heddle/heddle.toml")?;
    n3.power_off()?;
    n1.stop(false)?;
    n1.member_mut()?.start()?;
    let first = n1.member()?;
    let status = first.wait_for("the end of the routes", |status| {
        let peer = &status["peers"]["n3"];
        peer["state"] == "down" && peer["path"] == "none"
    })?;
    let since = status["peers"]["n3"]["down_since"].as_str().unwrap_or("?");
    ensure!(
        status["warnings"].to_string().contains("own 3 of 4"),
        "{status:#}"
    );
    for command in ["nodes", "status", "doctor"] {
        let output = first.heddle(command).output()?;
        let text = output.stdout.split_whitespace().collect::<Vec<_>>();
        let is_named = text.join(" ").contains(&format!("down since {since}"));
        let has_failed = !output.status.success();
        ensure!(
            is_named && (has_failed || command != "doctor"),
            "{output:?}"
        );
    }
    expect_refusal(first, "forget n4 --stolen", "no node with this name")?;
    first.heddle("forget n3").ok()?;

    power_on(&mut n3)?;
    wait_for_problem(&n3, "it was removed from the cluster")?;
    for machine in [&n1, &n2] {
        let member = machine.member()?;
        member.wait_for("the end of n3", |status| status["peers"]["n3"].is_null())?;
        // The routes follow the list of peers.
        wait::until(wait::TIMEOUT, "the end of the route to n3", || {
            let routes = sh(member.node.space(), "ip route")?;
            ensure!(!routes.contains("192.0.1.13"), "{routes}");
            Ok(())
        })?;
    }
    join_again(&mut n3, &n2)?;
    assert_ne!(cidrs(&n3, 2)?, taken_away);
    expect_traffic(&n3, &n1, "web")
}
