//! Numbered Services and EndpointSlices, as the controllers write them.
use std::net::Ipv4Addr;

use serde_json::{Value, json};

pub fn service(number: usize) -> Value {
    let name = format!("service-{number}");
    json!({
        "metadata": {"namespace": "default", "name": name, "labels": {"app": name}},
        "spec": {"clusterIPs": [cluster_ip(number)], "clusterIP": cluster_ip(number), "selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]},
    })
}

/// Slice `part` of a Service.
pub fn slice(service: usize, part: usize, pods: impl Iterator<Item = usize>) -> Value {
    let name = format!("service-{service}");
    json!({
        "metadata": {"namespace": "default", "name": format!("{name}-{part}"), "labels": {"app": name, "kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080}],
        "endpoints": endpoints(pods),
    })
}

pub fn cluster_ip(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 1, 0).to_bits() + number as u32)
}

pub fn endpoints(pods: impl Iterator<Item = usize>) -> Vec<Value> {
    let endpoint = |number: usize| {
        json!({
            "addresses": [Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + number as u32)],
            "conditions": {"ready": true, "serving": true, "terminating": false},
            "nodeName": format!("worker-{}", number % 500),
            "targetRef": {"kind": "Pod", "namespace": "default", "name": format!("pod-{number}"), "uid": format!("{number:036}")},
        })
    };
    pods.map(endpoint).collect()
}
