//! The permissions of the daemon: without one of them, it logs which one is missing and continues
//! to run. With all of them, the credentials of one node cannot change another one.
use std::os::unix::net::UnixStream;

use anyhow::{Context, ensure};
use lab::Result;
use lab::kubernetes::Kubectl;
use lab::probe::http_request_with_body;
use serde_json::{Value, json};

use crate::shared_cluster::{TIMEOUT, condition};
use crate::{cluster_policies, fixture};

/// Removes each verb of the ClusterRole in turn.
pub fn missing_permissions_are_logged() -> Result {
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let role = kubectl.get("clusterrole heddle")?;
        let mut permissions = permissions(&role);
        // Only a flow to a Service starts their watch. A case of the suite `network_policy` forbids
        // it.
        permissions.retain(|(resource, _)| resource != "services");
        // Without it, the daemon asks for the kind itself at intervals.
        permissions.retain(|(resource, _)| resource != "customresourcedefinitions");
        // Only a policy with a problem causes one.
        permissions.retain(|(resource, _)| resource != "events");
        // The daemon does without these.
        let optional = ["configmaps", "validatingadmissionpolicies"];
        permissions.retain(|(resource, _)| !optional.contains(&resource.as_str()));
        // `heddle policy suggest` reports these itself.
        permissions.retain(|(resource, _)| {
            ![
                "deployments",
                "statefulsets",
                "daemonsets",
                "ingresses",
                "endpointslices",
            ]
            .contains(&resource.as_str())
        });
        ensure!(!permissions.is_empty(), "no permissions in {role}");
        // Without their definition, the daemon does not watch ClusterNetworkPolicies.
        cluster.with_objects(&[cluster_policies::definition()], || {
            for (resource, verb) in &permissions {
                let logged = is_logged_when_missing(&kubectl, &role, resource, verb);
                kubectl.apply(manifest(&role).to_string())?;
                logged.with_context(|| format!("without {verb} on {resource}"))?;
            }
            Ok(())
        })?;
        println!("tested without each of these permissions: {permissions:?}");
        cluster.wait_until_ready()?;
        cluster.wait_for_rollout()
    })
}

/// A request: method, path, and the body, which is a merge patch or an object.
type Change = (&'static str, &'static str, &'static str);

const CHANGES_OF_OTHER_NODES: [Change; 11] = [
    (
        "PATCH",
        "nodes/n2/status",
        r#"{"metadata":{"annotations":{"heddle.dev/endpoints":"192.0.1.66"}}}"#,
    ),
    (
        "PATCH",
        "nodes/n2/status",
        r#"{"status":{"conditions":[]}}"#,
    ),
    ("PATCH", "nodes/n2/status", r#"{"status":{"addresses":[]}}"#),
    (
        "PATCH",
        "nodes/n2",
        r#"{"metadata":{"annotations":{"heddle.dev/endpoints":"192.0.1.66"}}}"#,
    ),
    (
        "PATCH",
        "nodes/n2",
        r#"{"metadata":{"labels":{"forged":""}}}"#,
    ),
    ("PATCH", "nodes/n2", r#"{"spec":{"unschedulable":true}}"#),
    (
        "PUT",
        "nodes/n2",
        r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"n2"}}"#,
    ),
    (
        "PUT",
        "nodes/n2/status",
        r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"n2"}}"#,
    ),
    (
        "POST",
        "nodes",
        r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"forged"}}"#,
    ),
    ("DELETE", "nodes/n2", ""),
    ("DELETE", "nodes", ""),
];
const FORBIDDEN_CHANGES_OF_THE_OWN_NODE: [Change; 4] = [
    (
        "PATCH",
        "nodes/n1/status",
        r#"{"metadata":{"labels":{"forged":""}}}"#,
    ),
    (
        "PATCH",
        "nodes/n1/status",
        r#"{"status":{"addresses":[{"type":"InternalIP","address":"192.0.1.66"}]}}"#,
    ),
    ("PATCH", "nodes/n1", r#"{"spec":{"unschedulable":true}}"#),
    ("DELETE", "nodes/n1", ""),
];
/// What the daemon does.
const PERMITTED_CHANGES: [Change; 2] = [
    (
        "PATCH",
        "nodes/n1/status",
        r#"{"metadata":{"annotations":{"heddle.dev/test":"1"}}}"#,
    ),
    (
        "PATCH",
        "nodes/n1/status",
        r#"{"metadata":{"annotations":{"heddle.dev/test":null}}}"#,
    ),
];

/// Tries two credentials: the service account token of Heddle's pod on n1, and those of n1's
/// kubelet.
pub fn stolen_token_changes_no_other_node() -> Result {
    const SOCKET: &str = "/run/stolen-token.sock";
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let pods =
            "-n heddle pods -l app.kubernetes.io/name=heddle --field-selector spec.nodeName=n1";
        let pod = first_name(&kubectl.get(pods)?)?;
        let token = kubectl.run(&format!(
            "-n heddle create token heddle --bound-object-kind=Pod --bound-object-name={pod}"
        ))?;
        let _proxy = kubectl.proxy(token.trim(), SOCKET)?;
        let control_plane = cluster.kubernetes.control_plane.node();
        let send = |(method, path, body): Change| -> Result<String> {
            let length = body.len();
            let kind = match method {
                "PATCH" => "merge-patch+json",
                _ => "json",
            };
            let head = format!(
                "{method} /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/{kind}\r\nContent-Length: {length}"
            );
            let stream = control_plane.run(|| UnixStream::connect(SOCKET))?;
            http_request_with_body(stream, &head, body)
        };
        let expect = |change: Change, code: &str| -> Result {
            let response = send(change)?;
            let status = response.lines().next().unwrap_or_default();
            ensure!(status.contains(code), "{change:?}: {response}");
            Ok(())
        };
        Kubectl::retry(TIMEOUT, "the proxy", || {
            Ok(control_plane.run(|| UnixStream::connect(SOCKET))?)
        })?;
        for change in CHANGES_OF_OTHER_NODES {
            expect(change, "403")?;
        }
        for change in FORBIDDEN_CHANGES_OF_THE_OWN_NODE {
            expect(change, "403")?;
        }
        for change in PERMITTED_CHANGES {
            expect(change, "200")?;
        }
        let annotate = |annotation: &str| {
            kubectl.run(&format!(
                "annotate --overwrite node n1 {annotation} --as=system:node:n1 --as-group=system:nodes"
            ))
        };
        for annotation in ["heddle.dev/endpoints=192.0.1.66", "heddle.dev/endpoints-"] {
            let refused = annotate(annotation).err().context(annotation)?.to_string();
            ensure!(refused.contains("kubelet cannot change"), "{refused}");
        }
        annotate("example.org/test=1")?;
        annotate("example.org/test-").map(drop)
    })
}

/// The (resource, verb) pairs of a role.
fn permissions(role: &Value) -> Vec<(String, String)> {
    let rules = role["rules"].as_array().into_iter().flatten();
    let strings = |list: &Value| -> Vec<String> {
        let items = list.as_array().into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    rules
        .flat_map(|rule| {
            let (resources, verbs) = (strings(&rule["resources"]), strings(&rule["verbs"]));
            let pairs = resources
                .into_iter()
                .map(move |resource| (resource, verbs.clone()));
            pairs.flat_map(|(resource, verbs)| {
                verbs.into_iter().map(move |verb| (resource.clone(), verb))
            })
        })
        .collect()
}

/// The role without the fields that the API server added.
fn manifest(role: &Value) -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "heddle"}, "rules": role["rules"],
    })
}

/// Removes one permission, restarts the daemon of n1 with an annotation and a condition to write,
/// and waits until it logs the missing permission.
fn is_logged_when_missing(kubectl: &Kubectl, role: &Value, resource: &str, verb: &str) -> Result {
    kubectl.apply(without_permission(role, resource, verb).to_string())?;
    kubectl.run("annotate node n1 heddle.dev/vtep-mac-")?;
    remove_network_condition(kubectl)?;
    let pods = "-n heddle pods -l app.kubernetes.io/name=heddle --field-selector spec.nodeName=n1";
    let old = first_name(&kubectl.get(pods)?)?;
    kubectl.run(&format!(
        "-n heddle delete pod {old} --grace-period=1 --wait=false"
    ))?;
    Kubectl::retry(TIMEOUT, "log line with verb and resource", || {
        let list = kubectl.get(pods)?;
        let name = first_name(&list)?;
        let count = list["items"].as_array().map_or(0, Vec::len);
        ensure!(count == 1, "{count} daemon pods on n1");
        ensure!(name != old, "{old} has not been replaced");
        let restarts = &list["items"][0]["status"]["containerStatuses"][0]["restartCount"];
        ensure!(*restarts == 0, "the daemon was restarted {restarts} times");
        let log = kubectl.run(&format!("-n heddle logs {name}"))?;
        let found = log.lines().any(|line| {
            line.contains(&format!("\"{verb}\"")) && line.contains(&format!("\"{resource}\""))
        });
        ensure!(found, "{log}");
        Ok(())
    })
}

fn without_permission(role: &Value, resource: &str, verb: &str) -> Value {
    let mut reduced = manifest(role);
    for rule in reduced["rules"].as_array_mut().into_iter().flatten() {
        if rule["resources"] == json!([resource])
            && let Some(verbs) = rule["verbs"].as_array_mut()
        {
            verbs.retain(|other| *other != *verb);
        }
    }
    if let Some(rules) = reduced["rules"].as_array_mut() {
        rules.retain(|rule| rule["verbs"] != json!([]));
    }
    reduced
}

fn first_name(list: &Value) -> Result<String> {
    let name = list["items"][0]["metadata"]["name"].as_str();
    Ok(name.context("no daemon pod on n1")?.to_owned())
}

/// Removes the condition NetworkUnavailable from n1, so that the daemon has to write it.
fn remove_network_condition(kubectl: &Kubectl) -> Result {
    // kubelet updates the status at the same time, so the replacement can conflict.
    Kubectl::retry(TIMEOUT, "Node without the condition", || {
        let mut node = kubectl.get("node n1")?;
        if let Some(conditions) = node["status"]["conditions"].as_array_mut() {
            conditions.retain(|condition| condition["type"] != "NetworkUnavailable");
        }
        let mut replace = kubectl.command("replace --raw /api/v1/nodes/n1/status -f -");
        let node: Value = serde_json::from_str(&replace.stdin(node.to_string()).ok()?)?;
        ensure!(
            condition(&node, "NetworkUnavailable") == "absent",
            "the condition is still present"
        );
        Ok(())
    })
}

pub fn doctor_reports_a_policy_that_misses_the_account() -> Result {
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let path = "/spec/matchConditions/0/expression";
        let policy = kubectl.get("validatingadmissionpolicy heddle-own-node")?;
        let expect = |expression: &Value, is_reported: bool| {
            let patch = json!([{"op": "replace", "path": path, "value": expression}]);
            let command = "patch validatingadmissionpolicy heddle-own-node --type json -p";
            kubectl.command(command).arg(patch.to_string()).ok()?;
            Kubectl::retry(TIMEOUT, "the finding of doctor", || {
                let output = kubectl.output("-n heddle exec daemonset/heddle -- /heddle doctor")?;
                let has_finding = output.stdout.contains("heddle-own-node");
                ensure!(has_finding == is_reported, "{output:?}");
                Ok(())
            })
        };
        let reported = expect(&json!("false"), true);
        expect(policy.pointer(path).context(path)?, false)?;
        let labelled = kubectl.list("nodes -l heddle.dev/dry-run")?;
        ensure!(labelled.is_empty(), "{labelled:?}");
        reported
    })
}
