//! The events of `heddle events`: each names its object, problems have a remedy, and nothing is
//! reported without a cause.
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::Value;

const QUIET_TIME: Duration = Duration::from_secs(3);

pub fn changes_are_reported_with_object_and_remedy() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let conflist = "/etc/cni/net.d/10-heddle.conflist";
    for (kind, object, text) in [
        ("daemon", "n1", "heddle "),
        ("pod_cidrs", "n1", "has the subnets 10.32.1.0/24"),
        ("underlay", "n1", "has the underlay addresses 192.0.1.11"),
        (
            "peer_appeared",
            "n3",
            "added: underlay address 192.0.2.13, path vxlan",
        ),
        ("peer_state", "n2", "established"),
        ("peer_state", "n3", "established"),
        ("kernel", "route", "updated 10 routes"),
        ("conflist", conflist, "written"),
        ("health", "n1", "ready"),
    ] {
        wait_for_event(member, kind, object, text)?;
    }
    let startup = events(member)?;
    ensure!(
        startup.iter().all(|event| event["verdict"] == "good"),
        "the start was reported as a problem: {startup:#?}"
    );
    let id_of = |kind| {
        let cause = startup.iter().find(|event| event["kind"] == kind);
        cause.map(|event| &event["id"])
    };
    let written = startup.iter().find(|event| event["kind"] == "kernel");
    ensure!(
        written.map(|event| &event["cause"]) == id_of("pod_cidrs"),
        "{startup:#?}"
    );
    std::thread::sleep(QUIET_TIME);
    let now = events(member)?;
    ensure!(
        now.len() == startup.len(),
        "events without a cause: {now:#?}"
    );

    sh(member.node.space(), "ip route del 10.32.3.0/24 proto 176")?;
    let text = "repaired 1 route after a change by another program";
    let repair = wait_for_event(member, "kernel", "route", text)?;
    ensure!(
        repair["verdict"] == "note" && repair["remedy"].is_string(),
        "{repair:#}"
    );

    cluster.fabric.plugged(&cluster.members[2].node, false)?;
    let unreachable = wait_for_event(member, "peer_state", "n3", "unreachable")?;
    let remedy = unreachable["remedy"].as_str().unwrap_or_default();
    ensure!(
        unreachable["verdict"] == "bad" && remedy.contains("heddle trace node 10.32.3.0"),
        "{unreachable:#}"
    );
    let output = member.heddle("events").ok()?;
    ensure!(output.contains("BAD  n3: unreachable"), "{output}");
    ensure!(output.contains("-> `heddle doctor`"), "{output}");
    let log = member.log();
    for (level, sentence) in [
        (" INFO ", "node n1 is ready"),
        (" WARN ", "repaired 1 route"),
        (" ERROR ", "peer n3 is unreachable: no reply to probes"),
    ] {
        let is_logged = |line: &str| line.contains(level) && line.contains(sentence);
        ensure!(log.lines().any(is_logged), "{level}{sentence}: {log}");
    }
    cluster.fabric.plugged(&cluster.members[2].node, true)?;

    cluster.write_nodes(&NODES[..2])?;
    wait_for_event(member, "peer_gone", "n3", "removed").map(drop)
}

/// systemd marks the journal by putting the device and inode of stderr into `JOURNAL_STREAM`.
pub fn journal_gets_priorities_despite_an_unknown_level() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    let own_stderr = "$(stat -L -c %d:%i /proc/$$/fd/2)";
    for (index, stream, prefixes) in [(0, own_stderr, ["<4>", "<6>"]), (1, "1:1", ["20", "20"])] {
        let member = &mut cluster.members[index];
        let script = format!("HEDDLE_LOG=verbose JOURNAL_STREAM={stream} exec \"$@\"");
        member.start_by(&["sh", "-c", &script, "-"])?;
        let texts = ["unknown level \"verbose\"", "started on node"];
        for (prefix, text) in prefixes.into_iter().zip(texts) {
            wait::until(TIMEOUT, text, || {
                let log = member.log();
                let is_logged = |line: &str| line.starts_with(prefix) && line.contains(text);
                ensure!(log.lines().any(is_logged), "{log}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Waits for an event of this kind and object that has a text with this beginning.
fn wait_for_event(member: &Member, kind: &str, object: &str, text: &str) -> Result<Value> {
    let description = format!("event {kind} of {object}: {text}");
    wait::until(TIMEOUT, &description, || {
        let events = events(member)?;
        let found = events.iter().find(|event| {
            event["kind"] == kind
                && event["object"] == object
                && event["text"].as_str().unwrap_or_default().starts_with(text)
        });
        found.cloned().with_context(|| format!("{events:#?}"))
    })
}

fn events(member: &Member) -> Result<Vec<Value>> {
    let text = member.heddle("events --json").ok()?;
    serde_json::from_str(&text).with_context(|| format!("not a list: {text}"))
}
