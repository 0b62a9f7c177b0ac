//! Runs the previous release's binaries together with the current build.
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::overlay::{Cluster, Member, Placed, gossip_config};
use lab::probe::{LossMeter, UdpEcho, ping};
use lab::releases::PREVIOUS;
use lab::{Node, Plugins, Result, wait};
use serde_json::{Value, json};

use super::older_pods::attachment_findings;
use super::testbed::TIMEOUT;
use crate::flows::cluster::expect_nodes;
use lab::releases::Programs;

const DATAGRAM_INTERVAL: Duration = Duration::from_millis(5);
const ENCRYPTION: &str = "encryption = \"required\"";

pub fn cluster_is_upgraded_and_returns_without_loss() -> Result {
    upgrade_and_return("", expect_flows_of_all_nodes)
}

pub fn encrypted_cluster_is_upgraded_and_returns_without_loss() -> Result {
    upgrade_and_return(ENCRYPTION, expect_transit_routes)
}

/// `cluster flows` has the flows of both versions.
fn expect_flows_of_all_nodes(members: &[Member]) -> Result {
    members
        .iter()
        .try_for_each(|member| expect_nodes(member, &["n1", "n2", "n3"]).map(drop))
}

/// Checks that n1 has a route to the transit address of each peer.
fn expect_transit_routes(members: &[Member]) -> Result {
    let routes = sh(
        members[0].node.space(),
        "ip -6 route show root fd68:6564:0:1::/64",
    )?;
    ensure!(routes.lines().count() == 2, "{routes}");
    Ok(())
}

/// Node by node, while the pods exchange datagrams. With every mixture of the versions, all peers
/// are established, the node CIDRs stay, pods of the other version pass CHECK, and new pods reach
/// all others. `check_mixture` runs when only n3 has the old version.
fn upgrade_and_return(config: &str, check_mixture: fn(&[Member]) -> Result) -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let new = Programs::current()?;
    let electors = ["192.0.1.11", "192.0.1.12", "192.0.2.13"];
    let mut cluster = Cluster::new(&gossip_config(&electors, config))?;
    cluster
        .members
        .iter()
        .try_for_each(|member| old.install(member))?;
    cluster.start()?;
    cluster.ready()?;
    let cidrs = node_cidrs(&cluster)?;
    let pods = cluster.pods()?;
    let traffic = start_traffic(&pods)?;
    let mut later = cluster
        .members
        .iter()
        .map(|member| member.add_pod("before"))
        .collect::<Result<Vec<_>>>()?;
    for (step, programs) in [("upgrade", &new), ("return", &old)] {
        for index in 0..pods.len() {
            let mut replace = || -> Result {
                let member = &mut cluster.members[index];
                member.stop(false)?;
                programs.install(member)?;
                member.start()?;
                cluster.ready()?;
                ensure!(
                    node_cidrs(&cluster)? == cidrs,
                    "the node CIDRs have changed"
                );
                let member = &cluster.members[index];
                if (step, index) == ("upgrade", 1) {
                    check_mixture(&cluster.members)?;
                }
                let added = member.add_pod(step)?;
                for address in pods.iter().flat_map(|pod| &pod.addresses) {
                    ping(added.pod.space(), *address)?;
                }
                let previous = std::mem::replace(&mut later[index], added);
                previous.pod.cnitool("check", "heddle").ok()?;
                member.delete_pod(&previous.pod)?;
                pods[index].pod.cnitool("check", "heddle").ok()?;
                let findings = attachment_findings(member)?;
                ensure!(
                    findings.iter().all(|finding| finding["verdict"] != "bad"),
                    "{findings:?}"
                );
                Ok(())
            };
            replace().with_context(|| format!("{step} of n{}", index + 1))?;
        }
    }
    for (meter, _echo) in traffic {
        let loss = meter.stop()?;
        ensure!(loss.sent > 0 && loss.lost.is_empty(), "{loss:?}");
    }
    Ok(())
}

fn node_cidrs(cluster: &Cluster) -> Result<Vec<Value>> {
    let members = cluster.members.iter();
    members
        .map(|member| Ok(member.status()?["pod_cidrs"].take()))
        .collect()
}

/// From each pod to the next one, by both address families.
fn start_traffic(pods: &[Placed]) -> Result<Vec<(LossMeter, UdpEcho)>> {
    let mut traffic = Vec::new();
    for (from, to) in pods.iter().zip(pods.iter().cycle().skip(1)) {
        for address in &to.addresses {
            ping(from.pod.space(), *address)?;
            let echo = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
            let meter = LossMeter::start_at(DATAGRAM_INTERVAL, from.pod.space(), echo.address())?;
            traffic.push((meter, echo));
        }
    }
    Ok(traffic)
}

/// With all plugins that create rules or files. Today's plugins also remove everything that those
/// of the release created.
pub fn plugins_check_and_delete_each_others_pods() -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let new = Programs::current()?;
    let node = Node::new("n1")?;
    Plugins::heddle(&node)?;
    let ipam = |number: u8| {
        let subnets = [format!("10.{number}.0.0/24"), format!("fd00:{number}::/64")];
        json!({"type": "host-local", "ranges": subnets.map(|subnet| json!([{"subnet": subnet}]))})
    };
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    let bridge = json!([
        {"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "macspoofchk": true, "ipam": ipam(71)},
        portmap,
        {"type": "firewall", "ingressPolicy": "same-bridge"},
        {"type": "tuning", "sysctl": {"net.core.somaxconn": "500"}, "promisc": true},
        {"type": "bandwidth", "ingressRate": 100_000_000, "egressRate": 100_000_000},
    ]);
    let ptp = json!([{"type": "ptp", "ipMasq": true, "ipam": ipam(72)}, portmap]);
    let ports =
        json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    let pod = node.pod("web")?;
    let call = |verb| {
        pod.cnitool(verb, "net")
            .env("CAP_ARGS", ports.to_string())
            .ok()
    };
    let configure = |plugins: &Value| {
        let list = json!({"cniVersion": "1.0.0", "name": "net", "plugins": plugins});
        node.run(|| fs::write("/etc/cni/net.d/net.conflist", list.to_string()))
    };
    for plugins in [&bridge, &ptp] {
        configure(plugins)?;
        old.install_plugins(&node)?;
        call("add")?;
        new.install_plugins(&node)?;
        let mut extended = plugins.clone();
        extended[0]["sourceCheck"] = true.into();
        configure(&extended)?;
        call("check")?;
        call("del")?;
        wait::until(TIMEOUT, "removal", || {
            let files = sh(
                node.space(),
                "ip -d link; find /var/lib/cni /run -name 'cnitool-*' -o -name '10.*'",
            )?;
            let remains = ruleset(node.space())? + &files;
            ensure!(
                !["cnitool-", ".0.2"]
                    .iter()
                    .any(|name| remains.contains(name)),
                "{remains}"
            );
            Ok(())
        })?;
    }
    for plugins in [&bridge, &ptp] {
        configure(plugins)?;
        new.install_plugins(&node)?;
        call("add")?;
        old.install_plugins(&node)?;
        call("check")?;
        call("del")?;
    }
    Ok(())
}
