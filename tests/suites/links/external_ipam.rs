//! An external IPAM plugin, such as the reference plugin `dhcp`: an executable in `CNI_PATH`.
use std::fs;

use anyhow::ensure;
use lab::inspect::sh;
use lab::{Result, result_address};
use serde_json::json;

use crate::links::contract::{Testbed, exchange_with};

const DHCP: &str = r#"#!/bin/sh
echo "$CNI_COMMAND $CNI_IFNAME" >> /run/external/log
[ "$CNI_COMMAND" = ADD ] && cat <<'RESULT'
{"cniVersion": "1.0.0", "ips": [{"address": "192.0.2.99/24", "gateway": "192.0.2.2"}],
 "routes": [{"dst": "198.51.100.0/24"}], "dns": {"nameservers": ["192.0.2.53"]}}
RESULT
exit 0
"#;

pub fn external_ipam_plugin_is_called() -> Result {
    let testbed = Testbed::new()?;
    let plugins = testbed.plugins.with_path("/run/external:/opt/cni/bin");
    testbed.node.run(|| -> Result {
        fs::create_dir("/run/external")?;
        fs::write("/run/external/dhcp", DHCP)?;
        Ok(())
    })?;
    sh(testbed.node.space(), "chmod 755 /run/external/dhcp")?;
    for (kind, changes) in [
        ("macvlan", json!({"master": "up0"})),
        ("ptp", json!({})),
        ("tap", json!({})),
    ] {
        let plain =
            json!({"cniVersion": "1.1.0", "name": "lab", "type": kind, "ipam": {"type": "dhcp"}});
        let conf = lab::conf::with(plain, changes);
        let pod = testbed.node.pod(kind)?;
        plugins.status(&conf)?.done()?;
        let result = plugins.add(&conf, &pod)?.result()?;
        assert_eq!(result_address(&result, 0)?.to_string(), "192.0.2.99");
        assert_eq!(result["dns"]["nameservers"][0], "192.0.2.53");
        if kind == "macvlan" {
            exchange_with(pod.space(), testbed.world.space(), "192.0.2.2".parse()?)?;
        }
        plugins.check(&conf, &pod, &result)?.done()?;
        plugins.gc(&conf, &[(kind, "eth0")])?.done()?;
        for netns in [pod.netns().to_string_lossy().as_ref(), ""] {
            let call = plugins.call("DEL", &conf).pod(&pod);
            call.netns(netns).send()?.done()?;
        }
        let log = testbed
            .node
            .run(|| fs::read_to_string("/run/external/log"))?;
        let expected = "STATUS \nADD eth0\nCHECK eth0\nGC \nDEL eth0\nDEL eth0\n";
        ensure!(log == expected, "{kind}: {log}");
        sh(testbed.node.space(), "rm /run/external/log")?;
    }
    Ok(())
}
