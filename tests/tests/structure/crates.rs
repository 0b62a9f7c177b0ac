//! Dependencies between crates and between modules, and error types.
use std::collections::BTreeSet;
use std::fs;

use lab::find::workspace;

use crate::{expect_none, modules, tokens, tree};

/// The crates of the product, with the crates of this workspace that each may use.
const CRATES: [(&str, &str); 24] = [
    ("inet", ""),
    ("problem", ""),
    ("dbus", ""),
    ("cni", ""),
    ("netlink", "inet problem"),
    ("gossip", ""),
    ("names", "gossip"),
    ("ipam", "cni"),
    ("plugins", "cni dbus inet ipam netlink"),
    ("installer", "cni netlink"),
    ("policy", "inet"),
    ("flows", "policy"),
    ("domains", "flows policy"),
    ("services", "inet"),
    ("bgp", "inet"),
    (
        "model",
        "bgp cni gossip inet ipam names netlink policy problem services",
    ),
    ("tasks", ""),
    ("k8s-access", "problem"),
    ("frontend", "flows inet k8s-access problem"),
    (
        "kubectl-plugin",
        "flows frontend k8s-access problem services",
    ),
    ("k8s-client", "cni k8s-access model services tasks"),
    ("controller", "inet k8s-client model services tasks"),
    (
        "overlay-daemon",
        "bgp cni dbus domains flows gossip inet ipam k8s-client model names netlink policy services tasks",
    ),
    (
        "heddle",
        "cni controller flows frontend inet installer ipam kubectl-heddle model netlink overlay-daemon policy services",
    ),
];

/// The crates that may use the asynchronous runtime.
const ASYNCHRONOUS: [&str; 8] = [
    "frontend",
    "k8s-access",
    "kubectl-plugin",
    "tasks",
    "k8s-client",
    "controller",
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
    let local: BTreeSet<&str> = CRATES.iter().map(|(name, _)| *name).collect();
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
