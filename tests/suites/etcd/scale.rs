//! Many nodes that start at the same time, and one node with thousands of peers.
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use lab::etcd::Store;
use lab::inspect::sh;
use lab::overlay::CLUSTER;
use lab::{Daemon, Fabric, Node, Result, find, shipped, soak, wait};
use serde_json::{Value, json};

use crate::etcd::config;

/// etcd accepts up to 128 operations in a transaction.
const KEYS_PER_TRANSACTION: usize = 120;

/// A node with a daemon, but without plugins.
struct Host {
    node: Node,
    daemon: Option<Daemon>,
}

impl Host {
    fn new(fabric: &Fabric, name: &str, switch: u8, host: u8, config: &str) -> Result<Host> {
        let node = Node::new(name)?;
        fabric.join(&node, switch, host)?;
        let text = format!("node_name = \"{name}\"\ncluster_cidrs = {CLUSTER:?}\n{config}\n");
        node.run(|| -> Result {
            fs::create_dir_all("/etc/heddle")?;
            Ok(fs::write("/etc/heddle/heddle.toml", text)?)
        })?;
        Ok(Host { node, daemon: None })
    }

    fn start(&mut self) -> Result {
        let program = find::heddle()?;
        let program = program.to_str().context("the path is not UTF-8")?;
        let start = |words: &[&str]| Daemon::start(self.node.space(), words);
        self.daemon = Some(shipped::start_daemon(
            program,
            &shipped::capabilities(),
            start,
        )?);
        Ok(())
    }

    fn routes(&self) -> Result<usize> {
        let routes = sh(
            self.node.space(),
            "ip -4 route show protocol 176 type unicast",
        )?;
        Ok(routes.lines().count())
    }

    fn get(&self, path: &str) -> Result<String> {
        let socket = "curl -s --unix-socket /run/heddle/heddle.sock";
        sh(self.node.space(), &format!("{socket} http://heddle{path}"))
    }

    fn pod_cidrs(&self) -> Result<Vec<String>> {
        let status: Value = serde_json::from_str(&self.get("/status")?)?;
        Ok(serde_json::from_value(status["pod_cidrs"].clone())?)
    }

    /// Number of requests to etcd since the start.
    fn requests(&self) -> Result<f64> {
        let metrics = self.get("/metrics")?;
        let counts = metrics
            .lines()
            .filter(|line| line.starts_with("heddle_etcd_requests_total"))
            .filter_map(|line| line.rsplit(' ').next());
        Ok(counts
            .map(str::parse::<f64>)
            .sum::<std::result::Result<f64, _>>()?)
    }
}

/// Every node gets its own CIDRs, and knows all others. The number of requests of a node does not
/// depend on the number of nodes.
pub fn many_nodes_join_at_once() -> Result {
    let (count, timeout) = (20, Duration::from_secs(120));
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let store = Store::new(&fabric, 1, None)?;
    let config = config(&store, "node_prefix_v4 = 26\nrouting = \"vxlan\"");
    let hosts = (0..count).map(|index| {
        let host = u8::try_from(11 + index)?;
        Host::new(&fabric, &format!("n{index}"), 1, host, &config)
    });
    let mut hosts = hosts.collect::<Result<Vec<_>>>()?;
    let start = Instant::now();
    hosts.iter_mut().try_for_each(Host::start)?;
    let claims = wait::until(timeout, "claims of all nodes", || {
        let claims = store.claims(0)?;
        ensure!(claims.len() == 2 * count, "{} claims", claims.len());
        Ok(claims)
    })?;
    let claimed_after = start.elapsed().as_secs_f64();
    for host in &hosts {
        wait::until(timeout, "route to each node", || {
            let routes = host.routes()?;
            ensure!(routes == count - 1, "{routes} routes");
            Ok(())
        })?;
    }
    let connected_after = start.elapsed().as_secs_f64();

    let owners: BTreeMap<String, String> = claims.into_iter().collect();
    for host in &hosts {
        let name = host.node.name();
        let cidrs = host.pod_cidrs()?;
        ensure!(cidrs.len() == 2, "{name} has {cidrs:?}");
        for cidr in cidrs {
            let owner = owners.get(&cidr).map(String::as_str);
            ensure!(owner == Some(name), "{name} uses {cidr} of {owner:?}");
        }
    }
    println!(
        "{count} nodes: all have their CIDRs after {claimed_after:.1} s, and all routes after {connected_after:.1} s"
    );
    let requests = hosts.iter().map(Host::requests).sum::<Result<f64>>()? / count as f64;
    println!("{count} nodes: {requests:.1} requests per node to join");
    Ok(())
}

/// A node programs all peers that are registered in etcd.
pub fn thousands_of_peers_are_programmed() -> Result {
    let count = if soak::is_on() { 5_000 } else { 500 };
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let store = Store::new(&fabric, 1, None)?;
    let peers = (0..count).flat_map(|index| {
        let (high, low) = (index >> 8, index & 255);
        let record = json!({"instance": format!("i{index}"), "session": "s", "endpoints": [format!("198.18.{high}.{low}")]});
        let claim = json!({"node": format!("p{index}"), "instance": format!("i{index}")});
        let cidr = index * 8;
        [
            (format!("/heddle/nodes/p{index}"), record),
            (format!("/heddle/claims/10.32.{}.{}/29", cidr >> 8, cidr & 255), claim),
            (format!("/heddle/owners/i{index}"), json!("")),
        ]
    });
    write_keys(&store, &peers.collect::<Vec<_>>())?;

    let config = config(&store, "node_prefix_v4 = 29");
    let mut host = Host::new(&fabric, "n1", 1, 11, &config)?;
    let start = Instant::now();
    host.start()?;
    wait::until(Duration::from_secs(120), "routes to all peers", || {
        let routes = host.routes()?;
        ensure!(routes == count, "{routes} routes");
        Ok(())
    })?;
    let programmed_after = start.elapsed().as_secs_f64();
    let daemon = host.daemon.as_ref().context("not started")?;
    println!(
        "{count} peers: programmed after {programmed_after:.1} s, with {:.1} MB",
        daemon.memory()?
    );
    if soak::is_on() {
        let (before, period) = (daemon.work()?, 60);
        std::thread::sleep(Duration::from_secs(period));
        let after = daemon.work()?;
        println!(
            "{count} peers: {} wake-ups and {:.0} ms of CPU time per minute",
            after.wakeups.saturating_sub(before.wakeups),
            (after.cpu - before.cpu).as_secs_f64() * 1000.0
        );
    }
    Ok(())
}

/// Writes keys through the HTTP gateway.
fn write_keys(store: &Store, keys: &[(String, Value)]) -> Result {
    for keys in keys.chunks(KEYS_PER_TRANSACTION) {
        let puts = keys.iter().map(|(key, value)| {
            let value = BASE64_STANDARD.encode(value.to_string());
            json!({"request_put": {"key": BASE64_STANDARD.encode(key), "value": value}})
        });
        let transaction = json!({"success": puts.collect::<Vec<_>>()});
        let mut post = store.members[0].node.command("curl");
        post.args(["-sf", "http://127.0.0.1:2379/v3/kv/txn", "-d", "@-"]);
        post.stdin(transaction.to_string()).ok()?;
    }
    Ok(())
}
