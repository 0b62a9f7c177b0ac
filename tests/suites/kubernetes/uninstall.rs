//! The removal of Heddle with `conf/kubernetes/cleanup.yaml`.
use std::fs;
use std::time::Instant;

use anyhow::{Context, ensure};
use lab::kubernetes::{Kubectl, Worker};
use lab::{Result, Snapshot, find, inspect};

use crate::fixture;
use crate::packet_loss::expect_no_loss;
use crate::shared_cluster::{NODES, SharedCluster, TIMEOUT, conf, snapshot};

/// Follows the steps in `cleanup.yaml`: deleting the DaemonSet interrupts no connection, and after
/// the cleanup jobs each node has its initial state. Afterwards Heddle can be installed again.
pub fn cleanup_restores_every_node() -> Result {
    fixture::with(|cluster| {
        let removed = uninstall(cluster, delete_manifests);
        let installed = cluster.install_heddle();
        removed.and(installed)
    })
}

/// Deletes the objects of `conf/kubernetes/base`.
pub fn delete_manifests(kubectl: &Kubectl) -> Result {
    let delete = format!("delete --ignore-not-found -k {}", conf("base").display());
    kubectl.run(&delete).map(drop)
}

/// Removes Heddle from all nodes, and its objects by `delete_objects`. Fails if a node then differs
/// from its initial state.
pub fn uninstall(
    cluster: &SharedCluster,
    delete_objects: impl FnOnce(&Kubectl) -> Result,
) -> Result {
    let kubectl = cluster.kubectl();
    let pods = cluster.web_pods()?;
    expect_no_loss(&pods[0], &[&pods[1], &pods[2]], || {
        start_cleanup_jobs(&kubectl)?;
        Kubectl::retry(TIMEOUT, "end of the daemons", || {
            let remaining = kubectl.list("-n heddle pods -l app.kubernetes.io/name=heddle")?;
            ensure!(remaining.is_empty(), "{} pods remain", remaining.len());
            Ok(())
        })?;
        // The nodes still have pods, so they refuse this first attempt.
        kubectl.wait_for(TIMEOUT, "-n heddle jobs", |jobs| {
            jobs["items"][0]["status"]["failed"].is_number()
        })?;
        Ok(())
    })?;
    // `kubectl delete` returns before the nodes have removed pods without a grace period.
    kubectl.run("delete daemonset web")?;
    Kubectl::retry(TIMEOUT, "removal of the pods", || {
        for worker in &cluster.kubernetes.workers {
            // A job repeats its attempt, and so may have removed the bridge already.
            let mut veths = inspect::ip(worker.node().space(), "link show type veth")?;
            veths.retain(|link| link["master"] == "cbr0");
            ensure!(
                veths.is_empty(),
                "{} pods remain on {}",
                veths.len(),
                worker.name()
            );
        }
        Ok(())
    })?;
    let logs = run_cleanup_jobs(&kubectl)?;
    clean_nodes(&kubectl)?;
    delete_objects(&kubectl)?;
    expect_initial_state(&cluster.kubernetes.workers, &cluster.initial_state).with_context(|| logs)
}

/// The commands at the top of `cleanup.yaml`, from the line that starts with `first` to the next
/// one that starts with `last`.
fn documented(first: &str, last: &str) -> Result<String> {
    let text = fs::read_to_string(conf("cleanup.yaml"))?;
    let lines: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("#   "))
        .skip_while(|line| !line.starts_with(first))
        .collect();
    let end = lines.iter().position(|line| line.starts_with(last));
    Ok(lines[..=end.with_context(|| format!("no {first} … {last} in cleanup.yaml"))?].join("\n"))
}

/// Deletes the DaemonSet, and starts one job on each node.
fn start_cleanup_jobs(kubectl: &Kubectl) -> Result {
    let checkout = find::workspace().canonicalize()?;
    let script = format!(
        "cd {}\n{}",
        checkout.display(),
        documented("setting()", "done")?
    );
    kubectl.script(&script).ok().map(drop)
}

/// Returns the logs of the jobs.
fn run_cleanup_jobs(kubectl: &Kubectl) -> Result<String> {
    let start = Instant::now();
    start_cleanup_jobs(kubectl)?;
    let label = "-l app.kubernetes.io/name=heddle-cleanup";
    let succeeded = kubectl.wait_for(TIMEOUT, &format!("-n heddle jobs {label}"), |jobs| {
        let jobs = jobs["items"].as_array().into_iter().flatten();
        jobs.filter(|job| job["status"]["succeeded"] == 1).count() == NODES.len()
    });
    let logs = kubectl.output(&format!(
        "-n heddle logs {label} --all-containers --prefix --tail=-1"
    ))?;
    let logs = format!("{}{}", logs.stdout, logs.stderr);
    succeeded.with_context(|| logs.clone())?;
    println!(
        "cleanup of all nodes took {:.1} s",
        start.elapsed().as_secs_f64()
    );
    Ok(logs)
}

/// Removes the daemon's annotations and condition from the Nodes.
fn clean_nodes(kubectl: &Kubectl) -> Result {
    kubectl
        .script(&documented("kubectl annotate", "done")?)
        .ok()?;
    let nodes = serde_json::to_string(&kubectl.list("nodes")?)?;
    for remains in ["heddle.dev/", "NetworkUnavailable"] {
        ensure!(!nodes.contains(remains), "{remains} remains: {nodes}");
    }
    Ok(())
}

/// Fails if a node differs from its state before Heddle was installed.
pub fn expect_initial_state(workers: &[Worker], initial_state: &[Snapshot]) -> Result {
    for (worker, before) in workers.iter().zip(initial_state) {
        let name = worker.name();
        let now = snapshot(worker)?;
        let lease = now
            .lines()
            .find(|line| line.contains("networks/heddle/10."));
        ensure!(lease.is_none(), "{name} still has the lease {lease:?}");
        // containerd's cache of results remains.
        let relevant = |snapshot: Snapshot| snapshot.without(&["/var/lib/cni/"]);
        relevant(now)
            .same_as(&relevant(before.clone()))
            .with_context(|| name.to_owned())?;
        let directories = worker.node().run(|| {
            let directories = [
                "/var/lib/heddle",
                "/run/heddle",
                "/var/lib/cni/networks/heddle",
            ]
            .into_iter();
            directories
                .filter(|directory| fs::metadata(directory).is_ok())
                .collect::<Vec<_>>()
        });
        ensure!(directories.is_empty(), "{name} still has {directories:?}");
    }
    Ok(())
}
