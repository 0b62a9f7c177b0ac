//! `heddle cluster flows`: each connection counts once, and only members get the flows of a node.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use anyhow::{Context, ensure};
use flows::{Flow, Listing};
use lab::etcd::Store;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NEEDS, Placed, gossip_config};
use lab::wait::TIMEOUT;
use lab::{Case, Need, Result, cases, wait};
use serde_json::json;

use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

const PORT: u16 = 7947;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        connections_between_nodes_count_once,
        refusals_have_the_names_of_both_nodes_without_history,
        stopped_and_filtered_nodes_are_reported,
        non_members_and_pods_cannot_read_flows,
        members_of_etcd_know_each_other: [Need::Program("etcd"), Need::Program("etcdctl")],
    ]
}

fn connections_between_nodes_count_once() -> Result {
    let testbed = Testbed::with(24, "flow_history = true")?;
    let client = testbed.add(0, "client", "app=client")?;
    let server = testbed.add(1, "server", "app=server")?;
    let _services = testbed.serve(&server, &[80, 81, 82])?;
    let select = |app| json!({"matchLabels": {"app": app}});
    let out = json!({"podSelector": select("client"), "policyTypes": ["Egress"], "egress": [{}]});
    let ports = json!([{"port": 80}, {"port": 82}]);
    let into = json!({"podSelector": select("server"), "ingress": [{"ports": ports}]});
    testbed.objects.set("networkpolicies", policy("out", &out));
    testbed.objects.set("networkpolicies", policy("in", &into));
    testbed.wait_until_applied()?;
    // As kube-proxy does with `masqueradeAll`.
    let address = server.addresses[0];
    let service = format!(
        "nft 'table ip service {{ chain a {{ type nat hook prerouting priority -100; ip daddr 10.96.0.7 tcp dport 8080 dnat to {address}:82; }}; \
         chain b {{ type nat hook postrouting priority 90; ct status dnat masquerade; }}; }}'"
    );
    sh(testbed.members[0].node.space(), &service)?;
    attempts(&client, (address, 80).into(), 3, Outcome::Connected)?;
    attempts(&client, (address, 81).into(), 2, Outcome::Refused)?;
    attempts(&client, "10.96.0.7:8080".parse()?, 4, Outcome::Connected)?;
    let rows = [
        "client server 80 Allowed 3 default/out default/in",
        "client server 81 Refused 2 default/out default/in",
        "client server 82 Allowed 4 default/out default/in through 8080 as n1",
    ];
    for member in &testbed.members {
        expect_rows(member, "", &rows)?;
        expect_rows(member, "--refused --pod client", &rows[1..2])?;
        expect_rows(member, "--port 8080", &rows[2..])?;
        expect_rows(member, "--until 1h", &[])?;
    }
    Ok(())
}

/// Only the server's node records the refusal, and it does not watch the pods of other nodes.
fn refusals_have_the_names_of_both_nodes_without_history() -> Result {
    let testbed = Testbed::new()?;
    let client = testbed.add(0, "client", "app=client")?;
    let server = testbed.add(1, "server", "app=server")?;
    let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"]});
    testbed.objects.set("networkpolicies", policy("in", &spec));
    testbed.wait_until_applied()?;
    attempts(
        &client,
        (server.addresses[1], 80).into(),
        2,
        Outcome::Refused,
    )?;
    for member in &testbed.members {
        expect_rows(
            member,
            "--pod default/client",
            &["client server 80 Refused 2 default/in"],
        )?;
    }
    Ok(())
}

fn stopped_and_filtered_nodes_are_reported() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], ""))?;
    cluster.start()?;
    cluster.ready()?;
    // The router need not let the port pass. n2 is in the segment of n1, and n3 behind the router.
    let filter = |space, hook, packets| {
        let rule = format!("{packets} tcp dport {PORT} reject with icmpx admin-prohibited");
        let chain = format!("chain a {{ type filter hook {hook} priority 0; {rule}; }}");
        sh(space, &format!("nft 'table inet other {{ {chain}; }}'"))
    };
    filter(cluster.fabric.space(), "forward", "ip daddr 192.0.2.13")?;
    filter(cluster.fabric.space(), "forward", "ip6 daddr fd00:2::13")?;
    expect_nodes(&cluster.members[0], &["n1", "n2", "n3"])?;
    filter(cluster.members[2].node.space(), "input", "")?;
    cluster.members[1].stop(true)?;
    let listing = expect_nodes(&cluster.members[0], &["n1"])?;
    expect_cause(&listing, "n2", "start its daemon")?;
    expect_cause(&listing, "n3", "firewall")?;
    let output = cluster.members[0].heddle("cluster flows").output()?;
    ensure!(
        output.status.code() == Some(1) && output.stdout.contains("n2"),
        "{output:?}"
    );
    Ok(())
}

/// n3 has the addresses of a member and knows the keys of the others, but they do not know its key.
fn non_members_and_pods_cannot_read_flows() -> Result {
    let cluster = Cluster::fixed("")?;
    let [n1, n2, n3] = &cluster.members[..] else {
        unreachable!()
    };
    for member in [n1, n2] {
        let name = member.node.name();
        let cause = listing(member, "")?
            .missing
            .pop()
            .context("missing nodes")?
            .cause;
        let (_, line) = cause.split_once("this node has ").context(cause.clone())?;
        for other in &cluster.members {
            sh(
                other.node.space(),
                &format!("sed -i '/^name = \"{name}\"/a {line}' /etc/heddle/nodes.toml"),
            )?;
        }
    }
    expect_nodes(n1, &["n1", "n2"])?;
    wait::until(TIMEOUT, "refused handshakes", || {
        let listing = expect_nodes(n3, &["n3"])?;
        expect_cause(&listing, "n1", "does not know the key of this node")?;
        expect_cause(&listing, "n2", "does not know the key of this node")
    })?;

    // The pod has the address of n1 in the underlay. Idle connections beyond the limit do not keep
    // n1 away.
    let pod = n1.add_pod("pod")?;
    let mut idle = Vec::new();
    for address in ["192.0.1.12", "10.32.2.0"] {
        let open = || pod.pod.space().run(|| TcpStream::connect((address, PORT)));
        let (mut stream, mut response) = (open()?, Vec::new());
        stream.write_all(b"{\"since\":null,\"until\":null}\n")?;
        // The node may have reset the connection.
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read_to_end(&mut response);
        // At most an alert of TLS.
        ensure!(response.len() <= 7, "{response:?}");
        for _ in 0..40 {
            idle.push(open()?);
        }
    }
    ensure!(listing(n1, "")?.nodes.len() == 2);
    Ok(())
}

fn members_of_etcd_know_each_other() -> Result {
    let mut cluster = Cluster::new("")?;
    let store = Store::new(&cluster.fabric, 1, None)?;
    let keys = format!(
        "membership = \"etcd\"\netcd_endpoints = {:?}\n",
        store.endpoints()
    );
    for member in &cluster.members {
        let file = "/etc/heddle/heddle.toml";
        member
            .node
            .run(|| fs::write(file, fs::read_to_string(file)? + &keys))?;
    }
    cluster.start()?;
    expect_nodes(&cluster.members[0], &["n1", "n2", "n3"]).map(drop)
}

fn attempts(client: &Placed, to: SocketAddr, count: usize, expected: Outcome) -> Result {
    for _ in 0..count {
        let outcome = connect(client.pod.space(), to)?;
        ensure!(outcome == expected, "{to}: {outcome:?}");
    }
    Ok(())
}

fn listing(member: &Member, options: &str) -> Result<Listing> {
    let output = member
        .heddle(&format!("cluster flows -o json {options}"))
        .output()?;
    serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))
}

/// Waits until all nodes report, and these are the TCP flows.
fn expect_rows(member: &Member, options: &str, expected: &[&str]) -> Result {
    wait::until(TIMEOUT, "the flows of the cluster", || {
        let listing = listing(member, options)?;
        let flows = listing.flows.iter().filter(|flow| flow.protocol == 6);
        let mut rows: Vec<String> = flows.map(row).collect();
        rows.sort();
        ensure!(
            rows == expected && listing.missing.is_empty(),
            "{options}: {rows:#?} {:?}",
            listing.missing
        );
        Ok(())
    })
}

fn row(flow: &Flow) -> String {
    let [client, server] =
        [&flow.client, &flow.server].map(|end| end.pod.as_ref().map_or("?", |pod| &pod.name));
    let policies = [&flow.reason.egress[..], &flow.reason.ingress]
        .concat()
        .join(" ");
    let port = flow.port.unwrap_or_default();
    let verdict = flow.verdict;
    let mut row = format!(
        "{client} {server} {port} {verdict:?} {} {policies}",
        flow.count
    );
    row.extend(
        flow.service
            .as_ref()
            .map(|service| format!(" through {}", service.port)),
    );
    let node = flow
        .masqueraded_by
        .as_ref()
        .and_then(|end| end.node.as_ref());
    row.extend(node.map(|node| format!(" as {node}")));
    row
}

/// Waits until exactly these nodes report.
pub fn expect_nodes(member: &Member, expected: &[&str]) -> Result<Listing> {
    wait::until(TIMEOUT, "the reporting nodes", || {
        let listing = listing(member, "")?;
        let nodes = listing.nodes.iter().map(|node| &*node.node);
        ensure!(nodes.eq(expected.iter().copied()), "{listing:#?}");
        Ok(listing)
    })
}

pub fn expect_cause(listing: &Listing, node: &str, text: &str) -> Result {
    let mut missing = listing.missing.iter();
    let is_found = missing.any(|missing| *missing.node == *node && missing.cause.contains(text));
    ensure!(is_found, "{:#?}", listing.missing);
    Ok(())
}
