//! The upgrade from the previous release's chart and image, and `helm rollback`, with running pods.
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::Kubectl;
use lab::probe::ping;
use lab::releases::{self, PREVIOUS};
use lab::{Result, oci, wait};
use serde_json::json;

use crate::packet_loss::expect_no_loss;
use crate::refusal::expect_refused;
use crate::shared_cluster::{Setup, SharedCluster, TIMEOUT, conf, single_pod};
use crate::tutorial::checkout;

const CHART: &str = "/run/conf/helm/heddle";

pub fn helm_3_upgrades_and_rolls_back() -> Result {
    upgrade_and_roll_back("helm")
}

pub fn helm_4_upgrades_and_rolls_back() -> Result {
    upgrade_and_roll_back("helm4")
}

fn upgrade_and_roll_back(helm: &str) -> Result {
    let mut cluster = SharedCluster::without_heddle(Setup::Default)?;
    let result = install(&mut cluster, helm).and_then(|()| change_releases(&cluster, helm));
    result.with_context(|| cluster.diagnostics())
}

fn install(cluster: &mut SharedCluster, helm: &str) -> Result {
    let script = format!(
        "git -C {} -c safe.directory='*' archive {PREVIOUS} conf | tar -x -C /run
         sed -n 's/^appVersion: *//p' {CHART}/Chart.yaml | tr -d '\"'",
        checkout()?
    );
    let version = cluster.kubectl().script(&script).ok()?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("previous.tar");
    let name = format!("localhost/heddle:{}", version.trim());
    previous_image(&cluster.kubectl())?.write(&file, &name)?;
    let mut workers = cluster.kubernetes.workers.iter();
    workers.try_for_each(|worker| worker.import_image(&file))?;
    let install = format!("{helm} install heddle {CHART}");
    cluster.install_by(|kubectl| kubectl.script(&install).ok().map(drop))
}

/// The tests' build of that release is linked dynamically, so the image gets its libraries.
fn previous_image(kubectl: &Kubectl) -> Result<oci::Image> {
    let programs = releases::directory(PREVIOUS)?;
    let mut image = oci::Image {
        entrypoint: vec!["/heddle".to_owned()],
        ..oci::Image::default()
    };
    for name in ["heddle", "heddle-cni"] {
        let program = fs::read(programs.join(name))?;
        image.files.push((name.to_owned(), program, 0o755));
    }
    let script = format!("ldd {}/heddle | grep -o '/[^ ]*'", programs.display());
    for library in kubectl.script(&script).ok()?.lines() {
        let relative = library.trim_start_matches('/');
        let parents = Path::new(relative).ancestors().skip(1);
        let parents = parents.map(|parent| parent.display().to_string());
        image
            .directories
            .extend(parents.filter(|it| !it.is_empty()));
        let content = fs::read(library)?;
        image.files.push((relative.to_owned(), content, 0o755));
    }
    image.directories.sort();
    image.directories.dedup();
    Ok(image)
}

fn change_releases(cluster: &SharedCluster, helm: &str) -> Result {
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "closed", "namespace": "default"},
        "spec": {"podSelector": {"matchLabels": {"app": "closed"}}},
    });
    let closed = single_pod("closed", "n2", json!({}));
    cluster.with_objects(&[policy, closed], || {
        let pods = cluster.web_pods()?;
        let closed = SocketAddr::new(cluster.pods("app=closed", 1)?[0].ip, 80);
        let node = cluster.kubernetes.worker("n2").node().space();
        let change = |arguments: &str| {
            expect_no_loss(&pods[0], &[&pods[1], &pods[2]], || {
                let command = format!("{helm} {arguments}");
                cluster.kubectl().script(&command).ok()?;
                cluster.wait_for_rollout()
            })?;
            expect_refused(&pods[0].space, closed)?;
            cluster.expect_healthy_daemons()?;
            let new = single_pod("new", "n2", json!({}));
            cluster.with_objects(&[new], || {
                ping(&pods[0].space, cluster.pods("app=new", 1)?[0].ip).map(drop)
            })
        };
        let chart = conf("../helm/heddle");
        change(&format!(
            "upgrade heddle {} --reuse-values",
            chart.display()
        ))?;
        let bindings = cluster
            .kubectl()
            .list("validatingadmissionpolicybindings")?;
        ensure!(bindings.len() == 2, "{bindings:?}");
        change("rollback heddle 1")?;

        // A guard that the newer daemon has left behind would never open again.
        sh(node, "nft flush ruleset")?;
        wait::until(TIMEOUT, "policies after a flush", || {
            ping(&pods[0].space, pods[1].ip)?;
            expect_refused(&pods[0].space, closed)
        })
    })
}
