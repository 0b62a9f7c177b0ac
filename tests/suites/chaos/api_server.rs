//! An API server that returns invalid data, errors or nothing, or sends thousands of updates per
//! second.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::{self, ApiResponse, FakeApiServer};
use lab::overlay::Member;
use lab::wait::TIMEOUT;
use lab::{Fabric, Result, wait};
use serde_json::{Value, json};

/// A debug build on a busy machine reads the updates far slower than they are sent.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(180);
/// Updates are sent in batches, with this number per second.
const BATCHES_PER_SECOND: u32 = 50;
const BATCH_SIZE: usize = 100;

/// The destinations of routes and of FDB entries.
type Destinations = (BTreeSet<String>, BTreeSet<String>);

/// While the response is invalid, the routes to all peers remain. Nodes that have invalid data, or
/// none, can lose theirs, but get no wrong ones. With valid responses the daemon recovers.
pub fn invalid_responses_remove_no_route() -> Result {
    const NODES: usize = 10;
    let valid = ApiResponse::Nodes(valid_nodes(NODES));
    let (_fabric, api_server, member) = start(&valid)?;
    let expected = expected_destinations(NODES, |_| 0);
    wait_for_destinations(&member, &expected)?;
    let underlay_routes = || {
        sh(
            member.node.space(),
            "ip route show default; ip route show 192.0.1.0/24",
        )
    };
    let underlay_routes_before = underlay_routes()?;
    for (name, response, keeps_all) in invalid_responses(NODES) {
        api_server.respond_with(response);
        wait::until(TIMEOUT, "list request", || {
            ensure!(api_server.request_counts().pages > 0, "{name}");
            Ok(())
        })?;
        for _ in 0..4 {
            std::thread::sleep(Duration::from_millis(250));
            let now = destinations(&member)?;
            ensure!(
                !keeps_all || now == expected,
                "{name}: lost destinations: {now:?}"
            );
            ensure!(
                now.0.is_subset(&expected.0) && now.1.is_subset(&expected.1),
                "{name}: wrong destinations: {now:?}"
            );
            let now = underlay_routes()?;
            ensure!(now == underlay_routes_before, "{name}: {now}");
        }
        member.pid().context(name)?;
        api_server.respond_with(valid.clone());
        let start = Instant::now();
        wait_for_watch(&api_server, &member).context(name)?;
        wait_for_destinations(&member, &expected).context(name)?;
        println!(
            "{name}: recovered {:.1} s after the next valid response",
            start.elapsed().as_secs_f64()
        );
    }
    member.wait_for("readiness", |status| {
        status["ready"] == true || status["problems"] == json!([])
    })?;
    Ok(())
}

/// Invalid responses, and whether the routes to all peers must remain.
fn invalid_responses(nodes: usize) -> Vec<(&'static str, ApiResponse, bool)> {
    let body = |text: &str| ApiResponse::Body(text.to_owned());
    let without = |key: &str| {
        let mut nodes = valid_nodes(nodes);
        for node in nodes.values_mut() {
            node.as_object_mut().unwrap().remove(key);
        }
        ApiResponse::Nodes(nodes)
    };
    let mut wrong_types = valid_nodes(nodes);
    wrong_types.get_mut("node-3").unwrap()["spec"] =
        json!({"podCIDR": 5, "podCIDRs": {"a": [null]}});
    let mut wrong_addresses = valid_nodes(nodes);
    wrong_addresses.extend([
        node(1, "198.18.0.1", "0.0.0.0/0"),
        node(2, "198.18.0.2", "192.0.1.0/24"),
        node(3, "127.0.0.1", "10.32.3.0/24"),
        node(4, "192.0.1.11", "10.32.4.0/24"),
        node(5, "10.32.5.5", "10.32.5.0/24"),
        node(6, "224.0.0.1,0.0.0.0", "10.32.6.0/24"),
        node(7, "198.18.0.7", "10.32.0.0/16"),
        node(8, "198.18.0.8", "10.32.0.128/25"),
        node(0, "192.0.1.11", "0.0.0.0/0"),
    ]);
    vec![
        ("no response", ApiResponse::Hang, true),
        ("status 500", ApiResponse::Status(500), true),
        ("status 403", ApiResponse::Status(403), true),
        ("HTML", body("<html>Bad Gateway</html>"), true),
        (
            "truncated JSON",
            body("{\"kind\":\"NodeList\",\"items\":[{\"metadata\":"),
            true,
        ),
        (
            "another kind",
            body("{\"kind\":\"Status\",\"code\":200}"),
            true,
        ),
        ("wrong types", ApiResponse::Nodes(wrong_types), true),
        ("an empty list", ApiResponse::Nodes(BTreeMap::new()), true),
        ("Nodes without spec", without("spec"), false),
        ("Nodes without metadata", without("metadata"), false),
        (
            "wrong addresses",
            ApiResponse::Nodes(wrong_addresses),
            false,
        ),
    ]
}

/// As for kubectl, a proxy of the host's services is not used for the networks in `NO_PROXY`.
pub fn no_proxy_excludes_the_api_server() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let nodes = ApiResponse::Nodes(valid_nodes(1));
    let (api_server, mut member) = FakeApiServer::with_member(&fabric, "node-0", 11, nodes)?;
    member.start_by(&[
        "env",
        "HTTP_PROXY=http://192.0.1.1:3128",
        "HTTPS_PROXY=not a URL",
        "NO_PROXY=example.com,192.0.1.0/24",
    ])?;
    wait_for_watch(&api_server, &member)
}

/// The endpoints of 200 Nodes change, 5,000 times per second in total. The daemon combines the
/// updates into few passes.
pub fn five_thousand_updates_per_second_are_applied() -> Result {
    const NODES: usize = 200;
    let seconds = crate::chaos::seconds(2);
    let (_fabric, api_server, member) = start(&ApiResponse::Nodes(valid_nodes(NODES)))?;
    wait_for_destinations(&member, &expected_destinations(NODES, |_| 0))?;
    wait_for_watch(&api_server, &member)?;
    let passes = |member: &Member| -> Result<u64> {
        let status = member.wait_for("a response", |_| true)?;
        Ok(status["passes"].as_u64().unwrap_or_default())
    };
    let start = Instant::now();
    let (passes_before, memory) = (passes(&member)?, member.peak_memory()?);
    let mut sent = 0;
    for batch in 1..=u32::try_from(seconds)? * BATCHES_PER_SECOND {
        let updates =
            (sent..sent + BATCH_SIZE).map(|n| valid_node(n % (NODES - 1) + 1, n / (NODES - 1) % 2));
        api_server.update_nodes(updates.collect());
        sent += BATCH_SIZE;
        let due = Duration::from_secs(1) * batch / BATCHES_PER_SECOND;
        std::thread::sleep(due.saturating_sub(start.elapsed()));
    }
    let last = (1..NODES).map(|number| valid_node(number, number % 2));
    api_server.update_nodes(last.collect());
    let expected = expected_destinations(NODES, |number| number % 2);
    let duration = wait_for_destinations(&member, &expected)?;
    let passes = passes(&member)? - passes_before;
    let elapsed = start.elapsed().as_secs() + 1;
    println!(
        "{sent} updates in {seconds} s: {passes} passes, the last update applied after {} ms, memory {memory:.1} MB before, {:.1} MB peak",
        duration.as_millis(),
        member.peak_memory()?,
    );
    // New input and kernel events each cause at most one pass in 50 ms.
    ensure!(passes <= 40 * elapsed, "{passes} passes in {elapsed} s");
    ensure!(
        member.peak_memory()? < memory + 20.0,
        "{:.1} MB",
        member.peak_memory()?
    );
    Ok(())
}

fn start(response: &ApiResponse) -> Result<(Fabric, FakeApiServer, Member)> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let (api_server, mut member) =
        FakeApiServer::with_member(&fabric, "node-0", 11, response.clone())?;
    member.start()?;
    Ok((fabric, api_server, member))
}

fn valid_nodes(count: usize) -> BTreeMap<String, Value> {
    (0..count).map(|number| valid_node(number, 0)).collect()
}

/// A Node with one of two possible endpoints.
fn valid_node(number: usize, endpoint: usize) -> (String, Value) {
    let endpoint = match number {
        0 => "192.0.1.11".to_owned(),
        _ => format!("198.{}.0.{number}", 18 + endpoint),
    };
    node(number, &endpoint, &format!("10.32.{number}.0/24"))
}

fn node(number: usize, endpoint: &str, cidr: &str) -> (String, Value) {
    kubernetes::node(&format!("node-{number}"), endpoint, cidr)
}

/// The destinations for the Nodes of [`valid_node`], where `endpoint` returns the endpoint of each.
fn expected_destinations(nodes: usize, endpoint: impl Fn(usize) -> usize) -> Destinations {
    let routes = (1..nodes).map(|number| format!("10.32.{number}.0/24"));
    let fdb = (1..nodes).map(|number| format!("198.{}.0.{number}", 18 + endpoint(number)));
    (routes.collect(), fdb.collect())
}

fn destinations(member: &Member) -> Result<Destinations> {
    let routes = sh(
        member.node.space(),
        "ip route show protocol 176 type unicast | cut -d ' ' -f 1",
    )?;
    let fdb = sh(
        member.node.space(),
        "bridge fdb show dev vxlan.heddle | sed -n 's/.* dst \\([^ ]*\\) .*/\\1/p'",
    )?;
    let set = |text: &str| text.lines().map(str::to_owned).collect();
    Ok((set(&routes), set(&fdb)))
}

fn wait_for_destinations(member: &Member, expected: &Destinations) -> Result<Duration> {
    let start = Instant::now();
    wait::until(BACKLOG_TIMEOUT, "expected routes and FDB entries", || {
        let now = destinations(member)?;
        ensure!(
            now == *expected,
            "{} of {} routes, {} of {} FDB entries",
            now.0.len(),
            expected.0.len(),
            now.1.len(),
            expected.1.len()
        );
        Ok(())
    })
    .with_context(|| member.log())?;
    Ok(start.elapsed())
}

fn wait_for_watch(api_server: &FakeApiServer, member: &Member) -> Result {
    wait::until(TIMEOUT, "watch request", || {
        let watches = api_server.open_watches();
        ensure!(watches == 1, "{watches} watches: {}", member.log());
        Ok(())
    })
}
