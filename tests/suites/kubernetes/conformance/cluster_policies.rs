//! The conformance tests of the project network-policy-api for ClusterNetworkPolicies.
use std::env;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::kubernetes::Kubectl;
use lab::{Need, Result, find, wait};
use serde_json::{Value, json};

use super::{images, logged};
use crate::fixture;
use crate::shared_cluster::{SharedCluster, TIMEOUT};

/// The variable with the directory that contains [`PROGRAM`] and [`DEFINITION`].
const DIRECTORY: &str = "HEDDLE_POLICY_CONFORMANCE";
const PROGRAM: &str = "conformance.test";
/// The CustomResourceDefinition of the same version.
const DEFINITION: &str = "definition.yaml";
/// The time limit for all tests. Each refused connection takes 7 seconds.
const TESTS_TIMEOUT: Duration = Duration::from_secs(90 * 60);

/// The requirements of the tests besides those of [`super::network_tests_pass`].
pub const NEEDS: [Need; 1] = [Need::Variable(DIRECTORY)];

/// `HEDDLE_CONFORMANCE` selects tests by name, as for [`super::network_tests_pass`].
pub fn all_tests_pass() -> Result {
    let directory = env::var(DIRECTORY)?;
    let directory = Path::new(&directory);
    fixture::consume(|cluster| {
        images::import(cluster)?;
        let definition = directory.join(DEFINITION);
        let definition = format!("-f {}", definition.display());
        let kubectl = cluster.kubectl();
        kubectl.run(&format!("apply --server-side {definition}"))?;
        let result = wait_for_daemons(cluster);
        let result = result.and_then(|()| run_tests(cluster, &directory.join(PROGRAM)));
        kubectl.run(&format!("delete {definition}"))?;
        result
    })
}

/// Creates a policy without rules, and waits until all daemons have received it.
fn wait_for_daemons(cluster: &SharedCluster) -> Result {
    let policy = json!({
        "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "none"},
        "spec": {"tier": "Baseline", "priority": 1000, "subject": {"namespaces": {}}},
    });
    let kubectl = cluster.kubectl();
    // The API server serves a new definition after a moment.
    Kubectl::retry(TIMEOUT, "the new kind of objects", || {
        kubectl.apply(policy.to_string())
    })?;
    let policy = kubectl.get("clusternetworkpolicy none")?;
    let version = policy["metadata"]["resourceVersion"].as_str();
    let version: u64 = version.context("resourceVersion")?.parse()?;
    for worker in &cluster.kubernetes.workers {
        worker.install_heddle()?;
        wait::until(TIMEOUT, "the new kind of policies", || {
            let description = worker.heddle("policy --json").ok()?;
            let description: Value = serde_json::from_str(&description)?;
            let received = &description["versions"]["cluster_network_policies"];
            ensure!(received.as_u64() >= Some(version), "{}", worker.name());
            Ok(())
        })?;
    }
    Ok(())
}

fn run_tests(cluster: &SharedCluster, program: &Path) -> Result {
    let focus = env::var("HEDDLE_CONFORMANCE");
    let focus = focus.ok().filter(|focus| focus != "1").unwrap_or_default();
    let results = find::workspace().canonicalize()?;
    let results = results.join("target/conformance/cluster-policies");
    let log = logged(cluster.kubernetes.control_plane.node(), &results, |test| {
        test.arg("KUBECONFIG=admin.kubeconfig")
            .arg(program)
            .args(["-test.v", "-test.timeout=0"])
            .arg(format!("-test.run=^TestConformance$/{focus}"))
            .arg("-supported-features=ClusterNetworkPolicyNamedPorts,ClusterNetworkPolicyEgressNodePeers")
            .deadline(TESTS_TIMEOUT);
    })?;
    // `    --- PASS: TestConformance/CNPAdminTierPriority (12.34s)`; the parts of a test are indented further.
    let results = log.lines().filter_map(|line| line.strip_prefix("    --- "));
    let results: Vec<&str> = results.collect();
    results.iter().for_each(|result| println!("{result}"));
    let count = |prefix| {
        results
            .iter()
            .filter(|line| line.starts_with(prefix))
            .count()
    };
    let (passed, failed) = (count("PASS"), count("FAIL"));
    println!("tests of network-policy-api: {passed} passed, {failed} failed");
    let last = log.lines().last().context("the log is empty")?;
    ensure!(
        passed > 0 && last == "PASS",
        "{failed} tests failed: {last}"
    );
    Ok(())
}
