//! What the operator and the owner of a Service are told.
use std::fs;

use anyhow::{Context, ensure};
use lab::overlay::{Member, NODES};
use lab::{Fabric, Result};
use serde_json::Value;

use super::testbed::{MAIL, PORT, RESERVED, SERVER, SHOP, Testbed, node_addresses, service};

pub fn events_and_commands_name_the_address_and_the_obstacles() -> Result {
    let bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.wait_for_source(&pods, MAIL)?;
    let holder = bed.holder(MAIL[0])?;
    let name = NODES[holder].0;
    let output = |node: usize, words: &str| -> Result<String> {
        let words = format!("{words} -o wide");
        Ok(bed.cluster.members[node].heddle(&words).output()?.stdout)
    };
    for (node, pod) in pods.iter().enumerate() {
        let listing = output(node, "services")?;
        let line = format!(
            "default/mail: {} is the egress address of its pods, held by {name}",
            MAIL[0]
        );
        ensure!(listing.contains(&line), "{listing}");
        // The schema of this document describes Services that the node implements.
        let mut document = bed.cluster.members[node].heddle("services --json");
        assert_eq!(document.output()?.stdout, "");
        let trace = output(
            node,
            &format!("trace {} {}:{PORT}", pod.addresses[0], SERVER[0]),
        )?;
        ensure!(
            trace.contains(&format!("egress address {}", MAIL[0])),
            "{trace}"
        );
        ensure!(
            trace.contains(&format!("which is {name}")) == (node != holder),
            "{trace}"
        );
        let findings = output(node, "doctor")?;
        ensure!(!findings.contains("egress"), "{findings}");
        let to_node = node_addresses(1 - node)[0];
        let trace = output(node, &format!("trace {} {to_node}", pod.addresses[0]))?;
        ensure!(
            trace.contains(to_node) && !trace.contains("egress address"),
            "{trace}"
        );
    }

    bed.expect_only(&[], || {
        let far = [bed.add_pod(2, "far", "mail")?];
        bed.wait_until_refused(&far)?;
        bed.wait_for_event("mail", "EgressBlocked", "its pods on n3")?;
        let trace = output(2, &format!("trace {} {}", far[0].addresses[0], SERVER[0]))?;
        ensure!(trace.contains("heddle services shows why"), "{trace}");

        let mut cluster_ip = service("internal", &[]);
        cluster_ip["spec"]["type"] = "ClusterIP".into();
        for (object, text) in [
            (service("tenant", &RESERVED), "is for other namespaces"),
            (
                service("routed", &["203.0.113.1", "2001:db8::1"]),
                "is in no layer2 pool",
            ),
            (service("pending", &[]), "has no egress address yet"),
            (cluster_ip, "only a LoadBalancer Service"),
        ] {
            let name = object["metadata"]["name"]
                .as_str()
                .context("no name")?
                .to_owned();
            bed.objects.set("services", object);
            bed.wait_for_event(&name, "EgressBlocked", text)?;
            for member in &bed.cluster.members[..2] {
                member.wait_for("the Service", |status| {
                    status["egress"].to_string().contains(text)
                })?;
            }
            bed.wait_until_refused(&bed.add_pods(&name)?)?;
        }
        Ok(())
    })?;

    let mut shop = service("shop", &SHOP);
    shop["metadata"]["annotations"]["heddle.dev/egress"] = "yes".into();
    bed.objects.set("services", shop);
    bed.wait_for_event("shop", "EgressIgnored", "its value is")?;
    let mut shop = service("shop", &SHOP);
    shop["spec"]["selector"] = Value::Null;
    bed.objects.set("services", shop);
    bed.wait_for_event("shop", "EgressIgnored", "has no selector")
}

pub fn unsupported_settings_are_refused() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let member = Member::new(&fabric, "n1", 1, 11, "")?;
    for (keys, announce, reason) in [
        ("network_policy = true", "layer2", None),
        (
            "network_policy = true\nencryption = \"required\"\ncluster_cidrs = [\"10.32.0.0/12\"]",
            "layer2",
            Some("unencrypted"),
        ),
        (
            "network_policy = true\nrouting = \"vxlan\"",
            "layer2",
            Some("direct route"),
        ),
        ("network_policy = false", "layer2", Some("would not wait")),
        ("network_policy = true", "none", Some("no pool has")),
    ] {
        let config = format!(
            "node_name = \"n1\"\nmembership = \"kubernetes\"\n{keys}\n[load_balancer]\negress = true\n\
             pools = [{{ name = \"lan\", addresses = [\"192.0.1.200/30\"], announce = \"{announce}\" }}]"
        );
        member
            .node
            .run(|| fs::write("/etc/heddle/heddle.toml", &config))?;
        let message = member.heddle("config check").output()?.stderr;
        ensure!(
            message.contains("load_balancer.egress") == reason.is_some(),
            "{keys}: {message}"
        );
        ensure!(
            message.contains(reason.unwrap_or_default()),
            "{keys}: {message}"
        );
    }
    Ok(())
}
