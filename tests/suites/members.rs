//! Hosts of `heddle init` over the years: alone, dead, reinstalled, stolen, and without their
//! state. `logic/gossip` tests the protocol.
mod absence;
mod fleet;
mod lost_state;
mod manual;
mod mistakes;
mod reinstallation;
mod settings;

use anyhow::{Context, ensure};
use lab::overlay::{Machine, Member, NEEDS, Place};
use lab::releases::PREVIOUS;
use lab::{Case, Fabric, Need, Result, cases, wait};
use serde_json::Value;

const STATE: &str = "/var/lib/heddle/gossip.json";

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        absence::host_starts_containers_after_a_year_alone,
        absence::host_starts_containers_without_any_network,
        absence::dead_host_is_listed_until_it_is_forgotten_and_stays_removed,
        reinstallation::elector_returns_with_its_name_or_its_address,
        reinstallation::only_elector_returns,
        reinstallation::two_of_three_electors_return,
        lost_state::host_returns_with_its_containers,
        lost_state::first_host_founds_no_cluster_after_a_new_key,
        mistakes::duplicate_hostname_gets_a_suffix,
        mistakes::replacement_of_a_failed_host_is_told_how_to_get_its_name,
        mistakes::join_repairs_a_refused_edit,
        mistakes::join_repairs_an_unfinished_attempt_without_lowering_encryption,
        mistakes::init_avoids_the_site,
        fleet::ten_namesakes_join_and_leave_at_once,
        fleet::namesakes_of_two_releases_get_their_own_ranges: [Need::Release(PREVIOUS)],
        fleet::generated_name_evicts_no_host,
        fleet::outdated_issuer_changes_no_working_host,
        fleet::last_host_leaves_after_the_others_are_gone,
        settings::change_is_applied_or_leaves_the_file,
        settings::unset_warns_of_its_consequences,
        settings::failed_change_leaves_the_file_and_the_firewall,
        settings::stopped_node_refuses_unsafe_changes_under_any_file_path,
        settings::concurrent_changes_before_init_are_all_kept,
        settings::kubernetes_node_is_referred_to_the_chart,
        manual::host_is_replaced,
        manual::backup_is_restored: [Need::Program("tar")],
        manual::stolen_host_is_locked_out: [Need::Program("tar")],
        manual::stolen_host_is_locked_out_of_an_encrypted_cluster: [Need::Program("tar"), Need::Link("wireguard")],
    ]
}

/// The hosts n1, n2, … at 192.0.1.11, .12, … after `heddle init` with these options on the first
/// one.
fn hosts<const N: usize>(options: &str) -> Result<[Machine; N]> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let mut machines: [Machine; N] = std::array::from_fn(|index| {
        Machine::new(&fabric, &format!("n{}", index + 1), place(11 + index as u8))
    });
    let (first, others) = machines.split_first_mut().context("no host")?;
    first.boot()?;
    first.member_mut()?.init(options)?;
    for machine in others {
        machine.boot()?;
        machine.member_mut()?.join(first.member()?)?;
    }
    for machine in &machines {
        machine.member()?.wait_ready(N - 1)?;
        wait_for_electors(machine.member()?, if N < 3 { 1 } else { 3 })?;
        wait_for_promise(machine)?;
    }
    Ok(machines)
}

fn place(number: u8) -> Place {
    Place { switch: 1, number }
}

fn wait_for_promise(machine: &Machine) -> Result {
    wait::until(wait::TIMEOUT, "the promise of the electors", || {
        let state: Value = machine.sh(&format!("cat {STATE}"))?.parse()?;
        ensure!(state["is_claim_kept"] == true, "{}", state["claim"]);
        Ok(())
    })
}

/// Waits until the list is applied, and has this number of electors, which all run.
fn wait_for_electors(member: &Member, count: usize) -> Result {
    wait::until(2 * wait::TIMEOUT, "the electors", || {
        let status: Value = member.heddle("electors -o json").ok()?.parse()?;
        let electors = status["electors"].as_array().context("no list")?;
        let is_complete = status["change"] == "complete" && electors.len() == count;
        ensure!(
            is_complete && electors.iter().all(|it| it["up"] == true),
            "{status:#}"
        );
        Ok(())
    })
}

/// Boots a machine with an empty disk.
fn reinstall(machine: &mut Machine, number: u8) -> Result {
    if machine.is_on() {
        machine.power_off()?;
    }
    machine.replace_disk();
    machine.move_to(place(number))?;
    machine.boot()
}

/// Boots a machine that is off, and starts its daemon.
fn power_on(machine: &mut Machine) -> Result {
    machine.boot()?;
    machine.member_mut()?.start()
}

/// `heddle join` on a host whose daemon runs, which the command stops.
fn join_again(machine: &mut Machine, issuer: &Machine) -> Result {
    let member = machine.member()?;
    let command = member.join_command(issuer.member()?)?;
    member.heddle(&command).ok()?;
    machine.release_daemon()?;
    machine.member_mut()?.start()
}

fn wait_for_problem(machine: &Machine, text: &str) -> Result {
    let has_problem = |status: &Value| status["problems"].to_string().contains(text);
    let status = machine.member()?.wait_for(text, has_problem)?;
    ensure!(status["ready"] == false, "{status:#}");
    Ok(())
}

fn cidrs(machine: &Machine, peers: usize) -> Result<Value> {
    Ok(machine.member()?.wait_ready(peers)?["pod_cidrs"].take())
}

/// Waits until a new container on one host reaches a new one on the other.
fn expect_traffic(from: &Machine, to: &Machine, name: &str) -> Result {
    let client = from.member()?.add_pod(name)?;
    let server = to.member()?.add_pod(name)?;
    wait::until(wait::TIMEOUT, "traffic", || {
        lab::probe::ping(client.pod.space(), server.addresses[0]).map(drop)
    })
}
