//! Pods, flows, and what the oracle says about them.

use std::net::IpAddr;
use std::sync::Arc;

use flows::{Coverage, End, Flow, Listing, Pod, Reason, Verdict, Workload};
use jiff::Timestamp;
use policy::{Labels, Namespace, NetworkPolicy, Protocol};
use serde_json::Value;

use crate::shared::world::{Objects, PodOnNode};

pub const ICMP: u8 = 1;

/// `None` for a protocol without ports.
pub type Port = Option<(Protocol, u16)>;

pub fn tcp(port: u16) -> Port {
    Some((Protocol::Tcp, port))
}

/// Reads `key=value,key=value`.
pub fn labels(text: &str) -> Labels {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

pub fn namespace(name: &str) -> Namespace {
    Namespace {
        name: name.into(),
        labels: labels(&format!("kubernetes.io/metadata.name={name}")),
    }
}

/// A cluster without policies.
pub fn cluster(namespaces: &[&str]) -> flows::Objects {
    flows::Objects {
        namespaces: namespaces.iter().copied().map(namespace).collect(),
        pod_cidrs: vec![
            "10.0.0.0/16".parse().unwrap(),
            "2001:db8:1::/48".parse().unwrap(),
        ],
        ..flows::Objects::default()
    }
}

pub fn policy(namespace: &str, name: &str, spec: Value) -> NetworkPolicy {
    NetworkPolicy {
        namespace: namespace.into(),
        name: name.into(),
        spec: serde_json::from_value(spec).unwrap(),
    }
}

/// A pod of a Deployment, on the node n1.
pub fn pod(namespace: &str, deployment: &str, labels: Labels, address: IpAddr) -> End {
    let name: Arc<str> = format!("{deployment}-{address}").into();
    let pod = Pod {
        uid: format!("{namespace}/{name}").into(),
        namespace: Some(namespace.into()),
        name,
        workload: Some(Workload {
            kind: "Deployment".into(),
            name: deployment.into(),
        }),
        labels: labels.into(),
        ports: Arc::default(),
    };
    End {
        address,
        is_node: false,
        node: Some("n1".into()),
        pod: Some(pod.into()),
    }
}

pub fn node(name: &str, address: IpAddr) -> End {
    End {
        address,
        is_node: true,
        node: Some(name.into()),
        pod: None,
    }
}

pub fn outside(address: IpAddr) -> End {
    End {
        address,
        is_node: false,
        node: None,
        pod: None,
    }
}

pub fn flow(client: &End, server: &End, port: Port) -> Flow {
    Flow {
        client: client.clone(),
        server: server.clone(),
        masqueraded_by: None,
        unanswered: false,
        dns: None,
        protocol: port.map_or(ICMP, |(protocol, _)| protocol.number()),
        port: port.map(|(_, number)| number),
        service: None,
        verdict: Verdict::Allowed,
        reason: Reason::default(),
        count: 1,
        first: Timestamp::UNIX_EPOCH,
        last: Timestamp::UNIX_EPOCH,
    }
}

/// Complete records.
pub fn listing(flows: Vec<Flow>) -> Listing {
    let coverage = Coverage {
        node: "n1".into(),
        history: true,
        since: Timestamp::UNIX_EPOCH,
        until: Timestamp::UNIX_EPOCH,
        gaps: Vec::new(),
        suppressed: 0,
        lost: 0,
        open: true,
        ..Coverage::default()
    };
    Listing {
        flows,
        nodes: vec![coverage],
        ..Listing::default()
    }
}

/// What the oracle decides if the ends are the only pods.
pub fn allows(objects: &mut Objects, client: &End, server: &End, port: Port) -> bool {
    objects.pods.clear();
    for end in [client, server] {
        let Some(pod) = &end.pod else { continue };
        let pod = policy::Pod {
            uid: pod.uid.clone(),
            namespace: pod.namespace.clone().unwrap(),
            name: pod.name.clone(),
            labels: pod.labels.clone(),
            addresses: vec![end.address],
            is_host_network: false,
            is_local: false,
            has_ended: false,
            created: 0,
            ports: pod.ports.clone(),
        };
        objects
            .pods
            .insert(end.address.to_string(), PodOnNode { node: 0, pod });
    }
    objects.allow(client.address, server.address, port)
}
