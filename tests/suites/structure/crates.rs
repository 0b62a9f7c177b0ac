//! Dependencies between crates.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use lab::find::workspace;

use crate::{expect_none, tree};

/// The crates at the top of the tree that are shipped.
const SHIPPED: [&str; 5] = [
    "plugins",
    "ipam",
    "overlay-daemon",
    "heddle",
    "kubectl-plugin",
];
/// The folders with the other crates of the product.
const GROUPS: [&str; 3] = ["commands", "logic", "lib"];
/// The crates of `lib/` without I/O.
const PURE_LIBRARIES: [&str; 2] = ["lib/base", "lib/feature-types"];
/// The crates of others by which a crate would do I/O.
const INPUT_AND_OUTPUT: [&str; 6] = ["tokio", "hyper", "nix", "socket2", "libc", "procfs"];

/// The folder of each crate of the product, with its direct dependencies: a folder for a crate of
/// the workspace, otherwise a name.
type Graph = BTreeMap<String, BTreeSet<String>>;

const TOP_COMMANDS: [&str; 3] = [
    "commands/diagnosis",
    "commands/host-setup",
    "commands/provision",
];

#[test]
fn crates_follow_the_rule_of_their_folder() {
    let graph = graph();
    let mut violations = Vec::new();
    for (user, dependencies) in &graph {
        for used in dependencies {
            if !is_allowed(user, used, graph.contains_key(used)) {
                violations.push(format!("{user} must not use {used}"));
            }
        }
    }
    expect_none(violations);
}

#[test]
fn rules_reject_each_kind_of_violation() {
    for (user, used) in [
        ("lib/node-api", "logic/policy"),
        ("lib/node-api", "lib/netlink"),
        ("logic/policy", "lib/netlink"),
        ("logic/domain-rules", "logic/flows"),
        ("commands/installer", "overlay-daemon"),
        ("overlay-daemon", "commands/diagnosis"),
        ("overlay-daemon", "commands/host-setup"),
        ("commands/host-setup", "commands/diagnosis"),
        ("commands/host-setup", "commands/provision"),
        ("commands/local-node", "commands/diagnosis"),
    ] {
        assert!(!is_allowed(user, used, true), "{user} uses {used}");
    }
    assert!(!is_allowed("logic/gossip", "tokio", false));
}

/// The plugins run for milliseconds, and the installer also runs where no daemon does.
#[test]
fn plugins_and_installer_need_no_asynchronous_runtime() {
    let graph = graph();
    let mut pending = vec!["plugins", "commands/installer"];
    while let Some(user) = pending.pop() {
        assert!(!graph[user].contains("tokio"), "{user} must not use tokio");
        let own = graph[user].iter().filter(|used| graph.contains_key(*used));
        pending.extend(own.map(String::as_str));
    }
}

/// The rules of `docs/develop/architecture.md`. `is_own` says whether `used` is a crate of the
/// workspace.
fn is_allowed(user: &str, used: &str, is_own: bool) -> bool {
    if !is_own {
        let is_pure = user.starts_with("logic/") || PURE_LIBRARIES.contains(&user);
        return !is_pure || !INPUT_AND_OUTPUT.contains(&used);
    }
    let is_library = used.starts_with("lib/") || used == "ipam";
    let is_logic = used.starts_with("logic/");
    match user {
        "heddle" => true,
        // The Kubernetes client and the controller use node-api, and need no kernel.
        "lib/node-api" => PURE_LIBRARIES.contains(&used) || used == "lib/cni",
        // What enforces does not depend on what observes.
        "logic/domain-rules" if used == "logic/flows" => false,
        "kubectl-plugin" if used == "commands/cli-common" => true,
        // These crates implement whole commands, so no other command builds on them.
        _ if user.starts_with("commands/") && TOP_COMMANDS.contains(&used) => false,
        // They read the objects of the daemon through `overlay_daemon::inspect`.
        "commands/diagnosis" | "commands/local-node" if used == "overlay-daemon" => true,
        // Host setup calls into the daemon's features through `overlay_daemon::commands`.
        "commands/host-setup" if used == "overlay-daemon" => true,
        // The daemon repairs the rules of running pods with the code that has written them.
        "overlay-daemon" if used == "plugins" => true,
        "ipam" | "plugins" => is_library,
        _ if user.starts_with("lib/") => is_library,
        _ if user.starts_with("logic/") => is_logic || PURE_LIBRARIES.contains(&used),
        _ if user.starts_with("commands/") => {
            is_library || is_logic || used.starts_with("commands/")
        }
        _ => is_library || is_logic,
    }
}

fn folders() -> Vec<String> {
    let mut folders = SHIPPED.map(String::from).to_vec();
    for group in GROUPS {
        for entry in fs::read_dir(workspace().join(group)).unwrap() {
            let name = entry.unwrap().file_name();
            folders.push(format!("{group}/{}", name.display()));
        }
    }
    folders
}

fn graph() -> Graph {
    let manifest = |folder: &str| -> toml::Table {
        tree::read(format!("{folder}/Cargo.toml")).parse().unwrap()
    };
    let root = manifest(".");
    let folder_or_name = |name: &String| {
        let path = root["workspace"]["dependencies"][name].get("path");
        path.and_then(toml::Value::as_str)
            .unwrap_or(name)
            .to_owned()
    };
    let with_dependencies = |folder: String| {
        let manifest = manifest(&folder);
        let names = manifest["dependencies"].as_table().unwrap().keys();
        (folder, names.map(folder_or_name).collect())
    };
    folders().into_iter().map(with_dependencies).collect()
}
