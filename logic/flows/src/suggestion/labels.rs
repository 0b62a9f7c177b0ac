//! Decides which of a pod's labels are suitable for a selector.

use policy::{Labels, unknown_labels};

/// Labels that identify a workload, most informative first.
const IDENTIFYING: [&str; 10] = [
    "app.kubernetes.io/name",
    "app",
    "k8s-app",
    "name",
    "run",
    "app.kubernetes.io/component",
    "component",
    "app.kubernetes.io/instance",
    "tier",
    "role",
];
/// Labels that differ between the pods, revisions or runs of a workload, by their name without the
/// prefix.
const VOLATILE: [&str; 7] = [
    "controller-uid",
    "job-name",
    "job-completion-index",
    "pod-name",
    "pod-index",
    "pod-template-generation",
    "rev",
];
/// Further volatile labels, by the end of their name, as in `pod-template-hash` and
/// `controller-revision-hash`.
const VOLATILE_ENDINGS: [&str; 9] = [
    "commit",
    "sha",
    "build",
    "timestamp",
    "hash",
    "checksum",
    "-uid",
    "revision",
    "Generation",
];
/// Labels that a release may change.
const OF_RELEASES: [&str; 2] = ["version", "chart"];
/// The prefix of the labels that Kubernetes copies from the node to its pods.
const TOPOLOGY: &str = "topology.kubernetes.io/";

/// A Job's pods carry its name in one or both of these labels.
pub const JOB_NAMES: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];

/// The labels that a replacement pod would also have.
pub fn stable(labels: &Labels) -> Labels {
    let mut stable = labels.clone();
    stable.retain(|key, value| {
        !is_volatile(key) && (IDENTIFYING.contains(&key.as_str()) || !is_serial(value))
    });
    // A pod whose labels are unknown has a placeholder label, which no selector may require.
    if stable == unknown_labels() {
        stable.clear();
    }
    stable
}

/// Whether a value looks like a commit, a checksum or a time.
fn is_serial(value: &str) -> bool {
    /// The length of an abbreviated commit.
    const MIN_LENGTH: usize = 7;
    value.len() >= MIN_LENGTH && value.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether the label differs between the pods, revisions or runs of a workload.
fn is_volatile(key: &str) -> bool {
    let name = name(key);
    VOLATILE.contains(&name)
        || VOLATILE_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || key.starts_with(TOPOLOGY)
}

/// Whether the label's value may change with the workload's next release.
pub fn is_of_release(key: &str) -> bool {
    OF_RELEASES.iter().any(|ending| key.ends_with(ending))
}

/// A key's rank for use in a selector. More recognisable keys rank lower, and are preferred.
pub fn rank(key: &str) -> usize {
    let position = IDENTIFYING.iter().position(|known| *known == key);
    position.unwrap_or(IDENTIFYING.len())
}

/// The key of a label without its prefix.
fn name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}
