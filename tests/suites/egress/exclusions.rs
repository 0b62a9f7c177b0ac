//! The annotation `heddle.dev/egress-exclude`.
use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;

use super::changes::{start_flows_to, wait_for_echoes};
use super::testbed::{
    LAN_CIDRS, LAN_SERVER, MAIL, SERVER, SHOP, Testbed, ensure_source, excluding, service,
};

pub fn listed_networks_are_reached_like_from_any_pod() -> Result {
    let bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    bed.add_service("shop", SHOP)?;
    let pods = bed.add_pods("mail")?;
    let others = bed.add_pods("shop")?;
    let mut flows = start_flows_to(&pods, LAN_SERVER)?;

    bed.objects.set("services", excluding(&MAIL, LAN_CIDRS));
    bed.wait_for_exclusion(&pods)?;
    for node in 0..2 {
        ensure_source(&pods[node], SERVER, MAIL)?;
        ensure_source(&others[node], LAN_SERVER, SHOP)?;
        // A saved ruleset loads at boot.
        sh(
            bed.node(node),
            "nft list table inet heddle_egress >/run/saved.nft; unshare --net nft -f /run/saved.nft",
        )?;
    }
    // The open flows change their source too.
    bed.until("the new source of the flows", || {
        bed.expect_masqueraded(&mut flows)
    })?;

    // The exclusions need no egress address.
    bed.objects.set("services", excluding(&[], LAN_CIDRS));
    bed.wait_until_refused(&pods)?;
    bed.wait_for_exclusion(&pods)?;

    bed.objects.set("services", service("mail", &MAIL));
    bed.wait_for_source(&pods, MAIL)?;
    bed.expect_only(&MAIL, || wait_for_echoes(&mut flows))
}

pub fn invalid_list_exempts_nothing_and_commands_agree() -> Result {
    let bed = Testbed::new("services = true")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    let wait_for_text = |node: usize, words: &str, text: &str| {
        bed.until(text, || {
            let output = bed.cluster.members[node].heddle(words).output()?.stdout;
            ensure!(output.contains(text), "{output}");
            Ok(())
        })
    };
    let trace = |node: usize, server: &str| {
        let family = usize::from(server.contains(':'));
        format!("trace {} {server} -o wide", pods[node].addresses[family])
    };

    bed.objects.set("services", excluding(&MAIL, LAN_CIDRS));
    bed.wait_for_exclusion(&pods)?;
    let note = "its pods reach 192.0.1.0/24, fd00:1::/64 without an egress address";
    for node in 0..2 {
        wait_for_text(node, "services -o wide", note)?;
        wait_for_text(node, "services default/mail -o wide", note)?;
        wait_for_text(node, "services --json", "egress_exclude")?;
        wait_for_text(
            node,
            &trace(node, LAN_SERVER[0]),
            "egress-exclude lists 192.0.1.0/24",
        )?;
        wait_for_text(
            node,
            &trace(node, LAN_SERVER[1]),
            "egress-exclude lists fd00:1::/64",
        )?;
        wait_for_text(node, &trace(node, SERVER[0]), "egress address 192.0.1.200")?;
    }

    bed.objects.set(
        "services",
        excluding(&MAIL, &format!("{LAN_CIDRS}, storage")),
    );
    bed.wait_for_event("mail", "EgressIgnored", "is not a CIDR")?;
    for (node, pod) in pods.iter().enumerate() {
        wait_for_text(
            node,
            "services -o wide",
            r#"exempts nothing, because "storage" is not a CIDR"#,
        )?;
        wait_for_text(
            node,
            &trace(node, LAN_SERVER[0]),
            "egress address 192.0.1.200",
        )?;
        ensure_source(pod, LAN_SERVER, MAIL)?;
    }

    bed.objects
        .set("services", excluding(&MAIL, "0.0.0.0/0,::/0"));
    bed.wait_for_exclusion(&pods)
}
