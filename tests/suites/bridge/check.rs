//! CHECK of `bridge` and `ptp` for pods that have changed, or that the reference plugins attached.
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::{Result, conf, find};
use serde_json::{Value, json};

use crate::bridge::Testbed;

fn network(kind: &str, changes: Value) -> Value {
    let mut ipam = conf::dual_stack();
    ipam["routes"] = json!([{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]);
    let keys = json!({"type": kind, "isGateway": true, "ipMasq": true, "mtu": 1500, "ipam": ipam});
    conf::with(conf::bridge(keys), changes)
}

fn host_end(result: &Value) -> Result<&str> {
    let interfaces = result["interfaces"].as_array().context("interfaces")?;
    let mut names = interfaces.iter().filter_map(|entry| entry["name"].as_str());
    names
        .find(|name| name.starts_with("veth"))
        .context("no host end")
}

pub fn changes_by_other_programs_are_accepted() -> Result {
    for kind in ["bridge", "ptp"] {
        let testbed = Testbed::new()?;
        let conf = network(kind, json!({}));
        let (pod, result) = testbed.add(&conf, "pod")?;
        sh(
            pod.space(),
            "ip link set eth0 mtu 1400
            ip link add tunnel up type veth peer name far; ip route replace default dev tunnel",
        )?;
        let describe = format!("ip link set {} alias web-server", host_end(&result)?);
        sh(testbed.node.space(), &describe)?;
        testbed
            .plugins
            .check(&conf, &pod, &result)?
            .done()
            .context(kind)?;
    }
    Ok(())
}

pub fn mtu_above_the_host_ends_is_reported() -> Result {
    for kind in ["bridge", "ptp"] {
        let testbed = Testbed::new()?;
        let conf = network(kind, json!({}));
        let (pod, result) = testbed.add(&conf, "pod")?;
        sh(pod.space(), "ip link set eth0 mtu 9000")?;
        let reply = testbed.plugins.check(&conf, &pod, &result)?;
        let (_, message) = reply.failure().context(kind)?;
        ensure!(message.contains("eth0 has MTU 9000"), "{message}");
    }
    Ok(())
}

pub fn pods_of_the_reference_pass_until_they_are_damaged() -> Result {
    ensure_only_damage_fails("iptables", &find::reference_dir())
}

pub fn pods_of_the_nftables_backend_pass_until_they_are_damaged() -> Result {
    ensure_only_damage_fails("nftables", &find::latest_reference_dir())
}

fn ensure_only_damage_fails(backend: &str, plugins: &Path) -> Result {
    let unmasquerade = match backend {
        "iptables" => "ip6tables -t nat -F POSTROUTING",
        _ => "nft flush chain inet cni_plugins_masquerade masq_checks",
    };
    for (kind, damage, complaint) in [
        ("bridge", "ip link set HOST nomaster", "not a port"),
        (
            "bridge",
            "nft flush chain bridge nat PREROUTING",
            "source MAC",
        ),
        ("bridge", unmasquerade, "not masqueraded"),
        ("ptp", "ip link set HOST down", "is down"),
    ] {
        let testbed = Testbed::new()?;
        let node = testbed.node.space();
        let keys = json!({
            "cniVersion": "0.4.0", "ipMasqBackend": backend, "macspoofchk": true, "sourceCheck": true,
        });
        let conf = network(kind, keys);
        let pod = testbed.node.pod("pod")?;
        let reference = testbed.plugins.with_path(&plugins.to_string_lossy());
        let result = reference.add(&conf, &pod)?.result()?;
        let check = || testbed.plugins.check(&conf, &pod, &result);
        check()?.done().context(kind)?;
        sh(node, &damage.replace("HOST", host_end(&result)?))?;
        let (_, message) = check()?.failure().context(damage)?;
        ensure!(message.contains(complaint), "{damage}: {message}");
        testbed.plugins.del(&conf, &pod)?.done()?;
        let rules = ruleset(node)?;
        ensure!(!rules.contains("cni-br-iface"), "{rules}");
    }
    Ok(())
}
