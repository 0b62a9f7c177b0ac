//! Which folders of the daemon may import which. A folder that is not named here is a feature.
use std::collections::BTreeSet;

use lab::find::workspace;

use crate::{expect_none, modules, tree};

/// The folders below the features. Each may use only earlier ones.
const SHARED: [&str; 6] = ["system", "core", "nft", "kube", "peers", "enforcement"];

/// The modules that other crates use. They select items of any feature.
const ENTRY_POINTS: [&str; 4] = ["commands", "fuzzing", "inspect", "testing"];

/// The modules with the outputs of a feature and their types, which other features may use.
const PUBLISHED: [&str; 22] = [
    "reachability::peers",
    "names::directory",
    "names::members",
    "names::outputs",
    "names::scope",
    "policy::explainer",
    "policy::explanation",
    "load_balancer::holders",
    "membership::gossip::newcomers",
    "membership::kubernetes::facts",
    "membership::sites",
    "membership::source",
    "overlay::detours",
    "overlay::report",
    "overlay::route_cache",
    "overlay::plan::peers",
    "overlay::underlay",
    "fast_path",
    "fast_path::dns_clients",
    "fast_path::maps",
    "cni",
    "cni::conflist",
];

#[test]
fn folders_use_shared_parts_and_published_outputs_only() {
    let uses = modules::uses(&workspace().join("overlay-daemon/src"));
    let violations: BTreeSet<String> = uses
        .iter()
        .map(|(user, target)| (user.join("::"), target.join("::")))
        .filter(|(user, target)| !is_allowed(user, target))
        .map(|(user, target)| format!("{user} must not use {target}"))
        .collect();
    expect_none(violations.into_iter().collect());
}

/// The compiler rejects an import of a private module.
#[test]
fn features_are_private() {
    let root = tree::read("overlay-daemon/src/lib.rs");
    let public = root
        .lines()
        .filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
    let features = public.filter(|name| !ENTRY_POINTS.contains(name) && !SHARED.contains(name));
    expect_none(
        features
            .map(|name| format!("{name} must be private"))
            .collect(),
    );
}

#[test]
fn rules_reject_each_kind_of_violation() {
    for (user, target) in [
        ("core::state", "kube"),
        ("kube", "membership::source"),
        ("policy::table", "overlay::worker"),
        ("daemon", "overlay::report"),
        ("new_feature", "daemon"),
        ("new_feature", "inspect"),
        ("names::replication", "reachability::probe"),
    ] {
        assert!(!is_allowed(user, target), "{user} uses {target}");
    }
    assert!(is_allowed("new_feature::table", "overlay::report"));
}

fn is_allowed(user: &str, target: &str) -> bool {
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    let (from, to) = (folder(user), folder(target));
    let layer = |folder: &str| SHARED.iter().position(|shared| *shared == folder);
    if from == to || from.is_empty() || ENTRY_POINTS.contains(&&*from) || user.ends_with("tests") {
        return true;
    }
    match (layer(&from), layer(&to)) {
        (Some(from), Some(to)) => to < from,
        (Some(_), None) => false,
        (None, Some(_)) => true,
        // The entry point of a feature is in its `mod.rs`.
        (None, None) if user == "daemon" => target == to,
        (None, None) => PUBLISHED.contains(&target),
    }
}
