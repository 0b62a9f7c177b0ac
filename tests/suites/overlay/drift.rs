//! The managed nftables tables: every change by another program is repaired, and changes of other
//! tables cause no work. `HEDDLE_SEED` selects other changes.

mod changes;
mod listing;

use std::fmt::Write;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::{sh, wait_for_final_addresses};
use lab::overlay::{Cluster, Member, NODES, REPAIR_TIMEOUT};
use lab::{Random, Result, wait};
use node_host::tables::{POLICY_TABLE, TABLE};
use serde_json::json;

use self::changes::{Change, GENERAL, OF_MAPS_AND_INTERVALS, OF_SETS};
use self::listing::Listing;
use crate::network_policy::testbed::{Testbed, policy};

/// Longer than the delay of a resync after an event.
const QUIET_TIME: Duration = Duration::from_secs(1);
const DRIFT: &str = "another program has changed the nftables table";

pub fn overlay_table_is_repaired() -> Result {
    let cluster = single_daemon()?;
    expect_repairs(
        &cluster.members[2],
        TABLE.name,
        [&GENERAL[..], &OF_SETS].concat(),
    )
}

pub fn policy_table_is_repaired() -> Result {
    let testbed = Testbed::new()?;
    let from = json!([{"podSelector": {"matchLabels": {"app": "client"}}}, {"ipBlock": {"cidr": "198.51.100.0/24"}}]);
    let spec =
        json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": [{"from": from}]});
    testbed
        .objects
        .set("networkpolicies", policy("server", &spec));
    testbed.add(0, "server", "app=server")?;
    testbed.add(0, "client", "app=client")?;
    testbed.wait_until_applied()?;
    let member = &testbed.members[0];
    // The table is the result of patches. A notification without a difference makes the monitor
    // compare it.
    sh(
        member.node.space(),
        "nft 'add chain inet heddle_policy c; delete chain inet heddle_policy c'",
    )?;
    sleep(QUIET_TIME);
    ensure!(!member.log().contains(DRIFT), "{}", member.log());
    let changes = [&GENERAL[..], &OF_SETS, &OF_MAPS_AND_INTERVALS].concat();
    expect_repairs(member, POLICY_TABLE.name, changes)
}

pub fn changes_without_a_daemon_are_repaired_at_its_start() -> Result {
    let mut cluster = single_daemon()?;
    let member = &mut cluster.members[2];
    let mut random = Random::from_environment()?;
    let before = Listing::read(member.node.space(), TABLE.name)?;
    for change in random.shuffled([&GENERAL[..], &OF_SETS].concat()) {
        member.stop(true)?;
        let script = changes::apply(member.node.space(), TABLE.name, change, &mut random)?;
        member.start()?;
        wait_for_listing(member, TABLE.name, &before).context(script)?;
    }
    Ok(())
}

/// Neither do pods, elements of dynamic sets, or a transaction that overruns the monitor's queue.
pub fn changes_to_other_tables_cause_no_resync() -> Result {
    let cluster = single_daemon()?;
    let member = &cluster.members[2];
    let space = member.node.space();
    member.add_pod("first")?;
    let before = wait_until_quiet(member)?;

    let pod = member.add_pod("second")?;
    wait_for_final_addresses(space)?;
    member.delete_pod(&pod.pod)?;
    sh(
        space,
        "nft add table ip filter; nft add chain ip filter KUBE-SERVICES; nft add rule ip filter KUBE-SERVICES counter\n\
         nft add chain ip filter FORWARD '{ type filter hook forward priority 0; }'\n\
         nft add table ip heddle; nft add table inet heddle2\n\
         nft add element inet heddle blocked4 '{ 10.32.3.9 timeout 1h }'",
    )?;
    sleep(QUIET_TIME);
    ensure!(!member.log().contains("table verified"), "{}", member.log());

    overrun_monitor(member, "")?;
    wait::until(wait::TIMEOUT, "verification after the overrun", || {
        ensure!(member.log().contains("table verified"), "{}", member.log());
        Ok(())
    })?;
    ensure!(wait_until_quiet(member)? == before, "{}", member.log());
    sh(
        space,
        "nft get element inet heddle blocked4 '{ 10.32.3.9 }'",
    )
    .map(drop)
}

pub fn change_with_a_lost_notification_is_repaired() -> Result {
    let cluster = single_daemon()?;
    let member = &cluster.members[2];
    let before = Listing::read(member.node.space(), TABLE.name)?;
    overrun_monitor(member, "add element inet heddle peers4 { 203.0.113.9 }")?;
    wait_for_listing(member, TABLE.name, &before)
}

pub fn repairs_have_a_bounded_rate() -> Result {
    let cluster = single_daemon()?;
    let member = &cluster.members[2];
    let before = Listing::read(member.node.space(), TABLE.name)?;
    let start = Instant::now();
    sh(
        member.node.space(),
        "for i in $(seq 200); do nft flush ruleset; done",
    )?;
    wait_for_listing(member, TABLE.name, &before)?;
    let message = format!("{DRIFT} table=\"{}\"", TABLE.name);
    let repairs = member.log().matches(&message).count() as u128;
    let limit = 1 + start.elapsed().as_millis() / 100;
    ensure!(
        (1..=limit).contains(&repairs),
        "{repairs} repairs, at most {limit}"
    );
    Ok(())
}

/// A cluster in which only n3 runs its daemon.
fn single_daemon() -> Result<Cluster> {
    let mut cluster = Cluster::new("membership = \"static\"\nhttp = \"127.0.0.1:7948\"")?;
    cluster.write_nodes(&NODES)?;
    let member = &mut cluster.members[2];
    let filter = "HEDDLE_LOG=info,overlay_daemon::nft=debug,overlay_daemon::overlay::worker=debug";
    member.start_by(&["env", filter])?;
    member.wait_ready(0)?;
    Ok(cluster)
}

/// Applies the changes in a random order. The daemon is suspended meanwhile, so that their effect
/// can be confirmed.
fn expect_repairs(member: &Member, table: &str, changes: Vec<Change>) -> Result {
    let mut random = Random::from_environment()?;
    let before = Listing::read(member.node.space(), table)?;
    let reports = || {
        let (log, field) = (member.log(), format!("table=\"{table}\""));
        log.lines()
            .filter(|line| line.contains(DRIFT) && line.contains(&field))
            .count()
    };
    for change in random.shuffled(changes) {
        let earlier = reports();
        member.pause(true)?;
        let script = changes::apply(member.node.space(), table, change, &mut random)?;
        member.pause(false)?;
        wait_for_listing(member, table, &before).with_context(|| script.clone())?;
        // The monitor has no timer, so no periodic resync was needed.
        ensure!(reports() == earlier + 1, "{script}\n{}", member.log());
    }
    Ok(())
}

fn wait_for_listing(member: &Member, table: &str, expected: &Listing) -> Result {
    wait::until(REPAIR_TIMEOUT, "repair", || {
        let now = Listing::read(member.node.space(), table)?;
        ensure!(
            now == *expected,
            "{now:?}\ninstead of\n{expected:?}\n{}",
            member.log()
        );
        Ok(())
    })
}

/// Returns the number of passes other than periodic ones, once it is stable.
fn wait_until_quiet(member: &Member) -> Result<usize> {
    let passes = || {
        let log = member.log();
        log.lines()
            .filter(|line| line.contains("resync finished") && !line.contains("reason=interval"))
            .count()
    };
    wait_for_final_addresses(member.node.space())?;
    wait::until(wait::TIMEOUT, "end of the passes", || {
        let count = passes();
        sleep(QUIET_TIME);
        ensure!(passes() == count, "{}", member.log());
        Ok(count)
    })
}

/// Commits a large transaction on another table, which ends with `last`, while the daemon is
/// suspended.
fn overrun_monitor(member: &Member, last: &str) -> Result {
    let mut script =
        "add table ip large\nadd set ip large s { type ipv4_addr; }\nadd element ip large s {"
            .to_owned();
    for number in 0..u16::MAX {
        let [high, low] = number.to_be_bytes();
        write!(script, "198.18.{high}.{low},")?;
    }
    member.pause(true)?;
    member
        .node
        .command("nft")
        .args(["--file", "-"])
        .stdin(format!("{script}}}\n{last}\n"))
        .ok()?;
    member.pause(false)
}
