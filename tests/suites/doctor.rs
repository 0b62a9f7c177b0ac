//! `heddle doctor` and its remedies, the checks of connections and of the cluster, and `heddle gc`.

mod advice;
mod check;
mod cluster;
mod diagnosis;
mod encryption;
mod first_steps;
mod host_settings;
mod neighbours;
mod other_rules;
mod paths;
mod sick_machine;

use std::fs;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, gossip_config};
use lab::wait::TIMEOUT;
use lab::{Case, Need, Result, cases, wait};
use serde_json::Value;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        diagnosis::first_problem_is_the_injected_fault: [Need::BridgeNetfilter],
        diagnosis::lines_fit_a_terminal: [Need::Program("script")],
        diagnosis::gossip_faults_are_reported_first,
        first_steps::healthy_hosts_get_no_alarm,
        advice::installation_ends_with_the_next_command,
        advice::remedy_for_lost_rules_restores_them: [Need::Program("nft")],
        first_steps::trace_shows_only_real_drops,
        first_steps::joins_leave_no_refused_flows,
        first_steps::containers_are_found_by_each_printed_form,
        first_steps::shorthand_operands_are_understood,
        first_steps::token_is_read_from_several_lines,
        first_steps::forced_change_of_electors_asks_on_a_terminal: [Need::Program("script")],
        first_steps::missing_sudo_is_named: [Need::Program("setpriv")],
        first_steps::only_a_terminal_gets_colour: [Need::Program("script")],
        fix_applies_only_safe_remedies,
        faults_outside_of_the_node_are_reported,
        host_settings::forwarding_of_one_interface_is_repaired_or_named,
        host_settings::nat_exemptions_of_iptables_nft_are_named: [Need::Program("iptables-nft")],
        host_settings::nat_exemptions_of_iptables_legacy_are_named: [Need::Program("iptables-legacy")],
        neighbours::virtual_machines_and_moved_default_routes_are_healthy: [Need::Link("macvtap"), Need::Program("tc")],
        neighbours::pods_of_multus_are_listed_traced_and_checked,
        other_rules::forward_policy_is_found_without_a_daemon,
        other_rules::remedy_frees_a_captured_host_port: [Need::Program("iptables-nft"), Need::Program("iptables-legacy")],
        other_rules::overridden_port_forward_is_reported: [Need::Program("iptables-nft"), Need::Program("iptables-legacy")],
        other_rules::only_the_end_of_a_pod_removes_its_former_host_port: [Need::Program("iptables-nft")],
        other_rules::container_with_two_name_servers_is_reported,
        sick_machine::hung_daemon_and_unwritable_disks_are_reported,
        sick_machine::read_only_sandbox_is_no_fault,
        sick_machine::failed_ext4_is_reported: [Need::Ext4Image],
        gc_removes_remains_of_deleted_pods,
        gc_keeps_running_pods,
        source_validation_is_shown,
        removal_of_a_running_node_needs_force,
        check::all_connections_are_tested_and_nothing_remains: [Need::BridgeNetfilter],
        cluster::lost_packets_are_reported_with_direction_and_family,
        encryption::pending_encryption_fails_until_the_remedy_is_run,
        paths::node_that_is_cut_off_fails_right_after_its_start,
        paths::lost_ipv6_is_reported_on_both_nodes,
        paths::lost_ipv6_that_never_worked_fails_only_when_used,
        paths::host_without_ipv6_raises_no_alarm_on_its_peers,
        cluster::node_that_is_too_old_is_reported_with_the_way_out,
        cluster::printed_command_removes_a_difference,
        cluster::contradictory_and_hostile_reports_are_limited,
    ]
}

/// `--fix` repairs a sysctl, but does not remove a foreign network configuration.
fn fix_applies_only_safe_remedies() -> Result {
    let cluster = Cluster::fixed("")?;
    let _pods = cluster.pods()?;
    let member = &cluster.members[0];
    sh(
        member.node.space(),
        "sysctl -qw net.ipv4.conf.cbr0.proxy_arp=1; echo '{}' >/etc/cni/net.d/05-other.conflist",
    )?;
    let (success, findings) = doctor(member, "--fix")?;
    let problems: Vec<_> = problems(&findings).collect();
    ensure!(
        !success && problems.len() == 1 && problems[0]["check"] == "conflist",
        "{findings:#?}"
    );
    let proxy_arp = member
        .node
        .run(|| fs::read_to_string("/proc/sys/net/ipv4/conf/cbr0/proxy_arp"))?;
    ensure!(proxy_arp.trim() == "0", "{proxy_arp}");
    Ok(())
}

/// VXLAN that the network blocks, and a daemon that does not run.
fn faults_outside_of_the_node_are_reported() -> Result {
    let mut cluster = Cluster::fixed("")?;
    sh(
        cluster.fabric.space(),
        "nft 'table inet block { chain c { type filter hook forward priority 0; udp dport 8472 drop; }; }'",
    )?;
    wait_for_first_problem(
        &cluster.members[0],
        "n3: unreachable: no reply to probes through the overlay",
    )?;
    sh(cluster.fabric.space(), "nft delete table inet block")?;
    wait::until(TIMEOUT, "healthy node", || {
        let (success, findings) = doctor(&cluster.members[0], "")?;
        ensure!(
            success && problems(&findings).next().is_none(),
            "{findings:#?}"
        );
        Ok(())
    })?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    wait_for_first_problem(member, "no daemon answers at /run/heddle/heddle.sock")
}

fn wait_for_first_problem(member: &Member, text: &str) -> Result {
    wait::until(TIMEOUT, text, || {
        let (_, findings) = doctor(member, "")?;
        let first = problems(&findings).next();
        let found = first.and_then(|problem| problem["text"].as_str());
        ensure!(
            found.is_some_and(|found| found.contains(text)),
            "{findings:#?}"
        );
        Ok(())
    })
}

/// Runs `heddle doctor --json`. Returns whether it succeeded, and the findings.
fn doctor(member: &Member, args: &str) -> Result<(bool, Vec<Value>)> {
    let output = member.heddle(&format!("doctor --json {args}")).output()?;
    let findings = serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok((output.status.success(), findings))
}

/// The table of source validation shows the state of the kernel: without the rules for VXLAN
/// packets, their row changes.
fn source_validation_is_shown() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let vxlan_row = || -> Result<String> {
        let (_, findings) = doctor(member, "")?;
        let mut rows = findings
            .iter()
            .filter(|finding| finding["check"] == "sources");
        let row = rows.find_map(|row| {
            row["text"]
                .as_str()
                .filter(|text| text.starts_with("VXLAN"))
        });
        Ok(row.context("no row for VXLAN packets")?.to_owned())
    };
    let enforced = vxlan_row()?;
    ensure!(
        enforced.contains("enforced by the nftables chain inet heddle"),
        "{enforced}"
    );
    // A suspended daemon does not restore the table.
    member.pause(true)?;
    sh(member.node.space(), "nft delete table inet heddle")?;
    let missing = vxlan_row();
    member.pause(false)?;
    let missing = missing?;
    ensure!(missing.contains("not enforced"), "{missing}");
    Ok(())
}

fn problems(findings: &[Value]) -> impl Iterator<Item = &Value> {
    findings
        .iter()
        .filter(|finding| finding["verdict"] == "bad")
}

/// `heddle gc` removes leases and links of deleted pods. It keeps those of running pods, and leases
/// younger than a minute, whose pods can still be in creation.
fn gc_removes_remains_of_deleted_pods() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let output = member.heddle("gc").ok()?;
    ensure!(
        output.trim() == "no lease and no link of a deleted pod remains",
        "{output}"
    );
    sh(
        node,
        "cd /var/lib/cni/networks/heddle
        printf 'deleted\\r\\neth0' >10.32.1.77 && touch -d '2 minutes ago' 10.32.1.77
        printf 'new\\r\\neth0' >10.32.1.78
        ip link add stale type ifb && ip link set stale alias heddle/heddle/deleted/eth0",
    )?;
    let output = member.heddle("gc --dry-run").ok()?;
    let expected = "left over: lease 10.32.1.77 of container deleted\n\
                    left over: link stale of container deleted";
    ensure!(output.trim() == expected, "{output}");
    let output = member.heddle("gc").env("CNI_PATH", "/opt/cni/bin").ok()?;
    ensure!(output.contains("removed: lease 10.32.1.77"), "{output}");
    let leases = sh(node, "ls /var/lib/cni/networks/heddle")?;
    ensure!(
        !leases.contains("10.32.1.77") && leases.contains("10.32.1.78"),
        "{leases}"
    );
    for address in &pods[0].addresses {
        ensure!(leases.contains(&address.to_string()), "{address}: {leases}");
    }
    let links = sh(node, "ip -o link show")?;
    ensure!(!links.contains("stale:"), "{links}");
    // `heddle check` would report the host's name servers, which are not reachable from the lab.
    member.node.run(|| fs::remove_file("/etc/resolv.conf")).ok();
    let check = member.heddle("check").output()?;
    ensure!(check.status.success(), "{check:?}");
    let output = member.heddle("gc --json").ok()?;
    ensure!(output.trim() == "[]", "{output}");
    Ok(())
}

/// `heddle-cni cnitool gc` removes the remains of a pod whose network namespace was deleted, and
/// keeps running pods. `heddle gc` does the same without a configuration file.
fn gc_keeps_running_pods() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let running = member.add_pod("running")?;
    for (name, gc) in [
        (
            "deleted-1",
            "/opt/cni/bin/heddle-cni cnitool gc heddle /run/netns/running",
        ),
        ("deleted-2", "/opt/cni/heddle gc"),
    ] {
        let deleted = member.add_pod(name)?;
        let leases = "/var/lib/cni/networks/heddle";
        let lease = format!("{leases}/{}", deleted.addresses[0]);
        // The open namespace would continue to exist.
        drop(deleted);
        sh(
            node,
            &format!("ip netns delete {name}; touch -d '2 minutes ago' {leases}/*"),
        )?;
        if gc.ends_with("heddle gc") {
            sh(node, "rm /etc/heddle/heddle.toml")?;
        }
        // The host link of the deleted pod disappears asynchronously.
        wait::until(TIMEOUT, gc, || {
            sh(node, &format!("CNI_PATH=/opt/cni/bin {gc}"))?;
            ensure!(!member.node.run(|| fs::exists(&lease))?, "{lease} remains");
            Ok(())
        })?;
        let addresses = sh(node, "ip netns exec running ip -o address show dev eth0")?;
        ensure!(
            addresses.contains(&running.addresses[0].to_string()),
            "{addresses}"
        );
    }
    Ok(())
}

/// `heddle cleanup` and `heddle forget` do not interrupt the traffic of a running node.
fn removal_of_a_running_node_needs_force() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], ""))?;
    cluster.start()?;
    cluster.ready()?;
    let member = &cluster.members[0];
    for (command, reason) in [
        ("cleanup", "the daemon is running"),
        ("forget n3", "its state is established"),
        ("forget n1", "this is the node itself"),
        ("forget typo", "heddle peers does not list this node"),
    ] {
        let output = member.heddle(command).output()?;
        ensure!(
            output.status.code() == Some(1) && output.stderr.contains(reason),
            "{command}: {output:?}"
        );
    }
    member.wait_ready(2).map(drop)
}
