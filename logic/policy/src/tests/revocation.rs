//! Which changes can forbid an existing connection.

use serde_json::json;

use crate::{ClusterNetworkPolicy, Compiler, Namespace, Pod};

fn pod(name: &str, address: &str, app: &str) -> Pod {
    Pod {
        uid: name.into(),
        namespace: "x".into(),
        name: name.into(),
        labels: std::sync::Arc::new([("app".into(), app.into())].into()),
        addresses: vec![address.parse().unwrap()],
        is_host_network: false,
        is_local: name == "server",
        has_ended: false,
        created: 0,
        ports: Default::default(),
    }
}

#[test]
fn a_pod_that_joins_a_set_loses_connections_unless_the_rule_accepts() {
    for (action, may_end) in [("Deny", true), ("Accept", false)] {
        let selected = json!({"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "selected"}}}});
        let spec = json!({
            "tier": "Admin", "priority": 1, "subject": {"namespaces": {}},
            "ingress": [{"action": action, "from": [selected]}],
        });
        let mut compiler = Compiler::default();
        compiler.set_namespace(Namespace {
            name: "x".into(),
            labels: Default::default(),
        });
        compiler.set_cluster_policy(&ClusterNetworkPolicy {
            name: "p".into(),
            spec: serde_json::from_value(spec).unwrap(),
        });
        compiler.set_pod(pod("server", "10.0.0.2", "other"));
        compiler.set_pod(pod("client", "10.0.1.2", "other"));
        compiler.take_changes();
        compiler.set_pod(pod("client", "10.0.1.2", "selected"));
        let changes = compiler.take_changes();
        assert_eq!(
            changes.may_end_connections(compiler.rules()),
            may_end,
            "{action}: {changes:?}"
        );
    }
}
