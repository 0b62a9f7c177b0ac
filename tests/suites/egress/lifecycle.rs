//! Restarts, drift, and the removal.
use std::fs;

use anyhow::{Context, ensure};
use lab::inspect::{monitor, ruleset, sh};
use lab::kubernetes::ApiResponse;
use lab::overlay::Member;
use lab::probe::{echo_byte, open_echo};
use lab::releases::PREVIOUS;
use lab::{Result, Space};

use super::changes::{start_flows, wait_for_echoes};
use super::testbed::{
    EGRESS, LAN_CIDRS, LAN_SERVER, MAIL, PORT, Recorder, SERVER, Testbed, ensure_source, excluding,
    node_addresses, service,
};
use crate::services::testbed::at;
use lab::releases::Programs;

const JOURNAL: &str = "/var/lib/heddle/egress-services.jsonl";
const DELETE_RULES: &str = "ip rule delete pref 176; ip -6 rule delete pref 176";

pub fn restart_writes_nothing_and_a_reboot_needs_no_api_server() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    let recorder = Recorder::start(bed.router())?;
    bed.wait_for_source(&pods, MAIL)?;
    let mut streams = Vec::new();
    for pod in &pods {
        for server in SERVER {
            streams.push(open_echo(pod.pod.space(), at(server, PORT))?);
        }
    }
    for node in 0..2 {
        let space = bed.node(node).clone();
        // The handle of a table changes when it is replaced.
        let table = || {
            sh(
                &space,
                "nft --handle --stateless list table inet heddle_egress",
            )
        };
        let before = table()?;
        let routing = monitor(&space, "ip monitor route rule")?;
        bed.cluster.members[node].stop(false)?;
        bed.wait_for_source(&pods, MAIL)?;
        bed.cluster.members[node].start()?;
        bed.cluster.ready()?;
        assert_eq!(table()?, before);
        let changes = routing.log()?;
        ensure!(!changes.contains("17800"), "{changes}");
        streams.iter().try_for_each(echo_byte)?;
    }
    drop(streams);

    // A pod cannot start while the Services are unknown.
    let sender = 1 - bed.holder(MAIL[0])?;
    bed.cluster.members[sender].stop(false)?;
    sh(bed.node(sender), &format!("rm {JOURNAL}"))?;
    bed.objects.hold_lists("services");
    bed.cluster.members[sender].start()?;
    bed.cluster.members[sender].wait_for("the missing Services", |status| {
        status["problems"].to_string().contains("egress addresses")
            && status["network_policy"]["problem"].is_null()
    })?;
    let late = std::thread::scope(|scope| {
        let late = scope.spawn(|| bed.add_pod(sender, "late", "mail"));
        let served = bed.wait_for_source(&pods, MAIL);
        let has_waited = !late.is_finished();
        bed.objects.release("services");
        served?;
        ensure!(has_waited, "the pod has started");
        late.join().ok().context("the ADD panicked")?
    })?;
    bed.wait_for_source(&[late], MAIL)?;

    // The objects in the kernel are lost, and the files stay.
    bed.server.respond_with(ApiResponse::Status(503));
    for kind in ["services", "pods"] {
        bed.objects.forbid(kind);
    }
    for member in &mut bed.cluster.members[..2] {
        member.stop(false)?;
    }
    recorder.expect_only(&MAIL)?;
    sh(bed.node(sender), DELETE_RULES)?;
    for node in 0..2 {
        sh(bed.node(node), "nft delete table inet heddle_egress")?;
        bed.cluster.members[node].start()?;
    }
    bed.wait_for_source(&pods, MAIL)
}

/// The holder can learn the pod's addresses only from the pod's node.
pub fn starting_pod_connects_after_a_restart_of_the_holder() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let holder = bed.holder(MAIL[0])?;
    let recorder = Recorder::start(bed.router())?;
    let before = bed.add_sandbox(1 - holder, "before", "mail")?;
    bed.until("the source", || ensure_source(&before, SERVER, MAIL))?;
    bed.cluster.members[holder].stop(false)?;
    let during = bed.add_sandbox(1 - holder, "during", "mail")?;
    bed.cluster.members[holder].start()?;
    bed.cluster.ready()?;
    bed.wait_for_source(&[during, before], MAIL)?;
    recorder.expect_only(&MAIL)
}

/// Each version takes over the other's table and journal, and works beside it as holder and sender.
pub fn rolling_upgrade_and_return_keep_the_address() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.objects.set("services", excluding(&MAIL, LAN_CIDRS));
    bed.wait_for_exclusion(&pods)?;
    for node in 0..2 {
        bed.until("the journal", || {
            sh(bed.node(node), &format!("grep egress-exclude {JOURNAL}"))
        })?;
    }
    let holder = bed.holder(MAIL[0])?;
    let sender = 1 - holder;
    let recorder = Recorder::start(bed.router())?;
    let mut flows = start_flows(&pods)?;
    let (previous, current) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    for (node, programs) in [
        (sender, &previous),
        (holder, &previous),
        (sender, &current),
        (holder, &current),
    ] {
        // Only the journal has the Services.
        bed.objects.hold_lists("services");
        let member = &mut bed.cluster.members[node];
        member.stop(false)?;
        programs.install(member)?;
        member.start()?;
        member.wait_for("the stored Service", |status| {
            status["egress"][0]["name"] == "default/mail"
        })?;
        bed.objects.release("services");
        bed.cluster.ready()?;
        bed.wait_for_source(&pods, MAIL)?;
        wait_for_echoes(&mut flows)?;
        bed.wait_for_exclusion(&pods)?;
    }
    recorder.expect_only_except_to(&LAN_SERVER, &MAIL)
}

/// A packet could slip through while the whole table is replaced.
pub fn upgrade_keeps_the_table() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.wait_for_source(&pods, MAIL)?;
    let sender = 1 - bed.holder(MAIL[0])?;
    let mut handles = Vec::new();
    for programs in [Programs::of_release(PREVIOUS)?, Programs::current()?] {
        let member = &mut bed.cluster.members[sender];
        member.stop(false)?;
        programs.install(member)?;
        member.start()?;
        bed.cluster.ready()?;
        bed.wait_for_source(&pods, MAIL)?;
        handles.push(sh(
            bed.node(sender),
            "nft --handle list table inet heddle_egress | grep ^table",
        )?);
    }
    assert_eq!(handles[0], handles[1]);
    Ok(())
}

/// After an outage of the API server, the watch of the pods can return before that of the Services.
pub fn new_pod_waits_for_outdated_services() -> Result {
    let bed = Testbed::new("")?;
    bed.objects.forbid("services");
    bed.cluster.members[0].wait_for("the failure of the watch", |status| {
        let warnings = status["warnings"].to_string();
        warnings.contains("changes of egress addresses do not arrive")
    })?;
    bed.objects.set("services", service("mail", &[]));
    let requests = || {
        let requests = bed.objects.requests().into_iter();
        requests.filter(|it| it.plural == "services").count()
    };
    bed.expect_only(&[], || {
        let pod = std::thread::scope(|scope| {
            let pod = scope.spawn(|| bed.add_pod(0, "mail0", "mail"));
            let before = requests();
            let repeated = bed.until("further attempts of the watches", || {
                ensure!(requests() >= before + 12, "too few requests");
                Ok(())
            });
            let has_waited = !pod.is_finished();
            bed.objects.release("services");
            repeated?;
            ensure!(has_waited, "the pod has started");
            pod.join().ok().context("the ADD panicked")?
        })?;
        bed.wait_until_refused(&[pod])
    })
}

pub fn drift_is_repaired_and_everything_is_removed() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    let holder = bed.holder(MAIL[0])?;
    let sender = 1 - holder;
    let mut flows = start_flows(&pods)?;
    bed.expect_only(&MAIL, || {
        for drift in [
            DELETE_RULES,
            "ip route flush table 17800; ip -6 route flush table 17800",
            "ip route replace default via 192.0.1.1 table 17800",
            "ip rule add pref 50 table main; ip -6 rule add pref 50 table main",
        ] {
            // Without the repair, the packets are lost.
            bed.cluster.members[sender].pause(true)?;
            sh(bed.node(sender), drift)?;
            flows[0].wait_for_datagrams(10)?;
            bed.cluster.members[sender].pause(false)?;
            bed.wait_for_source(&pods, MAIL)?;
        }
        wait_for_echoes(&mut flows)
    })?;
    for node in 0..2 {
        for drift in [
            "nft flush map inet heddle_egress translate4",
            "nft flush ruleset",
        ] {
            sh(bed.node(node), drift)?;
            bed.wait_for_source(&pods, MAIL)?;
            wait_for_echoes(&mut flows)?;
        }
    }

    switch_off(&mut bed.cluster.members[sender])?;
    expect_nothing(bed.node(sender))?;
    bed.wait_for_source(&pods[sender..=sender], node_addresses(sender))?;
    wait_for_echoes(&mut flows)?;
    drop(flows);

    // The holder becomes a sender, so that it has all kinds of objects.
    let label = "node.kubernetes.io/exclude-from-external-load-balancers";
    let (name, endpoints, number) = lab::overlay::NODES[holder];
    let (name, mut node) = lab::kubernetes::new_node(name, &endpoints.join(","), number);
    node["metadata"]["labels"] = serde_json::json!({label: ""});
    bed.server.update_nodes(vec![(name, node)]);
    bed.until("the routing rule", || {
        sh(bed.node(holder), "ip rule | grep 17800")
    })?;
    let member = &mut bed.cluster.members[holder];
    member.stop(false)?;
    member.delete_pod(&pods[holder].pod)?;
    member.heddle("cleanup").ok()?;
    let rules = ruleset(bed.node(holder))?;
    ensure!(!rules.contains("heddle_ended"), "{rules}");
    expect_nothing(bed.node(holder))
}

fn switch_off(member: &mut Member) -> Result {
    member.stop(false)?;
    member.node.run(|| {
        let config = fs::read_to_string("/etc/heddle/heddle.toml")?;
        fs::write("/etc/heddle/heddle.toml", config.replace(EGRESS, ""))
    })?;
    member.start()?;
    let status = member.wait_ready(2)?;
    ensure!(status.get("egress").is_none(), "{status}");
    let description = member.heddle("policy --json").ok()?;
    let description: serde_json::Value = serde_json::from_str(&description)?;
    assert_eq!(description["pod_scope"], "node");
    Ok(())
}

fn expect_nothing(node: &Space) -> Result {
    let rules = ruleset(node)?;
    ensure!(
        !rules.contains("heddle_egress") && !rules.contains("0xff000000"),
        "{rules}"
    );
    let routing = sh(node, "ip rule; ip -6 rule; ip route show table all")?;
    ensure!(!routing.contains("17800"), "{routing}");
    sh(node, &format!("test ! -e {JOURNAL}")).map(drop)
}
