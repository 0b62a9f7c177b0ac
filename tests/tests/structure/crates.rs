//! Dependencies between crates and between modules, and error types.
use std::collections::BTreeSet;
use std::fs;

use lab::find::workspace;

use crate::{expect_none, modules, tokens, tree};

/// The crates of the product, with the crates of this workspace that each may use.
const CRATES: [(&str, &str); 23] = [
    ("lib/base", ""),
    ("lib/dbus", ""),
    ("lib/cni", ""),
    ("lib/netlink", "base"),
    ("logic/gossip", ""),
    ("logic/names", "gossip"),
    ("ipam", "cni"),
    ("plugins", "base cni dbus ipam netlink"),
    ("commands/installer", "cni netlink"),
    ("logic/policy", "base"),
    ("logic/flows", "policy"),
    ("logic/domain-rules", "flows policy"),
    ("logic/services", "base"),
    ("logic/bgp", "base"),
    (
        "lib/node-api",
        "base bgp cni gossip ipam names netlink policy services",
    ),
    ("lib/async-util", ""),
    ("lib/k8s-access", "base"),
    ("commands/cli-common", "base flows k8s-access"),
    (
        "kubectl-plugin",
        "base cli-common flows k8s-access services",
    ),
    (
        "lib/k8s-client",
        "async-util cni k8s-access node-api services",
    ),
    (
        "commands/lb-controller",
        "async-util base k8s-client node-api services",
    ),
    (
        "overlay-daemon",
        "async-util base bgp cni dbus domain-rules flows gossip ipam k8s-client names netlink node-api policy services",
    ),
    (
        "heddle",
        "base cli-common cni flows installer ipam kubectl-heddle lb-controller netlink node-api overlay-daemon policy services",
    ),
];

/// The crates that may use the asynchronous runtime.
const ASYNCHRONOUS: [&str; 8] = [
    "commands/cli-common",
    "lib/k8s-access",
    "kubectl-plugin",
    "lib/async-util",
    "lib/k8s-client",
    "commands/lb-controller",
    "overlay-daemon",
    "heddle",
];

#[test]
fn modules_have_no_cycles() {
    let mut cycles = Vec::new();
    for (name, _) in CRATES.iter().chain([&("tests", "")]) {
        let found = modules::cycles(&workspace().join(name).join("src"));
        cycles.extend(found.into_iter().map(|cycle| format!("{name}: {cycle}")));
    }
    expect_none(cycles);
}

#[test]
fn crates_use_allowed_crates_only() {
    let local: BTreeSet<&str> = CRATES
        .iter()
        .filter_map(|(folder, _)| folder.rsplit('/').next())
        .collect();
    for (name, allowed) in CRATES {
        let manifest = fs::read_to_string(workspace().join(name).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = manifest.parse().unwrap();
        for dependency in manifest["dependencies"].as_table().unwrap().keys() {
            assert!(
                allowed.split(' ').any(|name| name == dependency)
                    || !local.contains(dependency.as_str()),
                "{name} must not use {dependency}"
            );
            assert!(
                dependency != "tokio" || ASYNCHRONOUS.contains(&name),
                "{name} must not use tokio"
            );
        }
    }
}

#[test]
fn errors_are_types() {
    let mut found = Vec::new();
    for (name, _) in CRATES {
        let files = tree::files(&format!("{name}/src"), "rs");
        for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
            let source = tree::read(file);
            let count = tokens::string_errors(&tokens::read(&source));
            if count > 0 {
                found.push(format!("{}: {count} × Result<_, String>", file.display()));
            }
        }
    }
    expect_none(found);
}
