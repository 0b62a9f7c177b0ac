//! What the commands tell someone who has just set up a host.

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet, Member};
use lab::probe::Tap;
use lab::{Result, wait};
use serde_json::Value;

use crate::names::metrics;
use crate::services::diagnosis::expect_output;

const HEALTHY: &str = "checks found no problem";

pub fn healthy_hosts_get_no_alarm() -> Result {
    let internet = Internet::new()?;
    let mut first = internet.server("n1", 11)?;
    first.init("")?;
    expect_output(
        &first,
        "status",
        true,
        &["ok   n1 is ready and has no peers", "not encrypted"],
    )?;
    expect_output(
        &first,
        "init --no-install",
        true,
        &["is not encrypted", "UDP 7946, 7947, 8472"],
    )?;
    let findings = expect_output(
        &first,
        "doctor --verbose",
        true,
        &["this node has no containers"],
    )?;
    ensure!(!findings.contains("not enforced"), "{findings}");
    expect_no_drops_for_multicasts(&first)?;

    let alone = internet.server("alone", 12)?;
    expect_output(&alone, "doctor", true, &[HEALTHY])?;
    sh(
        alone.node.space(),
        "echo '{“name”: 1}' >/etc/cni/net.d/10-mine.conflist",
    )?;
    expect_output(&alone, "doctor", false, &["10-mine.conflist", "column 2"]).map(drop)
}

/// The kernel and services such as systemd-resolved send multicasts on each interface.
fn wait_for_dropped_multicast(member: &Member) -> Result {
    let count = "cat /sys/class/net/vxlan.heddle/statistics/tx_dropped";
    wait::until(wait::TIMEOUT, "an MLD report", || {
        ensure!(sh(member.node.space(), count)?.trim() != "0");
        Ok(())
    })
}

fn expect_no_drops_for_multicasts(member: &Member) -> Result {
    wait_for_dropped_multicast(member)?;
    let metrics = metrics(member)?;
    ensure!(
        metrics.contains("heddle_drops_total{reason=\"vxlan\"} 0"),
        "{metrics}"
    );
    Ok(())
}

/// The pods count this frame, with which some switches look for loops, as dropped.
fn broadcast_unknown_protocol(member: &Member) -> Result {
    let frame = [&[0xff; 6][..], &[2; 6], &[0x88, 0x99], &[0; 46]].concat();
    Tap::open_for_sending(member.node.space(), "cbr0")?.send(&frame)
}

pub fn trace_shows_only_real_drops() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    let client = first.add_pod("client")?;
    let web = cluster.members[2].add_pod("web")?;
    broadcast_unknown_protocol(first)?;
    wait_for_dropped_multicast(first)?;
    let command = format!("trace {} {}", client.addresses[0], web.addresses[0]);
    let trace = expect_output(first, &command, true, &["vxlan.heddle"])?;
    ensure!(!trace.contains("dropped"), "{trace}");

    // The VXLAN device cannot send the daemon's probes.
    sh(first.node.space(), "ip route add unreachable 192.0.2.13")?;
    wait::until(wait::TIMEOUT, "a lost packet", || {
        let count = "cat /sys/class/net/vxlan.heddle/statistics/tx_errors";
        ensure!(sh(first.node.space(), count)?.trim() != "0");
        Ok(())
    })?;
    sh(first.node.space(), "ip route del unreachable 192.0.2.13")?;
    expect_output(
        first,
        &command,
        true,
        &["dropped since the interface was created"],
    )
    .map(drop)
}

pub fn joins_leave_no_refused_flows() -> Result {
    let internet = Internet::new()?;
    let mut members = vec![internet.server("n1", 11)?];
    members[0].init("")?;
    for number in 2..=4 {
        let mut member = internet.server(&format!("n{number}"), 10 + number)?;
        member.join(&members[0])?;
        member.wait_ready(members.len())?;
        members.push(member);
    }
    let listing = wait::until(wait::TIMEOUT, "the flows of all nodes", || {
        members[0].heddle("cluster flows --refused --json").ok()
    })?;
    let listing: Value = listing.parse()?;
    ensure!(
        listing["flows"].as_array().is_some_and(Vec::is_empty),
        "{listing:#}"
    );
    Ok(())
}

pub fn containers_are_found_by_each_printed_form() -> Result {
    let internet = Internet::new()?;
    let (first, second) = pair(&internet)?;
    let _web = first.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
    let _client = second.add_pod_with_args("client", "IgnoreUnknown=1;K8S_POD_NAME=client")?;
    let pods: Value = second.heddle("ps --json").ok()?.parse()?;
    let interface = pods[0]["interface"].as_str().unwrap_or_default();
    second.heddle(&format!("names add shop {interface}")).ok()?;
    for ends in [
        "client web",
        "shop web.heddle.internal",
        &format!("{interface} n1"),
        "n2 web",
    ] {
        let trace = expect_output(&second, &format!("trace {ends}"), true, &["\narrives"])?;
        ensure!(!trace.contains("not created by"), "{trace}");
    }
    let unknown = expect_output(&second, "trace client wbe", false, &["`heddle names`"])?;
    ensure!(!unknown.contains("kubectl"), "{unknown}");
    for command in ["policy", "services"] {
        expect_output(&second, command, false, &["only with Kubernetes"])?;
    }
    Ok(())
}

pub fn token_is_read_from_several_lines() -> Result {
    let internet = Internet::new()?;
    let (first, second) = pair(&internet)?;
    let token = first.heddle("token create").ok()?;
    let (start, end) = token.trim().split_at(70);
    let pasted = format!(
        "printf '\\n\"%s\\n%s\"\\n' '{start}' '{end}' | /opt/cni/heddle join --no-install -"
    );
    sh(second.node.space(), &pasted)?;
    // An unquoted variable with a line break becomes two arguments.
    second
        .heddle(&format!("join --no-install {start} {end}"))
        .ok()
        .map(drop)
}

pub fn forced_change_of_electors_asks_on_a_terminal() -> Result {
    let internet = Internet::new()?;
    let (mut first, second) = pair(&internet)?;
    first.stop(true)?;
    let advice = expect_output(&second, "doctor", false, &["electors set --force"])?;
    ensure!(
        advice.contains("only if these electors are lost for good"),
        "{advice}"
    );
    let answer = |word: &str| {
        let script = format!(
            "echo {word} | script -qc '/opt/cni/heddle electors set --force n2' /dev/null || true"
        );
        sh(second.node.space(), &script)
    };
    let refused = answer("no")?;
    ensure!(refused.contains("the electors are unchanged"), "{refused}");
    expect_output(&second, "electors", true, &["from the configuration"])?;
    answer("yes")?;
    expect_output(&second, "electors", true, &["after recovery 1"]).map(drop)
}

pub fn missing_sudo_is_named() -> Result {
    let cluster = Cluster::fixed("")?;
    let node = &cluster.members[0].node;
    for setup in [
        "chmod 644 /etc/heddle/heddle.toml",
        "chmod 600 /etc/heddle/heddle.toml",
        "chmod 700 /etc/heddle",
    ] {
        sh(node.space(), setup)?;
        for command in [
            "status",
            "peers",
            "pods",
            "doctor",
            "names",
            "flows",
            "trace node n2",
        ] {
            let line =
                format!("--reuid 65534 --regid 65534 --clear-groups /opt/cni/heddle {command}");
            let output = node.command("setpriv").args(line.split(' ')).output()?;
            ensure!(
                output.stderr.contains("sudo"),
                "{setup}; {command}: {output:?}"
            );
        }
    }
    Ok(())
}

pub fn only_a_terminal_gets_colour() -> Result {
    const GREEN_LABEL: &str = "\u{1b}[32mok\u{1b}[0m";
    let cluster = Cluster::fixed("")?;
    let run = |line: &str| {
        sh(
            cluster.members[0].node.space(),
            &format!("unset NO_COLOR; export TERM=xterm; {line}"),
        )
    };
    let coloured = run("script -qc '/opt/cni/heddle status --wait 30' /dev/null")?;
    ensure!(coloured.contains(GREEN_LABEL), "{coloured}");
    for line in [
        "/opt/cni/heddle status",
        "NO_COLOR=1 script -qc '/opt/cni/heddle status' /dev/null",
    ] {
        let plain = run(line)?;
        ensure!(
            plain.contains("can reach all 2 peers") && !plain.contains('\u{1b}'),
            "{plain}"
        );
    }
    Ok(())
}

/// Two hosts after `heddle init` and `heddle join`.
fn pair(internet: &Internet) -> Result<(Member, Member)> {
    let mut first = internet.server("n1", 11)?;
    let mut second = internet.server("n2", 12)?;
    first.init("")?;
    second.join(&first)?;
    first.wait_ready(1)?;
    second.wait_ready(1)?;
    Ok((first, second))
}

pub fn shorthand_operands_are_understood() -> Result {
    let cluster = lab::overlay::Cluster::fixed("")?;
    let member = &cluster.members[0];
    let _client = member.add_pod_with_args("client", "IgnoreUnknown=1;K8S_POD_NAME=client")?;
    let web = member.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
    for (to, expected) in [
        ("web:80".to_owned(), web.addresses[0].to_string()),
        (
            format!("[{}]:80", web.addresses[1]),
            web.addresses[1].to_string(),
        ),
        ("n2".to_owned(), "is the node n2".to_owned()),
    ] {
        let output = member.heddle(&format!("trace client {to}")).ok()?;
        ensure!(output.contains(&expected), "{output}");
    }
    ensure!(member.heddle("trace client web:80 --port 81").ok().is_err());
    for (short, long) in [("nobody", "--pod nobody"), ("web", "--pod web"), ("ls", "")] {
        let output = member.heddle(&format!("flows {short}")).output()?;
        ensure!(output.status.success(), "{output:?}");
        assert_eq!(
            output.stderr,
            member.heddle(&format!("flows {long}")).output()?.stderr
        );
    }
    Ok(())
}
