//! Static pods, whose mirror pods are rejected, late, deleted or recreated.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::{Result, wait};
use serde_json::{Value, json};

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome::{Connected, Refused};
use crate::network_policy::testbed::{Testbed, policy};

/// kubelet's hash of the manifest.
const UID: &str = "0f3c6a1e9b7d4c2a8e5f0a1b2c3d4e5f";

pub fn static_pods_do_not_depend_on_their_mirror_pods() -> Result {
    let mut testbed = Testbed::new()?;
    let near = testbed.add(0, "near", "app=peer")?;
    let far = testbed.add(1, "far", "app=peer")?;
    let _peers = [testbed.serve(&near, &[80])?, testbed.serve(&far, &[80])?];
    let pod = start(&testbed, "static", UID)?;
    let _server = testbed.serve(&pod, &[80, 81])?;
    testbed.expect(&far, &pod, 81, Connected)?;
    testbed.expect(&pod, &far, 80, Connected)?;
    testbed.members[0].wait_for("a warning", |status| {
        let warnings = status["warnings"].to_string();
        warnings.contains("static pod default/web-n1 has no mirror pod")
    })?;

    // Policies that may select the pod isolate it, but allow nothing.
    let app = |name| json!({"matchLabels": {"app": name}});
    let web = json!({"podSelector": app("web"), "ingress": [{"ports": [{"port": 80}]}]});
    let peers =
        json!({"podSelector": app("peer"), "ingress": [{"from": [{"podSelector": app("web")}]}]});
    testbed.objects.set("networkpolicies", policy("web", &web));
    testbed
        .objects
        .set("networkpolicies", policy("peers", &peers));
    let probe = |testbed: &Testbed, outcome| {
        for peer in [&near, &far] {
            testbed.expect(peer, &pod, 80, outcome)?;
            testbed.expect(peer, &pod, 81, Refused)?;
        }
        testbed.expect(&pod, &near, 80, outcome)
    };
    let expect = |testbed: &Testbed, outcome| {
        testbed.wait_until_applied()?;
        probe(testbed, outcome)
    };
    expect(&testbed, Refused)?;
    testbed.expect(&pod, &far, 80, Refused)?;

    testbed.report(mirror("first"), &pod.addresses);
    expect(&testbed, Connected)?;
    testbed.members[0].wait_for("no warning", |status| status["warnings"] == json!([]))?;
    // kubelet recreates a deleted mirror pod without a status.
    testbed.objects.delete("pods", "default/web-n1");
    testbed.objects.set("pods", mirror("second"));
    expect(&testbed, Connected)?;
    testbed.expect(&pod, &far, 80, Connected)?;
    let mut failed = mirror("second");
    failed["status"] = json!({"phase": "Failed"});
    testbed.objects.set("pods", failed);
    expect(&testbed, Connected)?;
    testbed.objects.delete("pods", "default/web-n1");
    expect(&testbed, Connected)?;
    testbed.members[0].stop(true)?;
    testbed.members[0].start()?;
    testbed.members[0].wait_ready(1)?;
    probe(&testbed, Connected)?;

    testbed.stop(&pod)?;
    wait::until(TIMEOUT, "the end of the static pod", || {
        let listed = testbed.members[0].heddle("policy").ok()?;
        ensure!(!listed.contains("web-n1"), "{listed}");
        Ok(())
    })
}

/// The manifest sets the UID, so only the name shows that the pod is static.
pub fn static_pods_start_with_the_stored_policies() -> Result {
    let mut testbed = Testbed::new()?;
    let client = testbed.add(0, "client", "app=client")?;
    let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 80}]}]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    let member = &mut testbed.members[0];
    wait::until(TIMEOUT, "stored Nodes", || {
        sh(
            member.node.space(),
            "grep -q n2 /var/lib/heddle/kubernetes.json",
        )
    })?;
    member.stop(false)?;
    sh(
        member.node.space(),
        "sed -i s/:8000/:8001/ /etc/heddle/kubeconfig",
    )?;
    member.start()?;
    let mut attempts = 0;
    let pod = wait::until(TIMEOUT, "a static pod", || {
        attempts += 1;
        start(
            &testbed,
            &format!("static-{attempts}"),
            "uid-from-the-manifest",
        )
    })?;
    let _server = testbed.serve(&pod, &[80, 81])?;
    testbed.expect(&client, &pod, 80, Connected)?;
    testbed.expect(&client, &pod, 81, Refused)
}

fn start(testbed: &Testbed, sandbox: &str, uid: &str) -> Result<Placed> {
    let args =
        format!("IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web-n1;K8S_POD_UID={uid}");
    testbed.members[0].add_pod_with_args(sandbox, &args)
}

fn mirror(uid: &str) -> Value {
    let metadata = json!({
        "name": "web-n1", "namespace": "default", "uid": uid, "labels": {"app": "web"},
        "annotations": {"kubernetes.io/config.mirror": UID},
    });
    json!({"metadata": metadata, "spec": {"nodeName": "n1"}})
}
