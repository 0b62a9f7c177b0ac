//! The files of Multus, Istio and Linkerd, imitated from their sources.

use std::fs;

use serde_json::json;

use super::*;

const OWN: &str = "10-heddle.conflist";
const ISTIO: &str = "02-istio-cni.conflist";
const THIN: &str = "00-multus.conflist";
const THICK: &str = "00-multus.conf";

/// Both plugins' entries depend on `mtu`.
fn conflist(mtu: u32) -> Value {
    json!({"cniVersion": "1.0.0", "name": "heddle", "plugins": [{"type": "heddle-bridge", "mtu": mtu}, {"type": "heddle-portmap", "reservedPorts": [mtu]}]})
}

fn flannel() -> Value {
    json!({"name": "cbr0", "plugins": [{"type": "flannel"}]})
}

fn appended(mut conflist: Value, plugin: &str) -> Value {
    conflist["plugins"]
        .as_array_mut()
        .unwrap()
        .push(json!({"type": plugin}));
    conflist
}

fn thin(delegate: &Value) -> Value {
    json!({"name": "multus-cni-network", "plugins": [{"type": "multus", "delegates": [delegate]}]})
}

fn thick(network: &str) -> Value {
    json!({"name": "multus-cni-network", "type": "multus-shim", "clusterNetwork": network})
}

/// The problem of a directory with these files beside a conflist with the MTU 1450.
fn problem(files: &[(&str, Value)]) -> Option<NodeProblem> {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [(OWN, conflist(1450))].iter().chain(files) {
        fs::write(directory.path().join(name), content.to_string()).unwrap();
    }
    problem_in(directory.path(), &directory.path().join(OWN))
}

#[test]
fn valid_multus_and_mesh_configurations_are_accepted() {
    let istio = appended(conflist(1450), "istio-cni");
    let mut other_version = conflist(1450);
    other_version["cniVersion"] = json!("0.3.1");
    for files in [
        vec![(OWN, appended(conflist(1450), "linkerd-cni"))],
        vec![(ISTIO, istio.clone())],
        vec![(THIN, thin(&other_version))],
        vec![(THIN, appended(thin(&istio), "linkerd-cni"))],
        vec![(THICK, thick("/host/etc/cni/net.d/10-heddle.conflist"))],
        vec![(THICK, thick("heddle"))],
        vec![(THICK, thick(ISTIO)), (ISTIO, istio.clone())],
    ] {
        assert_eq!(problem(&files), None, "{files:?}");
    }
}

#[test]
fn outdated_copy_is_named_with_its_owner() {
    let istio = appended(conflist(1400), "istio-cni");
    for (files, subject, owner) in [
        (vec![(THIN, thin(&conflist(1400)))], THIN, "Multus' pod"),
        (vec![(ISTIO, istio.clone())], ISTIO, "pod of istio-cni"),
        (
            vec![(THICK, thick(ISTIO)), (ISTIO, istio.clone())],
            ISTIO,
            "pod of istio-cni",
        ),
    ] {
        let problem = problem(&files).unwrap();
        assert!(problem.subject.ends_with(subject), "{problem}");
        assert!(
            problem.cause.ends_with("old values of \"reservedPorts\""),
            "{problem}"
        );
        assert!(problem.remedy.unwrap().contains(owner));
    }
    let mut other_mtu = conflist(1450);
    other_mtu["plugins"][0]["mtu"] = json!(1400);
    other_mtu["plugins"][0]["capabilities"] = json!({"bandwidth": true});
    let harmless = problem(&[(THIN, thin(&other_mtu))]).unwrap();
    assert_eq!(harmless.severity, Severity::Warning);
    other_mtu["plugins"][0]["keptKeys"] = json!(["mtu", "capabilities"]);
    assert!(problem(&[(THIN, thin(&other_mtu))]).is_none());
    let shorter = json!({"name": "heddle", "plugins": [{"type": "heddle-bridge", "mtu": 1450}]});
    assert!(problem(&[(THIN, thin(&shorter))]).is_some());
}

#[test]
fn remedy_never_moves_multus_or_mesh_files() {
    for (file, is_moved) in [
        (("05-flannel.conflist", flannel()), true),
        ((ISTIO, appended(flannel(), "istio-cni")), false),
        (
            ("05-flannel.conflist", appended(flannel(), "linkerd-cni")),
            false,
        ),
        ((THIN, thin(&flannel())), false),
        ((THICK, thick("/etc/cni/net.d/10-flannel.conflist")), false),
        ((THICK, json!({"type": "multus"})), false),
    ] {
        let remedy = problem(&[file]).unwrap().remedy.unwrap();
        assert_eq!(remedy.starts_with("mv "), is_moved, "{remedy}");
    }
}

#[test]
fn unreadable_directory_is_not_taken_for_an_empty_one() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("net.d");
    let cause = || problem_in(&directory, &directory.join(OWN)).unwrap().cause;
    assert!(
        cause().starts_with("no network configuration"),
        "{}",
        cause()
    );
    // Not even root can list a regular file.
    fs::write(&directory, "").unwrap();
    assert!(cause().starts_with("cannot be checked"), "{}", cause());
}
