//! A cluster without a pod network follows the tutorial for Kubernetes.
use anyhow::Context;
use lab::kubernetes::BUSYBOX;
use lab::{Result, find, tutorial};

use crate::shared_cluster::{Setup, SharedCluster, TIMEOUT};
use crate::uninstall::expect_initial_state;

/// The image of the tutorial's pods. The lab reaches no registry.
const IMAGE: &str = "docker.io/library/busybox:1.37";

pub fn pods_of_two_nodes_are_connected() -> Result {
    let cluster = SharedCluster::without_heddle(Setup::Default)?;
    for worker in &cluster.kubernetes.workers {
        worker.ctr(&format!("image tag {BUSYBOX} {IMAGE}"))?;
    }
    let checkout = find::workspace().canonicalize()?;
    tutorial::follow(tutorial::KUBERNETES, |step| {
        let script = format!("cd {}\n{}", checkout.display(), step.script());
        cluster.kubectl().script(&script).deadline(2 * TIMEOUT).ok()
    })
    .with_context(|| cluster.diagnostics())?;
    expect_initial_state(&cluster)
}
