//! The directory of names on three nodes, as `heddle names` shows it. The suite `dns` has the
//! server.

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use lab::overlay::{Cluster, Member, NEEDS, Placed, gossip_config};
use lab::probe::http_request;
use lab::{Case, Need, Result, cases, wait};
use serde_json::Value;

use lab::etcd::Store;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        names_follow_containers_and_commands,
        names_survive_restarts_and_return_with_their_node,
        etcd_cluster_is_complete_although_a_node_has_no_names: [Need::Program("etcd"), Need::Program("etcdctl")],
    ]
}

fn names_follow_containers_and_commands() -> Result {
    let cluster = gossip_cluster()?;
    let [n1, n2, n3] = &cluster.members[..] else {
        unreachable!()
    };
    let (first, second) = (start(n1, "web")?, start(n2, "web")?);
    let (first_rows, second_rows) = (
        rows("web", &first, "n1 container active"),
        rows("web", &second, "n2 container active"),
    );
    expect_everywhere(&cluster, &[&first_rows, &second_rows])?;

    // A container that ends at once leaves no name.
    n1.delete_pod(&start(n1, "job")?.pod)?;
    let address = first.addresses[0];
    n1.heddle(&format!("names add DB.Prod.heddle.internal. {address}"))
        .ok()?;
    let manual = [format!("db.prod {address} n1 manual active")];
    expect_everywhere(&cluster, &[&first_rows, &second_rows, &manual])?;
    let table = n3.heddle("names").ok()?;
    let words: Vec<_> = table.split_whitespace().take(10).collect();
    assert_eq!(
        words.join(" "),
        format!("NAME ADDRESS NODE ORIGIN STATE {}", manual[0])
    );

    expect_refusal(
        n2,
        &format!("add db {address}"),
        "not in the subnets of this node",
    )?;
    expect_refusal(n1, &format!("add a/b..c {address}"), "not a valid name")?;
    expect_refusal(n3, "remove web", "this node has no such name")?;

    // The container keeps running.
    n1.heddle("names remove web").ok()?;
    expect(n3, &[&second_rows, &manual])?;
    expect(
        n1,
        &[
            &rows("web", &first, "n1 container removed"),
            &second_rows,
            &manual,
        ],
    )?;
    for address in &first.addresses {
        n1.heddle(&format!("names add web {address}")).ok()?;
    }
    expect_everywhere(&cluster, &[&first_rows, &second_rows, &manual])?;

    // A restored name ends with its container, and an added one does not.
    n1.delete_pod(&first.pod)?;
    expect_everywhere(&cluster, &[&second_rows, &manual])?;
    n1.heddle(&format!("names remove db.prod {address}")).ok()?;
    n2.delete_pod(&second.pod)?;
    expect_everywhere(&cluster, &[])
}

fn names_survive_restarts_and_return_with_their_node() -> Result {
    let mut cluster = gossip_cluster()?;
    let [n1, _, n3] = &cluster.members[..] else {
        unreachable!()
    };
    let (web, db, old) = (start(n1, "web")?, start(n3, "db")?, start(n3, "old")?);
    let address = db.addresses[0];
    n3.heddle(&format!("names add sql {address}")).ok()?;
    let web_rows = rows("web", &web, "n1 container active");
    let of_n3 = |name: &str, other: &Placed, state: &str| {
        let container = format!("n3 container {state}");
        let manual = vec![format!("sql {address} n3 manual {state}")];
        [
            rows("db", &db, &container),
            rows(name, other, &container),
            manual,
        ]
        .concat()
    };
    expect_everywhere(&cluster, &[&web_rows, &of_n3("old", &old, "active")])?;
    wait_for_metric(n3, "heddle_name_directory_complete 1")?;

    cluster.members[2].stop(false)?;
    cluster.fabric.plugged(&cluster.members[2].node, false)?;
    expect(
        &cluster.members[0],
        &[&web_rows, &of_n3("old", &old, "down")],
    )?;

    // Containers end and start without the daemon, which then starts without its peers.
    let n3 = &mut cluster.members[2];
    n3.delete_pod(&old.pod)?;
    let new = start(n3, "new")?;
    n3.start()?;
    let first = wait::until(wait::TIMEOUT, "first list", || list(n3))?;
    let stored = format!("web {} n1", web.addresses[0]);
    assert!(
        first.iter().any(|row| row.starts_with(&stored)),
        "{first:?}"
    );
    let own: Vec<_> = first
        .into_iter()
        .filter(|row| row.contains(" n3 "))
        .collect();
    let current = of_n3("new", &new, "active");
    assert_eq!(own, sorted(&[&current]));
    assert!(metrics(n3)?.contains("heddle_name_directory_complete 1"));
    cluster.fabric.plugged(&n3.node, true)?;
    expect_everywhere(&cluster, &[&web_rows, &current])?;

    // A record from a former CIDR is not published, and a damaged copy of the tables is replaced.
    let n2 = &mut cluster.members[1];
    n2.stop(true)?;
    n2.node.run(|| -> Result {
        fs::write("/var/lib/heddle/names.json", "{")?;
        let manual = format!(r#"{{"added": [["sql", "{address}"]], "removed": []}}"#);
        Ok(fs::write("/var/lib/heddle/manual-names.json", manual)?)
    })?;
    n2.start()?;
    n2.wait_for("a warning", |status| {
        status["warnings"]
            .to_string()
            .contains("the name sql is not published")
    })?;
    wait_for_metric(n2, "heddle_name_records{state=\"refused\"} 1")?;
    expect_everywhere(&cluster, &[&web_rows, &current])
}

fn etcd_cluster_is_complete_although_a_node_has_no_names() -> Result {
    let mut cluster =
        Cluster::with(|name, _| format!("membership = \"etcd\"\nnames = {}", name != "n3"))?;
    let store = Store::new(&cluster.fabric, 1, None)?;
    for member in &cluster.members {
        let key = format!("etcd_endpoints = {:?}", store.endpoints());
        let file = || {
            fs::File::options()
                .append(true)
                .open("/etc/heddle/heddle.toml")
        };
        member.node.run(|| writeln!(file()?, "{key}"))?;
    }
    cluster.start()?;
    cluster.ready()?;
    let [n1, n2, n3] = &cluster.members[..] else {
        unreachable!()
    };
    let web = start(n1, "web")?;
    start(n3, "unlisted")?;
    expect(n2, &[&rows("web", &web, "n1 container active")])?;
    wait_for_metric(n2, "heddle_name_directory_complete 1")?;
    expect_refusal(n3, "", "names are off on this node")?;

    // The names of a node end with its membership.
    cluster.members[0].stop(false)?;
    cluster.fabric.plugged(&cluster.members[0].node, false)?;
    cluster.members[1].heddle("forget --force n1").ok()?;
    expect(&cluster.members[1], &[])
}

fn gossip_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

/// Starts a container as podman does.
fn start(member: &Member, name: &str) -> Result<Placed> {
    member.add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_NAME={name}"))
}

/// The rows of a container. `rest` is node, origin and state.
fn rows(name: &str, container: &Placed, rest: &str) -> Vec<String> {
    let row = |address: &IpAddr| format!("{name} {address} {rest}");
    container.addresses.iter().map(row).collect()
}

fn sorted(rows: &[&[String]]) -> Vec<String> {
    let mut rows = rows.concat();
    rows.sort();
    rows
}

fn list(member: &Member) -> Result<Vec<String>> {
    let names: Vec<Value> = serde_json::from_str(&member.heddle("names -o json").ok()?)?;
    let row = |name: &Value| {
        let keys = ["name", "address", "node", "origin", "state"];
        keys.map(|key| name[key].as_str().unwrap_or_default())
            .join(" ")
    };
    Ok(sorted(&[&names.iter().map(row).collect::<Vec<_>>()]))
}

/// Waits until a node lists exactly these rows.
fn expect(member: &Member, rows: &[&[String]]) -> Result {
    let wanted = sorted(rows);
    wait::until(
        wait::TIMEOUT,
        &format!("{wanted:?} on {}", member.node.name()),
        || {
            let listed = list(member)?;
            ensure!(listed == wanted, "{listed:?}");
            Ok(())
        },
    )
}

fn expect_everywhere(cluster: &Cluster, rows: &[&[String]]) -> Result {
    cluster
        .members
        .iter()
        .try_for_each(|member| expect(member, rows))
}

fn expect_refusal(member: &Member, words: &str, text: &str) -> Result {
    let output = member.heddle(&format!("names {words}")).output()?;
    let is_one_sentence = output.stderr.lines().count() == 1 && output.stderr.contains(text);
    ensure!(
        output.status.code() == Some(1) && is_one_sentence,
        "{output:?}"
    );
    Ok(())
}

pub fn metrics(member: &Member) -> Result<String> {
    let stream = member
        .node
        .run(|| UnixStream::connect("/run/heddle/heddle.sock"))?;
    http_request(stream, "GET /metrics HTTP/1.1\r\nHost: heddle")
}

fn wait_for_metric(member: &Member, line: &str) -> Result {
    wait::until(wait::TIMEOUT, line, || {
        ensure!(
            metrics(member)?.lines().any(|other| other == line),
            "not in the metrics"
        );
        Ok(())
    })
}
