//! Settings of the administrator that have another effect on pods than expected.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, REPAIR_TIMEOUT};
use lab::{Result, wait};

use super::doctor;

/// The texts of the findings of one check that are not `ok`.
fn findings(member: &Member, check: &str) -> Result<Vec<String>> {
    let (_, all) = doctor(member, "")?;
    let found = all
        .iter()
        .filter(|it| it["check"] == check && it["verdict"] != "ok");
    Ok(found.map(|it| it["text"].to_string()).collect())
}

pub fn forwarding_of_one_interface_is_repaired_or_named() -> Result {
    const INTERFACES: [&str; 3] = ["eth0", "cbr0", "vxlan.heddle"];
    let key = |interface| format!("net/ipv4/conf/{interface}/forwarding");
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let member = &mut cluster.members[0];
    let set = |member: &Member, interface, value| {
        sh(
            member.node.space(),
            &format!("echo {value} >/proc/sys/{}", key(interface)),
        )
    };
    for interface in INTERFACES {
        set(member, interface, 0)?;
        wait::until(REPAIR_TIMEOUT, interface, || {
            sh(
                member.node.space(),
                &format!("grep 1 /proc/sys/{}", key(interface)),
            )
        })?;
    }
    member.stop(false)?;
    // n2 is reached directly, n3 through VXLAN.
    for (interface, to) in INTERFACES.into_iter().zip([1, 1, 2]) {
        set(member, interface, 0)?;
        let found = findings(member, "sysctls")?;
        ensure!(
            found.len() == 1 && found[0].contains(&key(interface)),
            "{found:?}"
        );
        let trace = format!("trace {} {}", pods[0].addresses[0], pods[to].addresses[0]);
        let output = member.heddle(&trace).output()?;
        ensure!(
            !output.status.success() && output.stdout.contains(&key(interface)),
            "{output:?}"
        );
        set(member, interface, 1)?;
    }
    Ok(())
}

pub fn nat_exemptions_of_iptables_nft_are_named() -> Result {
    expect_exemptions("nft")
}

pub fn nat_exemptions_of_iptables_legacy_are_named() -> Result {
    expect_exemptions("legacy")
}

fn expect_exemptions(variant: &str) -> Result {
    let cluster = Cluster::fixed("masquerade_exclude = [\"172.16.0.0/12\"]")?;
    let member = &cluster.members[0];
    let agent = "-m addrtype ! --dst-type LOCAL -j IP-MASQ-AGENT";
    let rules = [
        (
            "ip",
            "-A POSTROUTING -d 192.0.2.1 -j ACCEPT",
            Some("to 192.0.2.1/32"),
        ),
        (
            "ip",
            "-A POSTROUTING -s 10.0.0.0/8 -d 198.51.100.0/25 -j RETURN",
            Some("to 198.51.100.0/25"),
        ),
        (
            "ip",
            "-A POSTROUTING -o tun0 -j ACCEPT",
            Some("some packets"),
        ),
        (
            "ip",
            "-A POSTROUTING ! -d 203.0.113.0/24 -j MASQUERADE",
            Some("to 203.0.113.0/24"),
        ),
        ("ip", "-A POSTROUTING -d 172.20.0.0/16 -j ACCEPT", None),
        (
            "ip",
            "-A POSTROUTING -s 192.168.122.0/24 -d 192.168.0.0/16 -j RETURN",
            None,
        ),
        ("ip", "-N IP-MASQ-AGENT", None),
        ("ip", &format!("-A POSTROUTING {agent}"), None),
        (
            "ip",
            "-A IP-MASQ-AGENT -d 10.0.0.0/8 -j RETURN",
            Some("to 10.0.0.0/8"),
        ),
        (
            "ip",
            "-A IP-MASQ-AGENT -m mark ! --mark 0x4000/0x4000 -j RETURN",
            None,
        ),
        (
            "ip6",
            "-A POSTROUTING -d 2001:db8::/33 -j ACCEPT",
            Some("to 2001:db8::/33"),
        ),
        ("ip6", "-A POSTROUTING -d fd32::/48 -j RETURN", None),
    ];
    for (family, rule, _) in rules {
        sh(
            member.node.space(),
            &format!("{family}tables-{variant} -w -t nat {rule}"),
        )?;
    }
    let found = findings(member, "masquerade")?;
    let expected: Vec<_> = rules.iter().filter_map(|(.., text)| *text).collect();
    let is_found = |text: &&str| found.iter().any(|it| it.contains(text));
    ensure!(
        found.len() == expected.len() && expected.iter().all(is_found),
        "{found:#?}"
    );
    Ok(())
}
