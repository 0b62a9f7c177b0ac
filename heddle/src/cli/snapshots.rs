//! The output of the commands, on a healthy node and with a fault, is recorded in
//! `snapshots/`.

use std::fs;
use std::path::Path;

use diagnosis::check::Connection;
use diagnosis::cluster::{Node, check as check_cluster};
use diagnosis::doctor::Finding;
use diagnosis::gc::Leftover;
use diagnosis::pods::Pod;
use node_api::Severity;
use node_api::channel::summary::Summary;
use node_api::config::{BgpPeer, MembershipKind};
use node_api::socket::events::{Event, EventDetails, EventKind};
use node_api::status::BgpSession;
use node_api::status::Received;
use node_api::status::{About, Warning};
use node_api::status::{ListedService, Peer, PeerPath, PeerState, Status, TrustState};
use serde_json::json;

use super::{bgp, check, cluster, doctor, events, gc, peers, pods, services, status};

const TERMINAL_WIDTH: usize = 80;
const ACCEPT_PODS: &str = "iptables -I FORWARD -s 10.32.0.0/12 -j ACCEPT; iptables -I FORWARD -d 10.32.0.0/12 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";

/// Compares an output with its file in `snapshots/`. If `HEDDLE_WRITE_SCREENS` is set, the file
/// is updated instead.
fn assert_snapshot(name: &str, text: &str) {
    for line in text.lines() {
        let fits = line.chars().count() <= TERMINAL_WIDTH;
        assert!(fits || line.ends_with(ACCEPT_PODS), "{name}: {line}");
    }
    let file = format!("src/cli/snapshots/{name}.txt");
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("HEDDLE_WRITE_SCREENS").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, text).unwrap();
    }
    let recorded = fs::read_to_string(&file).unwrap_or_default();
    assert!(
        recorded == text,
        "the output differs from {}; to update the file, run the test with HEDDLE_WRITE_SCREENS=1:\n{text}",
        file.display()
    );
}

fn peer(host: u8) -> Peer {
    Peer {
        state: PeerState::Established,
        path: PeerPath::Vxlan,
        endpoint: Some([192, 0, 2, host].into()),
        pod_cidrs: vec![
            format!("10.32.{host}.0/24").parse().unwrap(),
            format!("fd32:0:0:{host}::/64").parse().unwrap(),
        ],
        mtu: Some(1450),
        rtt_us: Some(412),
        loss_percent: Some(0),
        next_probe_s: Some(1),
        received_ipv4: Some(Received::All),
        received_ipv6: Some(Received::All),
        ..Peer::default()
    }
}

fn healthy_status() -> Status {
    Status {
        node: "n1".into(),
        version: "0.8.0".into(),
        ready: true,
        pod_cidrs: peer(1).pod_cidrs,
        underlay: Some("eth0".into()),
        endpoints: vec![[192, 0, 2, 1].into()],
        mtu: Some(1450),
        conflist: Some("/etc/cni/net.d/10-heddle.conflist".into()),
        peers: [2, 3].map(|host| (format!("n{host}"), peer(host))).into(),
        shared_settings: Some([("encryption".into(), "required".into())].into()),
        trust: Some(TrustState {
            networks: vec!["192.0.2.0/24".parse().unwrap()],
            ..TrustState::default()
        }),
        passes: 17,
        writes: 12,
        ..Status::default()
    }
}

/// A status with an unreachable peer, a peer with a long name, and every kind of problem.
fn faulty_status() -> Status {
    let mut status = healthy_status();
    let silent = status.peers.get_mut("n3").unwrap();
    silent.state = PeerState::Unreachable;
    silent.mtu = None;
    silent.rtt_us = None;
    silent.loss_percent = Some(100);
    let reason = "no reply to probes through the overlay";
    silent.reason = Some(reason.into());
    let long = "ip-10-0-142-77.eu-central-1.compute.internal";
    status.peers.insert(long.into(), peer(4));
    status.ready = false;
    status.problems = vec![
        "the underlay eth0 has no address: give it one, or set \"underlay\" to another interface"
            .into(),
    ];
    status.drops = [("checksum".to_owned(), 7)].into();
    status.warnings = vec![Warning::new(
        About::new("keys"),
        Severity::Error,
        "gossip from n3 at 192.0.2.3 cannot be opened: it is sealed with a key that this node does not have",
        "give all nodes the same \"keys\" in /etc/heddle/heddle.toml, and restart the daemons",
    )];
    status
}

#[test]
fn status_peers_and_nodes_match_snapshots() {
    let healthy = healthy_status();
    let view = status::StatusView {
        membership: MembershipKind::Gossip,
        is_verbose: false,
    };
    let verbose = status::StatusView {
        is_verbose: true,
        ..view
    };
    assert_snapshot("status-verbose", &verbose.text(&healthy, TERMINAL_WIDTH));
    assert_snapshot("status", &view.text(&healthy, TERMINAL_WIDTH));
    assert_snapshot("peers", &peers::peers_text(&healthy, TERMINAL_WIDTH));
    assert_snapshot("nodes", &peers::nodes_text(&healthy, TERMINAL_WIDTH));
    let mut faulty = faulty_status();
    faulty.peers.retain(|name, _| name.len() < 10);
    assert_snapshot("status-faulty", &view.text(&faulty, TERMINAL_WIDTH));
    assert_snapshot("peers-faulty", &peers::peers_text(&faulty, TERMINAL_WIDTH));
}

#[test]
fn cluster_status_matches_snapshots() {
    let node = |name: &str, status: Option<&Status>| Node {
        name: name.into(),
        summary: status.map(Summary::of),
    };
    let mut nodes = vec![
        node("n1", Some(&healthy_status())),
        node("n2", Some(&healthy_status())),
    ];
    assert_snapshot(
        "cluster",
        &cluster::text(&nodes, MembershipKind::Gossip, TERMINAL_WIDTH),
    );
    nodes[1] = node("n2", Some(&faulty_status()));
    nodes.push(node("n3", None));
    assert_snapshot(
        "cluster-faulty",
        &cluster::text(&nodes, MembershipKind::Gossip, TERMINAL_WIDTH),
    );
}

#[test]
fn cluster_status_shows_differing_versions_and_settings() {
    let mut statuses = [healthy_status(), healthy_status(), healthy_status()];
    statuses[1].shared_settings = Some([("encryption".into(), "preferred".into())].into());
    statuses[2].shared_settings = None;
    statuses[2].version = "0.7.0".into();
    let node = |(status, number)| Node {
        name: format!("n{number}"),
        summary: Some(Summary::of(status)),
    };
    let nodes: Vec<Node> = statuses.iter().zip(1..).map(node).collect();
    let text = cluster::text(&nodes, MembershipKind::Gossip, TERMINAL_WIDTH);
    assert_snapshot("cluster-mixed", &text);
}

#[test]
fn cluster_status_shows_the_way_out_for_a_node_that_is_too_old() {
    let node = |name: &str, version: &str| Node {
        name: name.into(),
        summary: Some(Summary {
            version: version.into(),
            ..Summary::of(&healthy_status())
        }),
    };
    let nodes = [node("n1", "1.0.0"), node("n2", "0.0.9")];
    let text = cluster::text(&nodes, MembershipKind::Gossip, TERMINAL_WIDTH);
    assert_snapshot("cluster-too-old", &text);
}

#[test]
fn cluster_check_matches_snapshots() {
    let status = healthy_status();
    // The status of another node, which receives these packets of n1.
    let node = |name: &str, received_ipv4, received_ipv6| {
        let mut status = status.clone();
        let mut other = status.peers.remove(name).unwrap();
        other.received_ipv4 = Some(received_ipv4);
        other.received_ipv6 = Some(received_ipv6);
        status.peers.insert("n1".into(), other);
        Node {
            name: name.into(),
            summary: Some(Summary::of(&status)),
        }
    };
    let own = Node {
        name: "n1".into(),
        summary: Some(Summary::of(&status)),
    };
    let mut nodes = vec![
        own,
        node("n2", Received::All, Received::All),
        node("n3", Received::All, Received::All),
    ];
    let text = |nodes: &[Node]| {
        cluster::check_text(
            &check_cluster(&status, &node_api::config::Config::default(), nodes),
            TERMINAL_WIDTH,
        )
    };
    assert_snapshot("cluster-check", &text(&nodes));
    nodes[1] = node("n2", Received::Small, Received::Small);
    nodes[2] = node("n3", Received::All, Received::None);
    assert_snapshot("cluster-check-faulty", &text(&nodes));
}

#[test]
fn contradictory_numbers_of_another_node_are_accepted() {
    let mut contradictory = Summary::of(&faulty_status());
    contradictory.peers = 0;
    contradictory.established = 7;
    let node = Node {
        name: "n2".into(),
        summary: Some(contradictory),
    };
    let text = cluster::text(&[node], MembershipKind::Gossip, TERMINAL_WIDTH);
    assert!(text.ends_with("n2: does not reach n3\n"), "{text}");
}

#[test]
fn peer_with_a_long_name_fits_a_terminal() {
    let text = peers::peers_text(&faulty_status(), TERMINAL_WIDTH);
    assert!(
        text.lines()
            .all(|line| line.chars().count() <= TERMINAL_WIDTH),
        "{text}"
    );
    let name = "ip-10-0-142-77.eu-central-1.compute.internal  192.0.2.4";
    assert!(text.contains(name), "{text}");
    assert!(text.contains("10.32.4.0/24, fd32:0:0:4::/64\n"), "{text}");
}

#[test]
fn peer_that_is_down_has_no_round_trip_time() {
    let mut status = healthy_status();
    status
        .peers
        .values_mut()
        .for_each(|peer| peer.state = PeerState::Down);
    let text = peers::peers_text(&status, TERMINAL_WIDTH);
    assert!(!text.contains("412 µs"), "{text}");
}

#[test]
fn doctor_matches_snapshots() {
    let ok = |check, text: &str| Finding {
        check,
        severity: Severity::Ok,
        text: text.into(),
        remedy: None,
        fix: None,
    };
    let kernel = ok("kernel", "all required features are present");
    let paths = ok("paths", "all peers respond");
    assert_snapshot(
        "doctor",
        &doctor::text(&[kernel, paths.clone()], TERMINAL_WIDTH),
    );
    let forwarding = Finding {
        severity: Severity::Error,
        remedy: Some(ACCEPT_PODS.into()),
        ..ok(
            "forwarding",
            "iptables chain FORWARD: rule 1 in DOCKER-USER drops or rejects forwarding from and to 10.32.0.0/12, so pods of different nodes cannot connect",
        )
    };
    let findings = [forwarding, paths];
    assert_snapshot("doctor-faulty", &doctor::text(&findings, TERMINAL_WIDTH));
    assert_snapshot(
        "doctor-verbose",
        &doctor::verbose_text(&findings, TERMINAL_WIDTH),
    );
}

#[test]
fn events_and_gc_match_snapshots() {
    let event = |count, severity, text: &str, remedy: Option<&str>| Event {
        id: 1,
        cause: None,
        at: "2026-03-01T12:00:00Z".parse().unwrap(),
        count,
        details: EventDetails {
            kind: EventKind::PeerState,
            severity,
            object: "n3".into(),
            text: text.into(),
            remedy: remedy.map(str::to_owned),
        },
    };
    let unreachable = "unreachable: no reply to probes through the overlay";
    let remedy = Some("heddle peers; on n3: heddle doctor");
    let events = [
        event(1, Severity::Ok, "established by vxlan", None),
        event(3, Severity::Error, unreachable, remedy),
    ];
    assert_snapshot("events", &events::text(&events, TERMINAL_WIDTH));
    let lease = Leftover {
        kind: "lease",
        object: "10.32.1.77".into(),
        container: Some("8d1f".repeat(16)),
    };
    assert_snapshot("gc", &gc::text(&[lease], true, TERMINAL_WIDTH));
}

#[test]
fn pods_matches_snapshot() {
    let pod = |name: Option<&str>, host| Pod {
        name: name.map(str::to_owned),
        container: "8d1f".repeat(16),
        addresses: vec![[10, 32, 1, host].into()],
        interface: Some(format!("veth0123456789{host}")),
        netns: None,
        ports: Vec::new(),
    };
    let mut pods = [pod(Some("default/web"), 2), pod(None, 3)];
    pods[0].ports.push(node_host::port_mapping::PortMapping {
        host_ip: None,
        host_port: 8080,
        container_port: 80,
        protocol: base::Protocol::Tcp,
    });
    assert_snapshot("pods", &pods::text(&pods, TERMINAL_WIDTH));
}

#[test]
fn bgp_matches_snapshot() {
    let session = |host| BgpSession {
        since: "2026-03-01T12:00:00Z".parse().unwrap(),
        ..BgpSession::new(&BgpPeer::new([192, 0, 2, host].into(), 64500))
    };
    let established = BgpSession {
        state: serde_json::from_str("\"established\"").unwrap(),
        bfd: serde_json::from_str("\"up\"").unwrap(),
        prefixes: peer(1).pod_cidrs,
        ..session(1)
    };
    let lost = BgpSession {
        last_error: Some("session ended: hold timer expired".into()),
        ..session(2)
    };
    assert_snapshot("bgp", &bgp::text(&[established, lost], TERMINAL_WIDTH));
}

#[test]
fn services_matches_snapshots() {
    let frontend = |address, kind, external: Option<u8>| json!({"address": address, "kind": kind, "endpoints": 2, "external_endpoints": external});
    let endpoint = |address, node, state, unused: Option<&str>| json!({"address": address, "node": node, "state": state, "unused": unused});
    let web = json!({
        "name": "shop/web", "internal_policy": "Cluster", "external_policy": "Local", "affinity_s": 10_800, "health_check_port": 31_000,
        "external_addresses": [{"address": "192.0.2.200", "bgp_peers": [], "holder": "n2", "node": "n2"}],
        "ports": [{
            "name": "http", "port": 80, "protocol": "TCP",
            "frontends": [frontend("10.96.0.7:80", "ClusterIP", None), frontend("192.0.2.200:80", "LoadBalancer", Some(1))],
            "endpoints": [
                endpoint("10.32.1.5:8080", "n1", "ready", None),
                endpoint("10.32.2.5:8080", "n2", "ready", None),
                endpoint("10.32.3.5:8080", "n3", "terminating", Some("other endpoints are ready")),
            ],
        }],
        "is_truncated": false, "problems": [],
    });
    let mail = json!({
        "name": "shop/mail", "internal_policy": "Cluster", "external_policy": "Cluster", "external_addresses": [], "is_truncated": false,
        "ports": [{"name": "", "port": 25, "protocol": "TCP", "frontends": [frontend("10.96.0.8:25", "ClusterIP", None)], "endpoints": []}],
        "problems": [{
            "text": "the external address 192.0.2.1 is not served, because it is that of a node",
            "remedy": "use an address outside the cluster, or a NodePort",
        }],
    });
    let all: Vec<ListedService> = serde_json::from_value(json!([mail, web])).unwrap();
    assert_snapshot("services", &services::text(&all, TERMINAL_WIDTH));
    assert_snapshot("services-one", &services::details(&all[1], TERMINAL_WIDTH));
}

#[test]
fn check_matches_snapshots() {
    let established = |to: &str, address: [u8; 4], rtt| Connection {
        from: "pod",
        to: to.into(),
        address: address.into(),
        rtt_us: Some(rtt),
        reason: None,
        remedy: None,
    };
    let pod = established("pod", [10, 32, 1, 3], 61);
    let peer = established("n3", [10, 32, 3, 0], 412);
    let lost = Connection {
        rtt_us: None,
        reason: Some(
            "iptables chain FORWARD: rule 1 in DOCKER-USER drops or rejects forwarded packets"
                .into(),
        ),
        remedy: Some("heddle doctor shows the rules that accept them".into()),
        ..peer.clone()
    };
    assert_snapshot("check", &check::text(&[pod.clone(), peer], TERMINAL_WIDTH));
    assert_snapshot("check-faulty", &check::text(&[pod, lost], TERMINAL_WIDTH));
}
