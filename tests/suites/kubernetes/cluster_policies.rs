//! ClusterNetworkPolicies, whose CustomResourceDefinition is created on a running cluster.
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Context;
use lab::kubernetes::Kubectl;
use lab::{Result, Space, wait};
use serde_json::{Value, json};

use crate::fixture;
use crate::refusal::expect_dropped;
use crate::shared_cluster::TIMEOUT;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A definition that accepts all fields.
pub fn definition() -> Value {
    const GROUP: &str = "policy.networking.k8s.io";
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("clusternetworkpolicies.{GROUP}"),
            // Required for groups of this domain.
            "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"},
        },
        "spec": {
            "group": GROUP, "scope": "Cluster",
            "names": {"plural": "clusternetworkpolicies", "singular": "clusternetworkpolicy",
                "kind": "ClusterNetworkPolicy"},
            "versions": [{"name": "v1alpha2", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

pub fn administrators_deny_connections_in_all_namespaces() -> Result {
    fixture::with(|cluster| {
        let pods = cluster.web_pods()?;
        let each_pair = |check: fn(&Space, SocketAddr) -> Result| -> Result {
            for to in &pods {
                for from in pods.iter().filter(|from| from.name != to.name) {
                    for ip in to.ips {
                        check(&from.space, SocketAddr::new(ip, 80))?;
                    }
                }
            }
            Ok(())
        };
        wait::until(TIMEOUT, "connected pods", || each_pair(connect))?;
        let policy = json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy",
            "metadata": {"name": "no-web"},
            "spec": {
                "tier": "Admin", "priority": 1, "subject": {"namespaces": {}},
                "ingress": [{
                    "action": "Deny", "from": [{"namespaces": {}}],
                    "protocols": [{"tcp": {"destinationPort": {"number": 80}}}],
                }],
            },
        });
        cluster.with_objects(&[definition()], || {
            let kubectl = cluster.kubectl();
            // The API server serves a new definition after a moment.
            Kubectl::retry(TIMEOUT, "the new kind of objects", || {
                kubectl.apply(policy.to_string())
            })?;
            wait::until(TIMEOUT, "refused connections", || each_pair(expect_dropped))
        })?;
        // The policy is deleted together with its definition.
        wait::until(TIMEOUT, "connected pods again", || each_pair(connect))
    })
}

fn connect(from: &Space, to: SocketAddr) -> Result {
    from.run(|| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT))
        .map(drop)
        .with_context(|| format!("{} -> {to}", from.name()))
}
