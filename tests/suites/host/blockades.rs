//! A firewall that Heddle cannot open: the commands name its rule, and print those that are
//! missing.
use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet, Member};
use lab::probe::{dns, ping};
use lab::{Result, wait};
use serde_json::Value;

/// It accepts only replies, as ufw does by default.
const OFFICE: &str = "nft -f - <<END
table inet office {
    chain input { type filter hook input priority 0; policy drop; ct state established,related accept; iif lo accept; meta l4proto ipv6-icmp accept; }
    chain forward { type filter hook forward priority 0; policy drop; }
}
END";

pub fn findings(member: &Member, check: &str) -> Result<Vec<Value>> {
    let mut findings: Vec<Value> =
        serde_json::from_str(&member.heddle("doctor --json").output()?.stdout)?;
    findings.retain(|finding| finding["check"] == check && finding["verdict"] != "ok");
    Ok(findings)
}

pub fn join_fails_until_the_printed_rules_are_added() -> Result {
    let internet = Internet::new()?;
    let (mut first, mut second) = (internet.server("n1", 11)?, internet.server("n2", 12)?);
    first.init("")?;
    sh(second.node.space(), OFFICE)?;
    let join = format!(
        "{} --public-address 192.0.1.12",
        second.join_command(&first)?
    );
    let announced = second.heddle(&join).ok()?;
    ensure!(
        announced.contains(
            "nft 'insert rule inet office input udp dport { 7946, 7947, 7950, 8472 } accept'"
        ),
        "{announced}"
    );
    second.start()?;
    second.wait_for("readiness", |status| status["ready"] == true)?;

    let output = second.heddle(&join).output()?;
    let is_named = output
        .stderr
        .contains("the containers of n2 reach no other node: the nftables chain inet office forward of this host");
    ensure!(
        !output.status.success() && is_named && !output.stdout.contains("is ready"),
        "{output:?}"
    );
    for command in output
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("    "))
    {
        sh(second.node.space(), command)?;
    }
    let output = wait::until(wait::TIMEOUT, "the join", || second.heddle(&join).ok())?;
    ensure!(
        output.contains("connected to 1 of 1") && !output.contains("warning"),
        "{output}"
    );

    second.heddle("check").ok()?;

    let web = second.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
    let client = first.add_pod("client")?;
    for address in &web.addresses {
        wait::until(wait::TIMEOUT, "the container", || {
            ping(client.pod.space(), *address)
        })?;
    }
    let cidr: ipnetwork::IpNetwork = second.status()?["pod_cidrs"][0]
        .as_str()
        .context("no CIDR")?
        .parse()?;
    let resolver = dns::Client::new(web.pod.space(), cidr.iter().nth(1).context("no gateway")?)?;
    wait::until(wait::TIMEOUT, "the name", || {
        resolver.resolve("web.heddle.internal")
    })
    .map(drop)
}

pub fn doctor_names_the_rule_of_its_own_host() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[2];
    sh(
        member.node.space(),
        "iptables -A INPUT -p tcp --dport 23 -j DROP; for ipt in iptables ip6tables; do $ipt -A INPUT -p udp --dport 8472 -j DROP; done",
    )?;
    member.wait_for("a lost peer", |status| {
        status["peers"]["n1"]["state"] == "unreachable"
    })?;
    let own = findings(member, "forwarding")?;
    assert_eq!(
        own[0]["text"],
        "iptables chain INPUT: rule 2 in INPUT drops or rejects UDP port 8472, so other nodes cannot reach this one"
    );
    for path in findings(member, "paths")? {
        ensure!(
            path["text"]
                .to_string()
                .contains("chain INPUT of this host refuses"),
            "{path}"
        );
    }
    for finding in &own {
        sh(
            member.node.space(),
            finding["remedy"].as_str().context("no remedy")?,
        )?;
    }
    cluster.ready()
}

pub fn doctor_fails_if_rules_are_unreadable() -> Result {
    let cluster = Cluster::fixed("")?;
    let mut command = cluster.members[0].node.command("setpriv");
    let output = command
        .args([
            "--bounding-set=-net_admin",
            lab::overlay::PROGRAM,
            "doctor",
            "-o",
            "wide",
        ])
        .output()?;
    ensure!(
        !output.status.success() && output.stdout.contains("its rules cannot be read"),
        "{output:?}"
    );
    Ok(())
}
