//! What the driver for Docker stores: the network of the cluster for each id of Docker, and the
//! endpoints in the cached results.
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::docker::{self, Docker, IMAGE};
use lab::overlay::Member;
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::record::programs_and_release;
use super::release::{Release, read_files};
use super::testbed::{TIMEOUT, Testbed, json_of, read_text};
use super::usage::wait_for_output;
use crate::docker::networks::CREATE;
use crate::docker::site::HEDDLE;

/// The folder in a recording.
const RECORDING: &str = "docker";
const SETUP: &str = "networks";
const CATALOG: &str = "/var/lib/heddle/docker-networks.json";

/// A container runs in an internal network, which has another name in the cluster than in Docker.
pub fn record() -> Result {
    let (programs, release) = programs_and_release()?;
    let mut testbed = Testbed::new(SETUP, &programs)?;
    testbed.first.start()?;
    let member = &testbed.first;
    let docker = start_docker(member)?;
    docker.run(&format!("{CREATE} --internal --opt name=back my.back"))?;
    run_container(&docker, "old", "my.back")?;
    wait_for_output(member, "networks", "old")?;
    release.record_files(RECORDING, &member.node)
}

/// The lease of the recorded endpoint is released, because Docker does not know its id. A network
/// of Docker that gets the recorded id stands for the recorded network of the cluster, whatever
/// Docker says about it.
pub fn catalog_and_endpoints_are_loaded() -> Result {
    Release::each_with(RECORDING, |release| {
        let mut testbed = Testbed::restored_from(SETUP, release, RECORDING)?;
        testbed.first.start()?;
        let member = &testbed.first;
        let catalog = read_text(member, CATALOG)?;
        ensure!(count_endpoints(member)? == 1, "no endpoint is recorded");
        let mut docker = start_docker(member)?;
        wait::until(TIMEOUT, "removal of the endpoint", || {
            ensure!(count_endpoints(member)? == 0, "{}", docker.logs());
            Ok(())
        })?;

        let id = docker.run(&format!("{CREATE} front"))?;
        docker.stop_driver(Signal::SIGTERM)?;
        let recorded_id = catalog.split('"').nth(1).context("no id")?;
        let catalog = catalog.replace(recorded_id, &id);
        member.node.run(|| fs::write(CATALOG, catalog))?;
        docker.start_driver(HEDDLE)?;
        run_container(&docker, "new", "front")?;
        wait::until(TIMEOUT, "recorded network", || {
            let networks = json_of(member, "networks")?;
            let container = &networks[0]["containers"][0];
            let is_recorded = networks[0]["name"] == "back" && container["internal"] == true;
            ensure!(is_recorded && container["name"] == "new", "{networks:#}");
            Ok(())
        })
    })
}

fn start_docker(member: &Member) -> Result<Docker> {
    member.wait_for("readiness", |status| status["ready"] == true)?;
    let mut docker = Docker::new(&member.node, docker::Release::Debians)?;
    docker.start_driver(HEDDLE)?;
    docker.start(&[])?;
    docker.wait_for_network()?;
    docker.import_image()?;
    Ok(docker)
}

fn run_container(docker: &Docker, name: &str, network: &str) -> Result {
    let words = format!("run -d --name {name} --network {network} {IMAGE} sleep 600");
    docker.run(&words).with_context(|| docker.logs())?;
    Ok(())
}

fn count_endpoints(member: &Member) -> Result<usize> {
    let read = || read_files(Path::new("/var/lib/cni"), &["results"]);
    Ok(member.node.run(read)?.len())
}
