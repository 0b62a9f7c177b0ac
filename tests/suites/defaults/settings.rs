//! Checks that each setting's default is at least as safe as the value that `heddle init` or the
//! manifests write. This also covers the Helm chart, which renders the same settings as the
//! manifests.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::Internet;
use lab::{Result, find};
use node_api::config::Config;
use serde_json::Value;
use toml::Table;

/// The keys whose default differs from the written value, each with the reason why that is safe.
const HARMLESS: [(&str, &str); 10] = [
    ("node_name", "the hostname takes its place"),
    ("names", "other networks than the default one are refused"),
    ("prefer_ipv4", "only the order of addresses changes"),
    ("automatic_electors", "the electors stay as they are"),
    ("http", "no port is opened"),
    (
        "sysctl_dir",
        "the daemon reports sysctls that it cannot set",
    ),
    ("cni_conf_dir", "the runtime starts no pod"),
    ("network", "the leases get another directory"),
    ("bridge", "the pods get another bridge"),
    (
        "cluster_cidrs",
        "the daemon discovers them, or does not start",
    ),
];

pub fn no_written_key_is_safer_than_its_absence() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("n1", 11)?;
    host.init("")?;
    let mut files = vec![sh(host.node.space(), "cat /etc/heddle/heddle.toml")?];
    for variant in [
        "base",
        "overlays/k3s",
        "overlays/microk8s",
        "overlays/openshift",
    ] {
        let path = find::workspace().join(format!("conf/kubernetes/{variant}/config.yaml"));
        let object: Value = serde_saphyr::from_str(&fs::read_to_string(path)?)?;
        let text = object["data"]["heddle.toml"].as_str().context(variant)?;
        files.push(text.to_owned());
    }
    for text in files {
        let written: Table = toml::from_str(&text)?;
        let complete = effect(&written).context(text)?;
        for key in written.keys() {
            let mut shorter = written.clone();
            shorter.remove(key);
            // A daemon that does not start exposes nothing.
            let is_same = effect(&shorter).is_none_or(|config| config == complete);
            let is_harmless = HARMLESS.iter().any(|(harmless, _)| harmless == key);
            ensure!(
                is_same || is_harmless,
                "the default of {key} differs: make it as safe, or add the key to HARMLESS"
            );
        }
    }
    Ok(())
}

/// Returns the effective configuration, or `None` if the file is invalid. `direct_access` is
/// replaced by the networks that are actually admitted.
fn effect(file: &Table) -> Option<Config> {
    let path = Path::new("heddle.toml");
    let config = Config::parse(&file.to_string(), path, Table::new(), Vec::new).ok()?;
    Some(Config {
        direct_access: config.admitted_networks(),
        ..config
    })
}
