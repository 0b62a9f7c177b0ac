//! EndpointSlices of the Service `web` with any addresses and conditions.
use std::net::IpAddr;

use lab::kubernetes::FakeObjects;
use serde_json::{Value, json};

use super::testbed::TARGET_PORT;

/// The addresses of a pod or a node, the name of the node, and the conditions.
pub struct Endpoint<'a>(pub &'a [IpAddr], pub &'a str, pub Value);

pub fn ready<'a>(addresses: &'a [IpAddr], node: &'a str) -> Endpoint<'a> {
    Endpoint(addresses, node, json!({"ready": true}))
}

/// Replaces the slices of both families. Each protocol has a port of its name.
pub fn set_slices(objects: &FakeObjects, endpoints: &[Endpoint]) {
    let ports = ["TCP", "UDP", "SCTP"]
        .map(|protocol| json!({"name": protocol, "protocol": protocol, "port": TARGET_PORT}));
    for (family, kind) in ["IPv4", "IPv6"].into_iter().enumerate() {
        let endpoints = endpoints.iter().map(|Endpoint(addresses, node, conditions)| {
            json!({"addresses": [addresses[family]], "nodeName": node, "conditions": conditions})
        });
        objects.set("endpointslices", json!({
            "metadata": {"namespace": "default", "name": kind, "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": kind, "ports": ports, "endpoints": endpoints.collect::<Vec<_>>(),
        }));
    }
}
