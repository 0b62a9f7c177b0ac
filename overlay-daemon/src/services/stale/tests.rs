use std::net::IpAddr;

use netlink::nft::IpFamily::{Ipv4, Ipv6};
use serde_json::json;

use super::*;
use crate::services::fake::{
    Call, FakeKernel, TestService, affinity, cluster_ip, flow, frontend, pod,
};

#[derive(Default)]
struct Node {
    compiler: Compiler,
    stale: StaleState,
    kernel: FakeKernel,
}

impl Node {
    /// Applies a change, deletes what is stale, and returns the searches.
    fn change(&mut self, service: &TestService) -> Vec<Call> {
        service.apply(&mut self.compiler);
        self.stale.note_changes(&self.compiler.update());
        let was_pending = self.stale.is_pending();
        self.delete().unwrap();
        assert!(!self.stale.is_pending());
        let calls = self.kernel.calls();
        assert_eq!(was_pending, !calls.is_empty());
        calls
    }

    fn delete(&mut self) -> netlink::Result<u64> {
        self.stale.delete(&mut self.kernel, &self.compiler)
    }
}

#[test]
fn only_changes_that_can_leave_something_stale_cause_a_search() {
    let mut node = Node::default();
    node.compiler.next_environment_mut().node_addresses = vec![[192, 0, 2, 1].into()];
    let node_port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_000}]});
    for (service, expected) in [
        (TestService::tcp(1, &[1, 2]), vec![Call::Handshakes]),
        (TestService::tcp(1, &[1]), vec![]),
        (TestService::new(1, &[1], &node_port), vec![]),
        (TestService::deleted(1), vec![]),
        (
            TestService::udp(2, &[1]),
            vec![Call::Flows(Ipv4), Call::Handshakes],
        ),
        (TestService::udp(2, &[1, 2]), vec![]),
        (TestService::udp(2, &[2]), vec![Call::Flows(Ipv4)]),
        (TestService::deleted(2), vec![Call::Flows(Ipv4)]),
        (TestService::sticky(3, &[1, 2]), vec![Call::Handshakes]),
        (TestService::sticky(3, &[1]), vec![Call::Affinities(Ipv4)]),
    ] {
        assert_eq!(node.change(&service), expected);
    }
}

#[test]
fn flows_are_deleted_with_their_endpoint_or_service() {
    let mut node = Node::default();
    node.change(&TestService::udp(1, &[1, 2]));
    node.kernel.lock().flows = vec![flow(1, 1), flow(1, 2), flow(9, 2)];
    node.change(&TestService::udp(1, &[1]));
    assert_eq!(node.kernel.lock().flows, [flow(1, 1), flow(9, 2)]);
    node.change(&TestService::deleted(1));
    assert_eq!(node.kernel.lock().flows, [flow(9, 2)]);
}

#[test]
fn affinities_are_deleted_with_their_endpoint_service_or_setting() {
    let mut node = Node::default();
    node.change(&TestService::sticky(1, &[1, 2]));
    let other_form = nft::Element {
        value: None,
        ..affinity(1, 1)
    };
    let removed = [affinity(1, 2), affinity(9, 1)];
    let kept = [other_form.clone(), affinity(1, 1)];
    node.kernel.lock().affinities = [removed, kept.clone()].concat();
    node.change(&TestService::sticky(1, &[1]));
    assert_eq!(node.kernel.lock().affinities, kept);
    node.change(&TestService::tcp(1, &[1]));
    assert_eq!(node.kernel.lock().affinities, [other_form]);
}

#[test]
fn only_untranslated_handshakes_with_a_service_are_deleted() {
    let handshake = |destination: IpAddr, responder: IpAddr| Addresses {
        initiator: pod(999),
        destination,
        responder,
        reply_destination: pod(999),
        is_closed: false,
        is_unanswered: true,
        port: Some((Protocol::Tcp, 80)),
    };
    let early = handshake(cluster_ip(1), cluster_ip(1));
    let translated = handshake(cluster_ip(1), pod(1));
    let direct = handshake(pod(1), pod(1));
    let mut node = Node::default();
    let other_port = Addresses {
        port: Some((Protocol::Tcp, 81)),
        ..early
    };
    node.kernel.lock().handshakes = vec![early, translated, direct, other_port];
    node.change(&TestService::tcp(1, &[1]));
    assert_eq!(
        node.kernel.lock().handshakes,
        [translated, direct, other_port]
    );

    let served = handshake(pod(2), pod(2));
    node.kernel.lock().handshakes = vec![served];
    let own_address = serde_json::json!({"clusterIPs": [pod(2)]});
    node.change(&TestService::new(2, &[2], &own_address));
    assert_eq!(node.kernel.lock().handshakes, [served]);
}

#[test]
fn unknown_table_forces_a_full_search_that_stays_pending_on_failure() {
    let mut node = Node::default();
    node.change(&TestService::udp(1, &[1]));
    node.kernel.lock().flows = vec![flow(1, 1), flow(1, 2), flow(2, 1), flow(3, 1)];
    let removed = vec![frontend(2, Protocol::Udp), frontend(3, Protocol::Tcp)];
    node.stale.note_everything(&node.compiler, removed);

    node.kernel.lock().failure = Some(Call::Affinities(Ipv6));
    assert!(node.delete().is_err());
    assert_eq!(node.kernel.calls(), [Ipv4, Ipv6].map(Call::Affinities));

    assert_eq!(node.delete().unwrap(), 2);
    let expected = [Call::Affinities(Ipv6), Call::Flows(Ipv4), Call::Handshakes];
    assert_eq!(node.kernel.calls(), expected);
    assert_eq!(node.kernel.lock().flows, [flow(1, 1), flow(3, 1)]);
}
