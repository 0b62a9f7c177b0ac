//! Which reports of the nodes lead to which problems.

use node_api::channel::summary::LossesByPeer;
use node_api::status::{Peer, Tunnel};

use super::*;

const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// The status of n1, which knows three other nodes with both address families.
fn status() -> Status {
    let cidrs = |host: usize| {
        let cidrs = [
            format!("10.32.{host}.0/24"),
            format!("fd32:0:0:{host}::/64"),
        ];
        cidrs.map(|cidr| cidr.parse().expect("a CIDR")).to_vec()
    };
    let peers = (2..=4).map(|host| {
        let peer = Peer {
            pod_cidrs: cidrs(host),
            ..Peer::default()
        };
        (format!("n{host}"), peer)
    });
    Status {
        node: "n1".into(),
        pod_cidrs: cidrs(1),
        peers: peers.collect(),
        ..Status::default()
    }
}

/// Four nodes without a problem.
fn nodes() -> Vec<Node> {
    let summary = Summary {
        peers: 3,
        established: 3,
        ..Summary::default()
    };
    let nodes = NAMES.map(|name| Node {
        name: name.into(),
        summary: Some(summary.clone()),
    });
    nodes.to_vec()
}

/// Adds to the report of `to` that packets of these nodes do not arrive, by these address families.
/// They get no replies.
fn lose(nodes: &mut [Node], from: &[&str], to: &str, families: &[IpFamily]) {
    for node in nodes.iter_mut() {
        let summary = node.summary.as_mut().expect("a summary");
        if from.contains(&node.name.as_str()) && families.len() == 2 {
            summary.unreachable.push(to.into());
            summary.established -= 1;
        }
        if node.name == to {
            let losses = &mut summary.losses;
            for family in families {
                let lost = match family {
                    IpFamily::Ipv4 => &mut losses.ipv4,
                    IpFamily::Ipv6 => &mut losses.ipv6,
                };
                lost.all.extend(from.iter().map(|name| (*name).to_owned()));
            }
        }
    }
}

/// Each problem as `FROM -> TO FAMILIES: CAUSE`.
fn problems(nodes: &[Node]) -> Vec<String> {
    let problems = check(&status(), &Config::default(), nodes)
        .problems
        .into_iter();
    let text = |problem: PathProblem| {
        let families: Vec<_> = problem.families.iter().map(IpFamily::to_string).collect();
        let from = problem.from.join(",");
        let to = problem.to.join(",");
        format!("{from} -> {to} {}: {}", families.join(","), problem.cause)
    };
    problems.map(text).collect()
}

fn expect(nodes: &[Node], expected: &[&str]) {
    let found = problems(nodes);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}\n{expected}");
    }
}

const BOTH: [IpFamily; 2] = [IpFamily::Ipv4, IpFamily::Ipv6];

#[test]
fn all_paths_of_a_healthy_cluster_are_counted() {
    let result = check(&status(), &Config::default(), &nodes());
    assert_eq!((result.nodes, result.paths), (4, 24));
    assert_eq!(result.problems, []);
}

#[test]
fn lost_packets_are_reported_with_direction_and_family() {
    let mut nodes = nodes();
    lose(&mut nodes, &["n1"], "n3", &BOTH);
    lose(&mut nodes, &["n3"], "n4", &[IpFamily::Ipv6]);
    expect(
        &nodes,
        &[
            "n1 -> n3 IPv4,IPv6: no packets arrive: a firewall or a route on n1, on n3 or between them",
            "n3 -> n4 IPv6: no packets arrive, but those of IPv4 do",
        ],
    );
}

#[test]
fn losses_on_all_paths_of_a_node_are_one_problem() {
    let mut receiver = nodes();
    lose(&mut receiver, &["n1", "n2", "n4"], "n3", &BOTH);
    let at_n3 = "no packets arrive: a firewall or a route on n3 or at its uplink drops them";
    expect(&receiver, &[&format!("n1,n2,n4 -> n3 IPv4,IPv6: {at_n3}")]);
    let mut sender = nodes();
    for to in ["n1", "n2", "n4"] {
        lose(&mut sender, &["n3"], to, &BOTH);
    }
    expect(&sender, &[&format!("n3 -> n1,n2,n4 IPv4,IPv6: {at_n3}")]);
}

#[test]
fn silent_node_is_reported_instead_of_its_lost_packets() {
    let mut nodes = nodes();
    lose(&mut nodes, &["n3"], "n2", &BOTH);
    nodes[2].summary = None;
    expect(&nodes, &[" -> n3 : no response"]);
}

#[test]
fn incomplete_reports_fail_the_check() {
    let mut nodes = nodes();
    let summaries = nodes.iter_mut().filter_map(|node| node.summary.as_mut());
    let [first, second, third, fourth] = &mut summaries.collect::<Vec<_>>()[..] else {
        panic!("four nodes")
    };
    first.peers = 2;
    second.losses.untested = 1;
    third.losses.left_out = 7;
    fourth.unreachable = vec!["n1".into()];
    expect(
        &nodes,
        &[
            " -> n1 : it knows 2 other nodes instead of 3",
            " -> n2 : it has not known all other nodes for long enough",
            " -> n3 : packets on 7 further paths do not arrive",
            " -> n4 : it does not reach n1",
        ],
    );
}

#[test]
fn contradictory_and_hostile_reports_are_limited() {
    let mut nodes = nodes();
    let hostile = nodes[2].summary.as_mut().expect("a summary");
    let names = ["n1", "n1", "n3", "unknown", "n2\n\u{1b}[2J", ""].map(str::to_owned);
    let lost = LossesByPeer {
        all: names.to_vec(),
        large: Vec::new(),
    };
    hostile.established = usize::MAX;
    hostile.unreachable = names.to_vec();
    hostile.losses = Losses {
        ipv4: lost.clone(),
        ipv6: lost,
        ..Losses::default()
    };
    expect(
        &nodes,
        &["n1 -> n3 IPv4,IPv6: the reports of the nodes contradict each other"],
    );
}

#[test]
fn remedy_names_the_port_of_the_pair() {
    let mut status = status();
    status.peers.get_mut("n4").unwrap().tunnel = Some(Tunnel::default());
    let config = Config::default();
    for (from, to, port) in [("n1", "n2", 8472), ("n1", "n4", 7950), ("n4", "n3", 7950)] {
        let mut nodes = nodes();
        lose(&mut nodes, &[from], to, &IpFamily::ALL);
        let remedy = &check(&status, &config, &nodes).problems[0].remedy;
        assert!(remedy.contains(&format!("port {port} from")), "{remedy}");
    }
}
