//! Invalid input, CHECK, GC, DEL in every state, concurrency and failing system calls.
use super::*;

/// Docker sets the policy when it starts, which may be after the pod.
pub fn pods_stay_connected_when_the_forward_policy_becomes_drop() -> Result {
    for variant in ["", "-legacy"] {
        let chain = Chain::new()?;
        let pod = chain.attach("pod")?;
        // Otherwise the kernel has no table of this variant.
        let tables = format!("iptables{variant} -S; ip6tables{variant} -S");
        sh(chain.node.space(), &tables)?;
        let before = sh(chain.node.space(), &tables)?;
        let conf = firewall(json!({}));
        chain.add(&conf, &pod)?;
        for program in ["iptables", "ip6tables"] {
            sh(
                chain.node.space(),
                &format!("{program}{variant} -P FORWARD DROP"),
            )?;
        }
        for index in [0, 1] {
            ensure!(connects_out(&pod, &chain, index)?, "{variant} {index}");
        }
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
        for program in ["iptables", "ip6tables"] {
            sh(
                chain.node.space(),
                &format!("{program}{variant} -P FORWARD ACCEPT"),
            )?;
        }
        assert_eq!(sh(chain.node.space(), &tables)?, before);
    }
    Ok(())
}

/// `--wait` without a number has no time limit.
pub fn add_waits_for_the_xtables_lock() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(chain.node.space(), "iptables-legacy -N CNI-ADMIN")?;
    let path = with_legacy_restore(&chain, r#"echo "$@" >/run/arguments"#)?;
    let conf = with_prev(&firewall(json!({})), &pod.result);
    let add = chain.plugins.call("ADD", &conf).pod(&pod.pod);
    add.env("PATH", path).send()?.done()?;
    let arguments = sh(chain.node.space(), "cat /run/arguments")?;
    assert_eq!(arguments.trim(), "--wait --noflush");
    Ok(())
}

/// The pod needs its rules in iptables-legacy only if FORWARD drops packets there.
pub fn broken_or_later_legacy_table_is_no_obstacle() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let legacy = |arguments: &str| sh(chain.node.space(), &format!("iptables-legacy {arguments}"));
    let conf = firewall(json!({}));
    chain.add(&conf, &pod)?;
    legacy("-N KUBE-FORWARD")?;
    legacy("-A FORWARD -j KUBE-FORWARD")?;
    chain.check(&conf, &pod)?;
    let path = with_legacy_restore(&chain, "echo no such match >&2; exit 1")?;
    let add = chain.plugins.call("ADD", &with_prev(&conf, &pod.result));
    let add = add.pod(&pod.pod).env("PATH", path);
    add.send()?.done()?;
    legacy("-P FORWARD DROP")?;
    chain.check_failure(&conf, &pod)?;
    let (_, message) = add.send()?.failure()?;
    ensure!(message.contains("no such match"), "{message}");
    Ok(())
}

/// A `PATH` on which `iptables-legacy-restore` is this shell script.
fn with_legacy_restore(chain: &Chain, script: &str) -> Result<&'static str> {
    let setup = format!(
        "mkdir /run/mock; cd /run/mock; ln -s $(command -v iptables-legacy-save) .\n\
         printf '#!/bin/sh\\n%s\\n' '{script}' >iptables-legacy-restore\n\
         chmod +x iptables-legacy-restore"
    );
    sh(chain.node.space(), &setup)?;
    Ok("/run/mock")
}

/// Some plugins of other projects do not set "sandbox" in their result.
pub fn interfaces_without_a_sandbox_are_accepted() -> Result {
    let chain = chain_with_forward_drop()?;
    let pod = chain.attach("pod")?;
    let mut result = pod.result.clone();
    for interface in result["interfaces"].as_array_mut().into_iter().flatten() {
        interface
            .as_object_mut()
            .context("an object")?
            .remove("sandbox");
    }
    let conf = with_prev(&firewall(json!({})), &result);
    chain.plugins.add(&conf, &pod.pod)?.result()?;
    ensure!(connects_out(&pod, &chain, 0)?);
    Ok(())
}

pub fn open_ingress_policy_leaves_no_rules() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = chain.snapshot()?;
    for conf in [
        firewall(json!({})),
        firewall(json!({"ingressPolicy": "open", "backend": "iptables"})),
        // The reference plugin accepts any backend.
        firewall(json!({"backend": "ipfw"})),
    ] {
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
        chain.snapshot()?.same_as(&before)?;
    }
    // A layer 2 pod has no addresses to accept.
    let mut bare = without_host_links(&pod);
    bare["ips"] = json!([]);
    let conf = with_prev(&firewall(json!({"ingressPolicy": "same-bridge"})), &bare);
    assert_eq!(
        chain.plugins.add(&conf, &pod.pod)?.result()?["interfaces"],
        bare["interfaces"]
    );
    chain.snapshot()?.same_as(&before)
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, expected, part) in [
        (json!({"ingressPolicy": "closed"}), 7, "closed"),
        (json!({"ingressPolicy": 5}), 7, "ingressPolicy"),
    ] {
        let (code, message) = chain.rejected_add(&firewall(changes), &pod)?;
        ensure!(
            code == expected && message.contains(part),
            "{code}: {message}"
        );
    }
    let direct = without_host_links(&pod);
    let conf = with_prev(&firewall(json!({"ingressPolicy": "isolated"})), &direct);
    let (code, message) = chain.plugins.add(&conf, &pod.pod)?.failure()?;
    ensure!(code == 7 && message.contains("bridge"), "{code}: {message}");
    let (code, message) = chain
        .plugins
        .add(&firewall(json!({})), &pod.pod)?
        .failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    chain.plugins.status(&firewall(json!({})))?.done()
}

pub fn check_detects_each_missing_part() -> Result {
    for damage in [
        "iptables -D FORWARD -m comment --comment heddle -j HEDDLE-FORWARD",
        "iptables -F HEDDLE-FORWARD",
        "ip6tables -D HEDDLE-FORWARD 1",
        "ip6tables -D HEDDLE-FORWARD 4",
        "nft flush map inet heddle_cni firewall4",
        "nft flush set inet heddle_cni firewall_bridges",
        "nft flush chain inet heddle_cni firewall",
        "nft flush chain inet heddle_cni firewall-isolated-cbr0",
    ] {
        let chain = chain_with_forward_drop()?;
        let pod = chain.attach("pod")?;
        let conf = firewall(json!({"ingressPolicy": "isolated"}));
        chain.add(&conf, &pod)?;
        chain.check(&conf, &pod)?;
        sh(chain.node.space(), damage)?;
        let before = chain.snapshot()?;
        chain.check_failure(&conf, &pod).with_context(|| damage)?;
        chain.snapshot()?.same_as(&before)?;
        chain.del(&conf, &pod).with_context(|| damage)?;
        let left = ruleset(chain.node.space())?;
        ensure!(!left.to_lowercase().contains("heddle"), "{damage}: {left}");
    }
    Ok(())
}

pub fn gc_removes_only_stale_attachments() -> Result {
    let chain = chain_with_forward_drop()?;
    let pods = ["live", "stale1", "stale2", "elsewhere"];
    let pods: Vec<_> = pods
        .iter()
        .map(|name| chain.attach(name))
        .collect::<Result<_>>()?;
    let conf = firewall(json!({"ingressPolicy": "same-bridge"}));
    let other = conf::with(conf.clone(), json!({"name": "other"}));
    chain.add(&conf, &pods[0])?;
    chain.add(&other, &pods[3])?;
    let before = chain.snapshot()?;
    chain.add(&firewall(json!({"ingressPolicy": "isolated"})), &pods[1])?;
    chain.add(&firewall(json!({})), &pods[2])?;
    let full = chain.snapshot()?;
    chain.plugins.call("GC", &conf).send()?.done()?;
    chain.snapshot()?.same_as(&full)?;
    for _ in 0..2 {
        chain.plugins.gc(&conf, &[("live", "eth0")])?.done()?;
        chain.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    let conf = firewall(json!({"ingressPolicy": "isolated"}));
    chain_with_forward_drop()?.ensure_del_succeeds(&conf)?;
    // With a second pod on the node that was added with another configuration.
    let chain = chain_with_forward_drop()?;
    chain.add(
        &firewall(json!({"ingressPolicy": "same-bridge"})),
        &chain.attach("stays")?,
    )?;
    chain.ensure_del_succeeds(&conf)
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    chain_with_forward_drop()?
        .ensure_failed_add_is_undone(&firewall(json!({"ingressPolicy": "same-bridge"})))
}

pub fn concurrent_calls_succeed() -> Result {
    let policies = ["open", "same-bridge", "isolated"];
    chain_with_forward_drop()?.ensure_concurrent_calls_succeed(|number| {
        firewall(json!({"ingressPolicy": policies[usize::from(number) % 3]}))
    })
}
