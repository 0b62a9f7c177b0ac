//! The names in `heddle flows`, its options, and the history across restarts.
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;

use anyhow::{Context, ensure};
use flows::{Flow, Listing};
use jiff::Timestamp;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed, gossip_config};
use lab::probe::http_request;
use lab::wait::{self, TIMEOUT};
use lab::{Daemon, Result, find, soak};
use serde_json::{Value, json};

use crate::network_policy::attempt::Outcome::{Connected, Refused};
use crate::network_policy::testbed::{Testbed, connect, policy};

const HISTORY: &str = "flow_history = true";
const FILE: &str = "/var/lib/heddle/flows.json.gz";

/// The output of `heddle flows` with these options.
pub fn listing(member: &Member, options: &str) -> Result<Listing> {
    let json = member.heddle(&format!("flows -o json {options}")).ok()?;
    Ok(serde_json::from_str(&json)?)
}

/// Waits for a flow with this [`summary`].
pub fn wait_for(member: &Member, options: &str, expected: &str) -> Result<Flow> {
    wait::until(TIMEOUT, &format!("flow {expected}"), || {
        let flows = listing(member, options)?.flows;
        let found = flows.iter().find(|flow| summary(flow) == expected).cloned();
        found.with_context(|| format!("{:#?}", flows.iter().map(summary).collect::<Vec<_>>()))
    })
}

/// Verdict, client, server, port, and the reason and the name of the Service if there are any.
fn summary(flow: &Flow) -> String {
    let service = flow
        .service
        .as_ref()
        .and_then(|service| service.name.as_deref());
    let Flow {
        verdict,
        client,
        server,
        reason,
        ..
    } = flow;
    let (port, service) = (flow.destination(), service.unwrap_or_default());
    let text = format!("{verdict} {client} {server} {port} {reason} {service}");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// One attempt by IPv4, whatever its outcome.
fn knock(client: &Placed, server: IpAddr, port: u16) -> Result {
    connect(client.pod.space(), (server, port).into()).map(drop)
}

fn isolate_server(testbed: &Testbed) -> Result {
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": [{"ports": [{"port": 80}]}]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()
}

/// With the default keys, which record refusals and watch only the node's own pods.
pub fn refusals_name_workloads_services_and_nodes() -> Result {
    let testbed = Testbed::with(24, "http = \"127.0.0.1:9946\"\nmetrics_port = 7949")?;
    let (member, space) = (&testbed.members[0], testbed.members[0].node.space());
    let server = testbed.add(0, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let metadata = json!({
        "name": "web-5d9c-x", "namespace": "default", "labels": {"pod-template-hash": "5d9c"},
        "ownerReferences": [{"kind": "ReplicaSet", "name": "web-5d9c", "controller": true}],
    });
    let client = testbed.start(0, "web", json!({"metadata": metadata, "spec": {}}))?;
    let far = testbed.add(1, "far", "app=far")?;
    isolate_server(&testbed)?;
    let address = server.addresses[0];

    testbed.expect(&client, &server, 80, Connected)?;
    knock(&far, address, 81)?;
    connect(testbed.members[1].node.space(), (address, 81).into())?;
    let of_peer = "refused default/far default/server 81/TCP ingress default/p";
    ensure!(wait_for(member, "", of_peer)?.client.node.as_deref() == Some("n2"));
    let of_node = wait_for(
        member,
        "",
        "refused node n2 default/server 81/TCP ingress default/p",
    )?;
    ensure!(
        of_node.client.address == testbed.node_addresses(1)[0],
        "{of_node:?}"
    );
    let requests = testbed.objects.requests();
    ensure!(
        requests.iter().all(|request| request.plural != "services"),
        "{requests:?}"
    );

    // The name is added when the daemon may list the Services.
    let spec = json!({"clusterIPs": ["10.96.0.7"], "ports": [{"port": 8081, "protocol": "TCP"}]});
    testbed.objects.set(
        "services",
        json!({"metadata": {"namespace": "default", "name": "api"}, "spec": spec}),
    );
    testbed.objects.forbid("services");
    let chain =
        format!("type nat hook prerouting priority dstnat; tcp dport 8081 dnat to {address}:81;");
    sh(
        space,
        &format!("nft 'table ip services {{ chain c {{ {chain} }}; }}'"),
    )?;
    knock(&client, "10.96.0.7".parse()?, 8081)?;
    let refused = "refused default/web-5d9c-x default/server 81/TCP ingress default/p";
    wait_for(member, "--port 8081", refused)?;
    wait::until(TIMEOUT, "a warning", || {
        ensure!(member.log().contains("services"), "{}", member.log());
        Ok(())
    })?;
    member.wait_ready(1)?;
    testbed.objects.release("services");
    let options = "--refused -n default --pod web-5d9c-x --since 2d --until 0s";
    wait_for(member, options, &format!("{refused} default/api"))?;
    ensure!(
        listing(member, "--port 80")?.flows.is_empty(),
        "an allowed flow"
    );

    let text = member.heddle("flows").ok()?;
    let details = format!(
        "Service default/api:8081; from Deployment web at {} on n1",
        client.addresses[0]
    );
    ensure!(
        text.contains(&details) && text.contains("set flow_history = true"),
        "{text}"
    );
    let error = member.heddle("flows --since yesterday").output()?.stderr;
    ensure!(
        error.contains("'yesterday'") && error.contains("use an age like"),
        "{error}"
    );
    expect_only_counts_on_tcp_ports(member)
}

fn expect_only_counts_on_tcp_ports(member: &Member) -> Result {
    for address in ["127.0.0.1:9946", "192.0.1.11:7949"] {
        let get = |path: &str| {
            let stream = member.node.run(|| TcpStream::connect(address))?;
            http_request(stream, &format!("GET {path} HTTP/1.1\r\nHost: {address}"))
        };
        for path in ["/flows", "/cluster/flows"] {
            ensure!(get(path)?.starts_with("HTTP/1.1 404"), "{address}{path}");
        }
        let metrics = get("/metrics")?;
        ensure!(
            metrics.contains("\nheddle_flows 3\n") && !metrics.contains("default/"),
            "{metrics}"
        );
    }
    Ok(())
}

/// The API server still reports the previous pod as running. The third pod has the name of the
/// second, as in a StatefulSet.
pub fn reused_addresses_are_not_attributed_to_their_previous_pods() -> Result {
    // The only IPv4 address for pods is the third of each node.
    let testbed = Testbed::with(30, HISTORY)?;
    let [near, far] = &testbed.members[..] else {
        unreachable!()
    };
    let server = testbed.add(0, "server", "app=server")?.addresses[0];
    let pod = |name: &str| json!({"metadata": {"name": name, "namespace": "default"}, "spec": {}});
    let expect = |member, port: u16, uid: Option<&str>| {
        let flows = wait::until(TIMEOUT, &format!("a flow to port {port}"), || {
            let flows = listing(member, &format!("--port {port}"))?.flows;
            ensure!(!flows.is_empty());
            Ok(flows)
        })?;
        let uids: Vec<_> = flows
            .iter()
            .map(|flow| flow.client.pod.as_ref().map(|pod| &*pod.uid))
            .collect();
        ensure!(uids == [uid], "{flows:#?}");
        Ok(())
    };
    let first = testbed.start(1, "first", pod("first"))?;
    testbed.wait_until_applied()?;
    knock(&first, server, 1)?;
    expect(near, 1, Some("uid-first"))?;
    testbed.stop(&first)?;

    let (second, mut object) = testbed.start_unreported(1, "second", pod("second"))?;
    ensure!(second.addresses[0] == first.addresses[0], "{second:?}");
    knock(&second, server, 2)?;
    expect(far, 2, Some("uid-second"))?;
    // The notification is not synchronous.
    wait::until(TIMEOUT, "the notified pod", || {
        let start = Timestamp::now();
        knock(&second, server, 3)?;
        let flow = wait::until(TIMEOUT, "its flow", || {
            listing(near, &format!("--port 3 --since {start}"))?
                .flows
                .pop()
                .context("none")
        })?;
        ensure!(flow.client.to_string() == "default/second", "{flow:?}");
        Ok(())
    })?;

    // A pod that is being deleted may have lost its address.
    object["metadata"]["deletionTimestamp"] = "2026-01-02T00:00:00Z".into();
    testbed.report(object, &second.addresses);
    testbed.wait_until_applied()?;
    knock(&second, server, 4)?;
    expect(near, 4, None)?;
    expect(far, 4, Some("uid-second"))?;

    testbed.stop(&second)?;
    testbed.objects.delete("pods", "default/second");
    end_job(&testbed, "uid-first");
    let third = testbed.start(1, "third", pod("second"))?;
    testbed.wait_until_applied()?;
    knock(&third, server, 5)?;
    for member in [near, far] {
        expect(member, 5, Some("uid-third"))?;
        expect(member, 1, Some("uid-first"))?;
    }
    Ok(())
}

/// The status of a completed pod keeps its addresses.
fn end_job(testbed: &Testbed, uid: &str) {
    let pods = testbed.objects.all("pods").into_iter();
    for mut pod in pods.filter(|pod: &Value| pod["metadata"]["uid"] == uid) {
        pod["status"]["phase"] = "Succeeded".into();
        testbed.objects.set("pods", pod);
    }
}

pub fn history_survives_a_restart_unless_it_is_damaged_or_off() -> Result {
    let mut testbed = Testbed::with(24, HISTORY)?;
    let server = testbed.add(0, "server", "app=server")?;
    let _service = testbed.serve(&server, &[80])?;
    let client = testbed.add(1, "client", "app=client")?;
    isolate_server(&testbed)?;
    let program = find::heddle()?.display().to_string();
    let follower = Daemon::start(
        testbed.members[0].node.space(),
        &[&program, "flows", "--follow"],
    )?;
    let expect_shown = |text: &str| {
        wait::until(TIMEOUT, text, || {
            let shown = follower.log()?;
            ensure!(shown.contains(text), "{shown}");
            Ok(())
        })
    };
    expect_shown("recorded since")?;
    testbed.expect(&client, &server, 80, Connected)?;
    testbed.expect(&client, &server, 81, Refused)?;
    let member = &mut testbed.members[0];
    let before = wait::until(TIMEOUT, "four flows", || {
        let listing = listing(member, "--pod client")?;
        ensure!(listing.flows.len() == 4, "{listing:#?}");
        Ok(listing)
    })?;
    expect_shown("81/TCP")?;

    let restart = |member: &mut Member, script: &str| {
        member.stop(false)?;
        let output = sh(member.node.space(), script)?;
        member.start()?;
        member.wait_ready(1)?;
        Result::Ok((listing(member, "--pod client")?, output))
    };
    let (after, mode) = restart(member, &format!("stat -c %a {FILE}"))?;
    ensure!(
        after.flows == before.flows && mode.trim() == "600",
        "{mode}: {after:#?}"
    );
    let (earlier, later) = (&before.nodes[0], &after.nodes[0]);
    let is_downtime = later.gaps.len() == 1 && later.gaps[0].from > earlier.until;
    ensure!(later.since == earlier.since && is_downtime, "{later:#?}");
    knock(&client, server.addresses[0], 82)?;
    expect_shown("82/TCP")?;
    expect_shown("gaps in the records of n1")?;

    let script = format!(
        "truncate -s -3 {FILE}; sed -i '/network_policy/s/true/false/' /etc/heddle/heddle.toml"
    );
    let (damaged, _) = restart(member, &script)?;
    ensure!(
        damaged.flows.is_empty() && damaged.nodes[0].since > later.until,
        "{damaged:#?}"
    );
    ensure!(
        member.log().contains("flows.json.gz is damaged"),
        "{}",
        member.log()
    );

    // Without `network_policy`, the lease has the name. The DaemonSet cannot read the results of
    // the runtime.
    wait::until(TIMEOUT, "the new conflist", || {
        sh(
            member.node.space(),
            "grep -q storeNames /etc/cni/net.d/*.conflist",
        )
    })?;
    let job = member.add_pod_with_args(
        "job",
        "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=job",
    )?;
    sh(member.node.space(), "rm -r /var/lib/cni/results")?;
    knock(&job, client.addresses[0], 80)?;
    wait_for(
        member,
        "",
        &format!("allowed shop/job {} 80/TCP", client.addresses[0]),
    )?;

    let (off, _) = restart(member, "sed -i /flow_history/d /etc/heddle/heddle.toml")?;
    ensure!(!off.nodes[0].history, "{off:#?}");
    member.stop(false)?;
    sh(member.node.space(), &format!("test ! -e {FILE}")).map(drop)
}

/// The long version sends a million datagrams, and lasts until the history has been saved.
pub fn scanning_pods_displace_only_their_own_flows() -> Result {
    const BURST: u32 = 2000;
    let total = if soak::is_on() { 1_000_000 } else { 22_000 };
    let testbed = Testbed::with(24, &format!("{HISTORY}\nmax_connections_per_pod = 0"))?;
    let (member, space) = (&testbed.members[0], testbed.members[0].node.space());
    let server = testbed.add(0, "server", "app=server")?;
    let scanner = testbed.add(0, "scanner", "app=scanner")?;
    isolate_server(&testbed)?;
    knock(&scanner, server.addresses[0], 81)?;
    knock(&server, scanner.addresses[0], 80)?;
    let older = [
        "refused default/scanner default/server 81/TCP ingress default/p",
        "allowed default/server default/scanner 80/TCP",
    ];
    let expect_older = || {
        older
            .iter()
            .try_for_each(|flow| wait_for(member, "--pod server --since 1d", flow).map(drop))
    };
    expect_older()?;

    let get = |path: &str| {
        let stream = member
            .node
            .run(|| UnixStream::connect("/run/heddle/heddle.sock"))?;
        http_request(stream, &format!("GET {path} HTTP/1.0\r\nHost: heddle"))
    };
    let before = member.peak_memory()?;
    sh(
        space,
        "ip route add local 198.18.0.0/16 dev lo; sysctl -qw net.netfilter.nf_conntrack_udp_timeout=1",
    )?;
    let socket = scanner.pod.run(|| UdpSocket::bind("0.0.0.0:0"))?;
    for burst in 1..=total / BURST {
        let [.., high, low] = burst.to_be_bytes();
        for port in (20_000..).take(BURST as usize) {
            socket.send_to(b"x", (IpAddr::from([198, 18, high, low]), port))?;
        }
        wait::until(TIMEOUT, "the flows of a burst", || {
            let metrics = get("/metrics")?;
            let count = |series| {
                metrics
                    .lines()
                    .find_map(|line| line.strip_prefix(series)?.parse::<u32>().ok())
            };
            let recorded = count("heddle_flow_connections_total{verdict=\"allowed\"} ");
            ensure!(recorded > Some(burst * BURST), "{metrics}");
            Ok(())
        })?;
    }
    if soak::is_on() {
        sh(space, &format!("rm -f {FILE}"))?;
        knock(&server, scanner.addresses[0], 80)?;
        wait::until(2 * TIMEOUT, "the saved history", || {
            sh(space, &format!("ls {FILE}"))
        })?;
    }
    expect_older()?;
    let evicted = listing(member, "--pod server")?.nodes[0].evicted;
    let listed = get("/flows")?.matches("\"verdict\"").count();
    let growth = member.peak_memory()? - before;
    soak::print(&format!(
        "{total} flows: {listed} listed, {evicted} evicted, {growth:.1} MiB at the peak"
    ));
    ensure!(
        evicted > 0 && listed > 15_000 && growth < 19.0,
        "{evicted}, {listed}, {growth} MiB"
    );
    Ok(())
}

/// The names of this node's containers come from their leases, and those of others from `names`.
pub fn containers_have_their_names_without_kubernetes() -> Result {
    let mut cluster = Cluster::new(&gossip_config(
        &["192.0.1.11"],
        &format!("names = true\n{HISTORY}"),
    ))?;
    cluster.members.truncate(2);
    cluster.start()?;
    cluster.ready()?;
    let [near, far] = &cluster.members[..] else {
        unreachable!()
    };
    let add = |member: &Member, name| {
        member.add_pod_with_args(name, &format!("IgnoreUnknown=1;K8S_POD_NAME={name}"))
    };
    let (web, db) = (add(near, "web")?, add(far, "db")?);
    wait::until(TIMEOUT, "the name of the other node's container", || {
        let names = near.heddle("names").ok()?;
        ensure!(names.contains("db"), "{names}");
        Ok(())
    })?;
    knock(&web, db.addresses[0], 5432)?;
    let flow = wait_for(near, "--pod web", "allowed web db 5432/TCP")?;
    ensure!(
        flow.server.node.as_deref() == Some(far.node.name()),
        "{flow:?}"
    );

    near.delete_pod(&web.pod)?;
    sh(
        near.node.space(),
        "rm /var/lib/cni/networks/heddle/last_reserved_ip.*",
    )?;
    let cron = add(near, "cron")?;
    ensure!(cron.addresses == web.addresses, "{cron:?}");
    knock(&cron, db.addresses[0], 5432)?;
    wait_for(near, "", "allowed cron db 5432/TCP")?;
    ensure!(wait_for(near, "", "allowed web db 5432/TCP")? == flow);
    Ok(())
}
