use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use node_api::config::BgpPeer;
use serde_json::{Value, json};
use services::api::{ApiService, ApiSlice};

use super::*;
use crate::services::statistics::Statistics;

/// A node `n1` in the zone `a`.
#[derive(Default)]
struct Node {
    compiler: SharedCompiler,
    statistics: Statistics,
}

impl Node {
    /// Sets a Service with a slice. `spec` completes a ClusterIP with the given number and the
    /// port 80.
    fn set(&mut self, name: &str, number: u32, spec: &Value, endpoints: &[Value]) {
        let mut object = json!({"spec": {"clusterIPs": [Ipv4Addr::from(0x0a60_0000 + number)], "ports": [{"port": 80}]}});
        for (key, value) in spec.as_object().unwrap() {
            object["spec"][key] = value.clone();
        }
        let (namespace, short) = name.split_once('/').unwrap();
        let slice = json!({
            "metadata": {"namespace": namespace, "labels": {"kubernetes.io/service-name": short}},
            "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints,
        });
        let service: ApiService = serde_json::from_value(object).unwrap();
        let slice: ApiSlice = serde_json::from_value(slice).unwrap();
        let mut compiler = self.compiler.lock();
        compiler.next_environment_mut().node = "n1".into();
        compiler.next_environment_mut().external_ip_ranges = vec!["0.0.0.0/0".parse().unwrap()];
        compiler.next_environment_mut().zone = Some("a".into());
        compiler.set_service(name.into(), service.into_model().map(Arc::new));
        compiler.set_slice(name.into(), slice.into_model().map(Arc::new));
        let changes = compiler.update();
        self.statistics.record(&compiler, &changes, Duration::ZERO);
    }

    /// All pages, with the parameters passed as text.
    fn pages(&self, scope: Option<&str>) -> Vec<ServicePage> {
        let next = |after| {
            let scope = scope.map(str::to_owned);
            let path = ServiceSelection { scope, after }.path();
            let selection = ServiceSelection::parse(path.split_once('?').unwrap().1);
            page(&self.compiler, selection, &Announcers::default())
        };
        let following = |page: &ServicePage| page.next.clone().map(|after| next(Some(after)));
        std::iter::successors(Some(next(None)), following).collect()
    }

    fn list(&self, scope: Option<&str>) -> Vec<ListedService> {
        let pages = self.pages(scope).into_iter();
        pages.flat_map(|page| page.services).collect()
    }

    fn names(&self, scope: &str) -> Vec<String> {
        let services = self.list(Some(scope)).into_iter();
        services.map(|service| service.name).collect()
    }
}

fn endpoint(host: u32, node: &str, conditions: &Value, zone: &str) -> Value {
    json!({
        "addresses": [Ipv4Addr::from(0x0a20_0000 + host)], "nodeName": node, "conditions": conditions, "hints": {"forZones": [{"name": zone}]},
    })
}

#[test]
fn endpoints_have_a_state_and_the_reason_why_they_are_not_used() {
    let endpoints = [
        endpoint(1, "n1", &json!({}), "a"),
        endpoint(2, "n2", &json!({}), "b"),
        endpoint(3, "n1", &json!({"ready": false, "terminating": true}), "a"),
        endpoint(4, "n1", &json!({"ready": false, "serving": false}), "a"),
    ];
    let mut node = Node::default();
    for (policy, reason) in [
        ("Cluster", "its hints name another node or zone"),
        ("Local", "internalTrafficPolicy is Local"),
    ] {
        let spec = json!({"internalTrafficPolicy": policy});
        node.set("x/web", 1, &spec, &endpoints);
        let port = node.list(None).remove(0).ports.remove(0);
        assert_eq!(port.frontends[0].endpoints, 1);
        let listed = port.endpoints.iter();
        let listed: Vec<_> = listed.map(|it| (it.state, it.unused.as_deref())).collect();
        let expected = [
            (EndpointState::Ready, None),
            (EndpointState::Ready, Some(reason)),
            (
                EndpointState::Terminating,
                Some("other endpoints are ready"),
            ),
            (EndpointState::NotReady, Some("it is not serving")),
        ];
        assert_eq!(listed, expected);
    }
    node.set("x/web", 1, &json!({}), &endpoints[2..]);
    assert_eq!(node.list(None)[0].ports[0].endpoints[0].unused, None);
}

#[test]
fn scopes_match_whole_names() {
    let mut node = Node::default();
    for (number, name) in (1..).zip(["a-b/web", "a/web", "a/web&2", "ab/web"]) {
        node.set(name, number, &json!({}), &[]);
    }
    assert_eq!(node.names("a"), ["a/web", "a/web&2"]);
    assert_eq!(node.names("a/web"), ["a/web"]);
    assert_eq!(node.names("a/web&2"), ["a/web&2"]);
    for scope in ["", "a/", "a/we", "b"] {
        assert_eq!(node.names(scope), [""; 0], "{scope}");
    }
}

#[test]
fn pages_and_large_services_are_bounded() {
    let mut node = Node::default();
    for number in 0..2000 {
        node.set(&format!("x/{number:04}"), number, &json!({}), &[]);
    }
    assert_eq!(node.pages(None).len(), 2);
    let names = node.names("x");
    assert!(names.len() == 2000 && names.is_sorted_by(|a, b| a < b));

    let ports: Vec<_> = (1..=100).map(|port| json!({"port": port})).collect();
    let ready = |host| endpoint(host, "n1", &json!({}), "a");
    let endpoints: Vec<_> = (0..2001).map(ready).collect();
    node.set("y/large", 2000, &json!({"ports": ports}), &endpoints);
    let large = node.list(Some("y")).remove(0);
    let listed: usize = large.ports.iter().map(|port| port.endpoints.len()).sum();
    assert!(large.is_truncated && listed <= SERVICE_ITEMS, "{listed}");
    let last = large.ports[0].endpoints.last().unwrap();
    assert_eq!(last.unused.as_deref(), Some("the Service is too large"));
}

#[test]
fn problems_and_counts_follow_the_changes() {
    let mut node = Node::default();
    let counts = |node: &Node| {
        let counts = &node.statistics.counts;
        let empty = counts.frontends_without_endpoints;
        [counts.frontends, empty, counts.endpoints, counts.problems]
    };
    let endpoints = [1, 2].map(|host| endpoint(host, "n1", &json!({}), "a"));
    let spec = json!({"externalIPs": ["203.0.113.1", "127.0.0.1"]});
    node.set("x/first", 1, &spec, &endpoints);
    node.set("x/second", 2, &spec, &[]);
    assert_eq!(counts(&node), [3, 1, 2, 3]);
    let second = node.list(Some("x/second")).remove(0);
    assert_eq!(second.ports[0].frontends.len(), 1);
    assert!(second.problems[1].text.ends_with("the Service x/first"));

    node.set("x/first", 1, &json!({"type": "ExternalName"}), &[]);
    assert_eq!(counts(&node), [2, 2, 0, 1]);
}

#[test]
fn addresses_name_their_bgp_peers_and_their_node() {
    let [routed, local]: [IpAddr; 2] = [[203, 0, 113, 1].into(), [192, 0, 2, 9].into()];
    let session = BgpSession {
        prefixes: vec![routed.into()],
        ..BgpSession::new(&BgpPeer::new([192, 0, 2, 1].into(), 64500))
    };
    let peer = session.address;
    let announcers = Announcers::new(
        &[session],
        Holders([(local, Holder::Node("n2".into()))].into()),
    );
    let [routed, local] = [routed, local].map(|address| announcers.of(address));
    assert_eq!((routed.bgp_peers, routed.node), (vec![peer], None));
    assert_eq!((local.bgp_peers, local.node), (vec![], Some("n2".into())));
}
