//! Today's programs open what the releases stored. The membership source is unreachable, so that
//! the files are the only source.
use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::{Pod, Result, wait};
use serde_json::Value;

use super::release::{BOOT_ID, Release, read_files};
use super::testbed::{TIMEOUT, Testbed, json_of, knowledge, read_text};

/// The file that the daemon writes at its start has everything that the release stored.
pub fn gossip_state_is_loaded() -> Result {
    Release::each_with("gossip", |release| {
        let testbed = start_from_files("gossip", release)?;
        let old = release.json("gossip/var/lib/heddle/gossip.json")?;
        let new: Value = read_text(&testbed.first, "/var/lib/heddle/gossip.json")?.parse()?;
        ensure!(new["session"].as_u64() > old["session"].as_u64(), "{new}");
        for key in ["instance", "private_key", "electors", "known"] {
            ensure!(contains(&new[key], &old[key]), "{key}: {new}");
        }
        // The claim of a restarted node has a new session and attempt.
        let owners = |state: &Value| -> Vec<_> {
            let grants = state["grants"].as_array().into_iter().flatten();
            let owner = |grant: &Value| ["slot", "owner", "instance"].map(|key| grant[key].clone());
            grants.map(owner).collect()
        };
        ensure!(
            owners(&new).len() == 2 && owners(&new) == owners(&old),
            "{new}"
        );
        ensure!(new["claim"]["slot"] == old["claim"]["slot"], "{new}");
        Ok(())
    })
}

pub fn kubernetes_cache_is_loaded() -> Result {
    Release::each_with("kubernetes", |release| {
        start_from_files("kubernetes", release).map(drop)
    })
}

pub fn policies_and_their_key_are_loaded() -> Result {
    Release::each_with("policy", |release| {
        let (testbed, _pod) = start_with_recorded_pod("policy", release)?;
        let recorded = release.json("policy/policy.json")?;
        wait::until(TIMEOUT, "recorded rules", || {
            let today = json_of(&testbed.first, "policy")?;
            let is_kept = |key: &str| contains(&today[key], &recorded[key]);
            ensure!(is_kept("pods") && is_kept("rules"), "{today:#}");
            Ok(())
        })?;
        // The daemon replaces a key that it cannot read.
        require_unchanged(&testbed, release, "policy", "pod-announcements.key")
    })
}

/// With the keys in etcd but without its cache, the node gets its CIDRs again and finds its peer.
pub fn etcd_cache_and_keys_are_loaded() -> Result {
    Release::each_with("etcd", |release| {
        let mut testbed = start_from_files("etcd", release)?;
        testbed.first.stop(false)?;
        let remove_cache = || fs::remove_file("/var/lib/heddle/etcd-nodes.json");
        testbed.first.node.run(remove_cache)?;
        testbed.start_source()?;
        let etcd = testbed.etcd.as_ref().context("no etcd")?;
        let keys = release.text("etcd/keys.txt")?;
        let keys: Vec<&str> = keys.lines().collect();
        // The registration of a stopped node expires.
        let (pairs, _) = keys.as_chunks();
        for [key, value] in pairs.iter().filter(|[key, _]| *key != "/heddle/nodes/n1") {
            etcd.ctl(0, &format!("put '{key}' '{value}'"))?;
        }
        let claims = etcd.claims(0)?;
        testbed.first.start()?;
        wait::until(TIMEOUT, "registration", || {
            ensure!(!etcd.ctl(0, "get /heddle/nodes/n1")?.is_empty());
            Ok(())
        })?;
        wait_for_knowledge(&testbed, release, "etcd")?;
        ensure!(etcd.claims(0)? == claims, "{:?}", etcd.claims(0));
        let old = release.json("etcd/var/lib/heddle/etcd.json")?;
        let new: Value = read_text(&testbed.first, "/var/lib/heddle/etcd.json")?.parse()?;
        ensure!(
            old["instance"].is_string() && new["instance"] == old["instance"],
            "{new}"
        );
        Ok(())
    })
}

/// The addresses of the recorded pod stay reserved until GC finds that its namespace is gone.
pub fn leases_and_cached_results_are_loaded() -> Result {
    Release::each_with("gossip", |release| {
        let testbed = start_from_files("gossip", release)?;
        let member = &testbed.first;
        member.wait_for("readiness", |status| status["ready"] == true)?;
        let addresses: Vec<IpAddr> =
            serde_json::from_value(release.json("gossip/addresses.json")?)?;
        let pod = member.node.pod("new")?;
        for address in &addresses {
            let taken = member.attach(&pod, &format!("IP={address}"));
            let error = format!("{:#}", taken.err().context("the lease is ignored")?);
            ensure!(error.contains(&address.to_string()), "{error}");
        }
        pod.cnitool("gc", "heddle").ok()?;
        let cached = || read_files(Path::new("/var/lib/cni"), &["results"]);
        let cached = member.node.run(cached)?;
        ensure!(cached.is_empty(), "{:?}", cached.keys());
        let args = format!("IP={},{}", addresses[0], addresses[1]);
        ensure!(member.attach(&pod, &args)? == addresses);
        Ok(())
    })
}

pub fn saved_sysctls_are_restored() -> Result {
    Release::each_with("gossip", |release| {
        let testbed = Testbed::restored("gossip", release)?;
        let space = testbed.first.node.space();
        let mut saved: BTreeMap<String, BTreeMap<String, String>> =
            serde_json::from_value(release.json("gossip/var/lib/heddle/sysctls.json")?)?;
        // The daemon seems to have run during this boot.
        for boot in saved
            .values_mut()
            .filter_map(|values| values.get_mut("boot"))
        {
            *boot = std::fs::read_to_string(BOOT_ID)?;
        }
        let content = serde_json::to_string(&saved)?;
        space.run(|| std::fs::write("/var/lib/heddle/sysctls.json", content))?;
        // The settings of the bridge end with it.
        saved.retain(|key, _| !key.contains("/cbr0/"));
        ensure!(!saved.is_empty(), "no sysctl is recorded");
        for (key, values) in &saved {
            sh(space, &format!("echo {} >/proc/sys/{key}", values["now"]))?;
        }
        // As the daemon leaves it. Otherwise another program seems to need forwarding.
        sh(space, "echo 0 >/proc/sys/net/ipv6/conf/default/forwarding")?;
        testbed.first.heddle("cleanup --force").ok()?;
        for (key, values) in &saved {
            let value = sh(space, &format!("cat /proc/sys/{key}"))?;
            ensure!(value.trim() == values["before"], "{key} = {value}");
        }
        Ok(())
    })
}

/// Starts only the first node, and waits until it knows what the release knew.
pub fn start_from_files(setup: &'static str, release: &Release) -> Result<Testbed> {
    let mut testbed = Testbed::restored(setup, release)?;
    testbed.first.start()?;
    wait_for_knowledge(&testbed, release, setup)?;
    Ok(testbed)
}

/// The same, and adds the pod `web` with its recorded addresses: the rules of policies exist only
/// for running pods.
pub fn start_with_recorded_pod(setup: &'static str, release: &Release) -> Result<(Testbed, Pod)> {
    let testbed = start_from_files(setup, release)?;
    let pod = testbed.first.node.pod("web")?;
    pod.cnitool("del", "heddle").ok()?;
    let addresses: Vec<String> =
        serde_json::from_value(release.json(&format!("{setup}/addresses.json"))?)?;
    let args = format!("IgnoreUnknown=1;K8S_POD_UID=web;IP={}", addresses.join(","));
    wait::until(TIMEOUT, "pod", || testbed.first.attach(&pod, &args))?;
    Ok((testbed, pod))
}

pub fn wait_for_knowledge(testbed: &Testbed, release: &Release, setup: &str) -> Result {
    let recorded = release.json(&format!("{setup}/knowledge.json"))?;
    let is_known = |status: &Value| knowledge(status) == recorded;
    testbed.first.wait_for("recorded CIDRs", is_known).map(drop)
}

fn require_unchanged(testbed: &Testbed, release: &Release, setup: &str, name: &str) -> Result {
    let file = format!("/var/lib/heddle/{name}");
    let text = read_text(&testbed.first, &file)?;
    ensure!(
        text == release.text(&format!("{setup}{file}"))?,
        "{name} has changed"
    );
    Ok(())
}

/// Whether `new` is `old`, except for added fields.
pub fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (_, Value::Null) => true,
        (_, Value::Object(old)) => old.iter().all(|(key, old)| contains(&new[key], old)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}
