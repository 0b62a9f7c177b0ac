//! Configurations that the reference plugin accepts, and CHECK of the pods that it has attached.
use std::path::Path;

use anyhow::{Context, ensure};
use lab::chain::Chain;
use lab::inspect::sh;
use lab::{Result, conf, find, with_prev};
use serde_json::{Value, json};

use crate::portmap::{portmap, reaches, socket_address};

pub fn first_mapping_of_a_port_wins() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = portmap(&[(8080, 80, "tcp", ""), (8080, 81, "tcp", "")], json!({}));
    chain.add(&conf, &pod)?;
    ensure!(reaches(
        chain.world.space(),
        socket_address("192.0.2.1", 8080)?,
        &pod
    )?);
    chain.check(&conf, &pod)
}

pub fn unused_conditions_are_not_parsed() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conditions = json!({"conditionsV6": ["-m", "set", "--match-set", "x", "src"]});
    for ports in [&[][..], &[(8080, 80, "tcp", "0.0.0.0")]] {
        let conf = portmap(ports, conditions.clone());
        chain.plugins.status(&conf)?.done()?;
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
    }
    Ok(())
}

pub fn check_knows_the_rules_of_the_installed_release() -> Result {
    expect_check_in_iptables(&find::reference_dir())
}

pub fn check_knows_the_rules_of_the_latest_release() -> Result {
    let directory = find::latest_reference_dir();
    expect_check_in_iptables(&directory)?;
    let damages = [
        "nft flush chain ip cni_hostport masquerading",
        "nft flush chain ip6 cni_hostport hostports",
        "nft flush chain ip cni_hostport prerouting",
    ];
    let keys = json!({"backend": "nftables", "conditionsV4": ["meta", "pkttype", "host"]});
    expect_check(&directory, "nft", &keys, &damages)
}

fn expect_check_in_iptables(directory: &Path) -> Result {
    let damages = [
        "iptables -t nat -F CNI-HOSTPORT-DNAT",
        "ip6tables -t nat -F PREROUTING",
        "iptables -t nat -S | grep 'dport 53 .*DNAT' | sed 's/^-A/iptables -t nat -D/' | sh",
    ];
    // Heddle cannot translate this condition.
    let keys = json!({"conditionsV4": ["-m", "addrtype", "!", "--src-type", "BROADCAST"]});
    for variant in ["nft", "legacy"] {
        expect_check(directory, variant, &keys, &damages).context(variant)?;
    }
    Ok(())
}

/// CHECK accepts what the reference plugin in `directory` has added with this variant of iptables,
/// and fails after each damage.
fn expect_check(directory: &Path, variant: &str, keys: &Value, damages: &[&str]) -> Result {
    let chain = Chain::new()?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let node = chain.node.space();
    sh(
        node,
        &format!(
            "mkdir /run/bin; ln -s $(command -v nft) /run/bin
             for name in iptables ip6tables; do ln -s $(command -v $name-{variant}) /run/bin/$name; done"
        ),
    )?;
    let version = json!({"cniVersion": "1.0.0"});
    // One IPv6 mapping for each protocol: with ip6tables-legacy 1.8.9, the reference plugin takes
    // a second one for a duplicate.
    let ports = [
        (8080, 80, "tcp", ""),
        (53, 53, "udp", "192.0.2.1"),
        (9090, 90, "udp", "::"),
    ];
    let conf = portmap(&ports, keys.clone());
    let result = conf::with(pod.result.clone(), version.clone());
    let reference = chain.plugins.with_path(&directory.to_string_lossy());
    let call = |verb: &str| {
        let call = reference.call(
            verb,
            &conf::with(with_prev(&conf, &result), version.clone()),
        );
        call.pod(&pod.pod).env("PATH", "/run/bin").send()?.done()
    };
    for damage in damages {
        call("ADD")?;
        chain
            .check(&conf, &pod)
            .with_context(|| format!("before {damage}"))?;
        chain.check_failure(&portmap(&ports, json!({})), &other)?;
        sh(node, &format!("PATH=/run/bin:$PATH; {damage}"))?;
        let message = chain
            .check_failure(&conf, &pod)
            .with_context(|| damage.to_string())?;
        ensure!(message.contains("reference plugin"), "{damage}: {message}");
        call("DEL")?;
    }
    Ok(())
}
