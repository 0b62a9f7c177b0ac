//! Objects as JSON, and a compiler whose changes are applied to a set of elements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::{ApiService, ApiSlice};
use crate::{Changes, Compiler, Element, Environment};

/// What happens to the first packet of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Untouched,
    Rejected,
    Dropped,
    /// The possible endpoints, each with whether the client is masqueraded, and the timeout of the
    /// affinity.
    Translated(BTreeMap<SocketAddr, bool>, Option<u32>),
}

#[derive(Debug)]
pub struct World {
    pub services: BTreeMap<String, Value>,
    pub slices: BTreeMap<String, Value>,
    pub compiler: Compiler,
    pub elements: BTreeSet<Element>,
}

pub fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub fn environment() -> Environment {
    let networks = |list: [&str; 2]| list.map(|text| text.parse().unwrap()).to_vec();
    Environment {
        node: "n1".into(),
        zone: Some("a".into()),
        node_addresses: vec![ip("192.0.2.1"), ip("fd00::1")],
        pod_cidrs: networks(["10.1.1.0/24", "fd01:1::/64"]),
        cluster_cidrs: networks(["10.1.0.0/16", "fd01::/16"]),
        service_cidrs: networks(["10.96.0.0/16", "fd96::/112"]),
        all_node_addresses: ["192.0.2.1", "192.0.2.2", "fd00::1"].map(ip).into(),
        external_ip_ranges: networks(["203.0.113.0/24", "2001:db8::/32"]),
        ..Environment::default()
    }
}

/// A slice of a Service with one unnamed TCP port.
pub fn slice(service: &str, addresses: impl IntoIterator<Item = String>) -> Value {
    let endpoints: Vec<_> = addresses
        .into_iter()
        .map(|address| json!({"addresses": [address]}))
        .collect();
    json!({
        "metadata": {"namespace": "x", "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints,
    })
}

fn stored<T: Serialize + DeserializeOwned>(object: &Value) -> Option<T> {
    let decoded: Option<T> = serde_json::from_value(object.clone()).unwrap();
    serde_json::from_value(json!(decoded)).unwrap()
}

impl World {
    pub fn new() -> Self {
        let mut compiler = Compiler::default();
        *compiler.next_environment_mut() = environment();
        Self {
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            compiler,
            elements: BTreeSet::new(),
        }
    }

    /// `null` deletes it. The object takes the detour of the copy on disk.
    pub fn set_service(&mut self, name: &str, object: Value) {
        let model = stored::<ApiService>(&object);
        self.compiler.set_service(
            format!("x/{name}").into(),
            model.and_then(ApiService::into_model).map(Arc::new),
        );
        self.services.insert(name.into(), object);
    }

    /// `null` deletes it.
    pub fn set_slice(&mut self, name: &str, object: Value) {
        let model = stored::<ApiSlice>(&object);
        self.compiler.set_slice(
            format!("x/{name}").into(),
            model.and_then(ApiSlice::into_model).map(Arc::new),
        );
        self.slices.insert(name.into(), object);
    }

    /// Fails where the kernel would: for a missing element that is deleted, or an existing one that
    /// is added.
    pub fn update(&mut self) -> Changes {
        self.update_portion(usize::MAX)
    }

    pub fn update_portion(&mut self, limit: usize) -> Changes {
        let changes = self.compiler.update_portion(limit);
        let [deleted, added] = changes.elements();
        for element in deleted {
            assert!(self.elements.remove(&element), "{element:?}");
        }
        for element in added {
            assert!(self.elements.insert(element), "{element:?}");
        }
        changes
    }
}
