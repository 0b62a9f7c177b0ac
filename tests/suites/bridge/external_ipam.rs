//! What an external IPAM plugin finds when `bridge` or `ptp` calls it.
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::probe::{ping, ping_within};
use lab::{Plugins, Result, conf};
use serde_json::json;

use crate::bridge::Testbed;

/// Like `dhcp`, the plugin brings the interface up. It logs the interface and the host's rules.
const PLUGIN: &str = r#"#!/bin/sh
in_pod() { nsenter --net="$CNI_NETNS" "$@"; }
[ "$CNI_COMMAND" = ADD ] && in_pod ip link set "$CNI_IFNAME" up
{ in_pod ip link show "$CNI_IFNAME"; nft list ruleset; } > "/run/external/$CNI_COMMAND"
[ "$CNI_COMMAND" = ADD ] && echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.5.0.9/24"}]}'
exit 0
"#;

/// Installs a script as the IPAM plugin `name`.
pub fn install(testbed: &Testbed, name: &str, script: &str) -> Result<Plugins> {
    testbed.node.run(|| {
        fs::create_dir("/run/external")?;
        fs::write(format!("/run/external/{name}"), script)
    })?;
    sh(testbed.node.space(), "chmod 755 /run/external/*")?;
    Ok(testbed.plugins.with_path("/run/external:/opt/cni/bin"))
}

pub fn interface_is_connected_and_guarded_at_add_and_del() -> Result {
    for (kind, guards) in [
        ("bridge", &["source_ports", "map ports"][..]),
        ("ptp", &["ptp_links"]),
    ] {
        let testbed = Testbed::new()?;
        let node = testbed.node.space();
        let plugins = install(&testbed, "dhcp", PLUGIN)?;
        let conf = conf::bridge(json!({
            "type": kind, "isGateway": true, "ipam": {"type": "dhcp"},
            "sourceCheck": true, "macspoofchk": true, "macFromAddress": true,
        }));
        let pod = testbed.node.pod("pod")?;
        let result = plugins.add(&conf, &pod)?.result()?;
        plugins.check(&conf, &pod, &result)?.done()?;
        let gateway = "10.5.0.1".parse()?;
        ping(pod.space(), gateway)?;
        sh(
            pod.space(),
            "ip address add 10.5.0.77/32 dev eth0; ip route replace 10.5.0.1 dev eth0 src 10.5.0.77",
        )?;
        let spoofed = ping_within(pod.space(), gateway, Duration::from_millis(400));
        ensure_fails(spoofed, Failure::TimedOut).context("a spoofed source has passed")?;
        plugins.del(&conf, &pod)?.done()?;

        let container = result["interfaces"].as_array().and_then(|all| all.last());
        let mac = container
            .and_then(|entry| entry["mac"].as_str())
            .context("a MAC")?;
        for command in ["ADD", "DEL"] {
            let seen = sh(node, &format!("cat /run/external/{command}"))?;
            let (link, rules) = seen.split_once("table").context("no rules")?;
            ensure!(
                link.contains("LOWER_UP") && link.contains(mac),
                "{command} of {kind}: {link}"
            );
            let is_guarded = guards.iter().all(|guard| rules.contains(guard));
            ensure!(is_guarded, "{command} of {kind}: {rules}");
        }
        assert_eq!(sh(node, "nft list ruleset")?.trim(), "", "{kind}");
    }
    Ok(())
}

/// A plugin such as whereabouts gives a released address to the next pod at once.
pub fn address_is_released_after_the_interface_and_its_rules_are_gone() -> Result {
    for kind in ["bridge", "ptp"] {
        let testbed = Testbed::new()?;
        let plugins = install(&testbed, "pool", PLUGIN)?;
        let conf = conf::bridge(json!({"type": kind, "ipMasq": true, "ipam": {"type": "pool"}}));
        let pod = testbed.node.pod("pod")?;
        plugins.add(&conf, &pod)?.result()?;
        plugins.del(&conf, &pod)?.done()?;
        let seen = sh(testbed.node.space(), "cat /run/external/DEL")?;
        assert_eq!(seen.trim(), "", "{kind}");
    }
    Ok(())
}
