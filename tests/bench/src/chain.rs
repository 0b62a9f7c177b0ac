//! The plugin chain of a cluster: `bridge`, `portmap` with two ports, `bandwidth` and `firewall`,
//! for one pod at a time and for many concurrent pods.
use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context;
use lab::{Need, Result, conf, wait_for_deletions, with_prev};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::comparison::Comparison;
use crate::parallel::{rate, run_concurrently};
use crate::row::{Findings, Line, Plot, Row};
use crate::side::{Side, SideNode};
use crate::times::MEDIAN;
use crate::{progress, release};

const ROUNDS: usize = 30;
/// The same beside the previous release, where a few percent matter and no side is slow.
const RELEASE_ROUNDS: usize = 300;
/// Most of the chain's DELs wait for an RCU grace period in the kernel, so their median jumps
/// between runs. Two releases are compared by this percentile, which has no such wait.
const UNDELAYED: usize = 5;
/// The number of measurements with concurrent pods.
const BATCHES: usize = 2;
const RELEASE_BATCHES: usize = 61;
const PODS: usize = 60;
const CONCURRENT: usize = 16;
/// The number of host ports of other pods.
const PORTS: [usize; 5] = [0, 10, 200, 1_000, 10_000];
/// The maximum for the reference plugins, which execute several programs for each port.
const REFERENCE_PORTS: usize = 200;

/// The configurations of the plugins for the pod with this number.
fn conflist(number: usize) -> [Value; 4] {
    let ports: Vec<_> = [80, 443]
        .iter()
        .zip(20_000 + 2 * number..)
        .map(|(port, host)| json!({"hostPort": host, "containerPort": port, "protocol": "tcp"}))
        .collect();
    let (speed, burst) = (100_000_000, 1_000_000);
    let limits = json!({"ingressRate": speed, "ingressBurst": burst, "egressRate": speed, "egressBurst": burst});
    [
        conf::bridge(json!({"cniVersion": "1.0.0", "isDefaultGateway": true})),
        of("portmap", json!({"portMappings": ports})),
        of("bandwidth", json!({"bandwidth": limits})),
        of("firewall", json!({})),
    ]
}

fn of(kind: &str, runtime: Value) -> Value {
    json!({"cniVersion": "1.0.0", "name": "lab", "type": kind, "runtimeConfig": runtime})
}

/// Calls ADD of all plugins. Returns the total time and the final result.
fn add(side: &Side, plugins: &[Value], pod: &str) -> Result<(Duration, Value)> {
    let mut sum = Duration::ZERO;
    let mut result = Value::Null;
    for conf in plugins {
        let conf = match result {
            Value::Null => conf.clone(),
            _ => with_prev(conf, &result),
        };
        let (took, output) = side.call("ADD", &conf, pod)?;
        sum += took;
        result = serde_json::from_slice(&output)?;
    }
    Ok((sum, result))
}

/// Calls DEL of all plugins in reverse order with the result of ADD.
fn del(side: &Side, plugins: &[Value], pod: &str, result: &Value) -> Result<Duration> {
    let calls = plugins.iter().rev();
    calls
        .map(|conf| side.timed("DEL", &with_prev(conf, result), pod))
        .sum()
}

pub fn run(sides: &[Side]) -> Result<Findings> {
    let mut findings = Findings::default();
    let mut supported = Vec::new();
    for side in sides {
        match Need::Program("iptables").missing().filter(|_| !side.ours) {
            Some(why) => findings
                .skipped
                .push(format!("the chain of {}: {why}", side.name)),
            None => supported.push(side.clone()),
        }
    }
    let side_nodes: Vec<SideNode> = supported
        .iter()
        .map(Side::on_new_node)
        .collect::<Result<_>>()?;
    findings.rows.extend(one_by_one(&side_nodes)?);
    findings.rows.extend(many(&side_nodes)?);
    findings.extend(ports(&supported)?);
    Ok(findings)
}

fn one_by_one(side_nodes: &[SideNode]) -> Result<Vec<Row>> {
    progress("chain: a pod at a time");
    let conflist = conflist(0);
    let mut comparison = Comparison::default();
    for side_node in side_nodes {
        side_node.plugins.node().pod("pod0")?;
        comparison.add(side_node, |side_node, samples| {
            let (took, result) = add(&side_node.side, &conflist, "pod0")?;
            samples.push("ADD", took);
            samples.push("DEL", del(&side_node.side, &conflist, "pod0", &result)?);
            wait_for_deletions()
        });
    }
    let mut rows = Vec::new();
    let (rounds, del_rank) = if release::is_only_peer() {
        (RELEASE_ROUNDS, UNDELAYED)
    } else {
        (ROUNDS, MEDIAN)
    };
    let mut measure = |id: &str, pod: &str| -> Result {
        comparison.warm_up()?;
        comparison.run(rounds)?;
        for (verb, rank) in [("ADD", MEDIAN), ("DEL", del_rank)] {
            let id = format!("chain.{}{id}", verb.to_lowercase());
            let what = format!("bridge, portmap (2 ports), bandwidth, firewall: {verb} of {pod}");
            rows.extend(comparison.rows(&id, &what, verb, rank));
        }
        Ok(())
    };
    // Heddle deletes its tables with the last pod, so each of these ADDs creates them. The
    // reference plugins keep theirs.
    measure("", "the only pod")?;
    for side_node in side_nodes {
        let node = side_node.plugins.node();
        node.pod("first")?;
        node.run(|| add(&side_node.side, &self::conflist(PODS + 1), "first"))?;
    }
    measure(".second", "a second pod")?;
    if Need::Program("strace").missing().is_none() {
        let programs: Vec<f64> = side_nodes.iter().map(programs).collect::<Result<_>>()?;
        let peers = side_nodes.iter().zip(&programs).skip(1);
        let what = "the chain: programs started, ADD + DEL";
        rows.extend(
            Row::new("chain.programs", what, "count", programs[0])
                .beside(peers.map(|(side_node, count)| (side_node.side.name.as_str(), *count))),
        );
    }
    Ok(rows)
}

fn many(side_nodes: &[SideNode]) -> Result<Vec<Row>> {
    progress("chain: many pods at once");
    let pods: Vec<(String, [Value; 4])> = (0..PODS)
        .map(|number| (format!("many{number}"), conflist(number)))
        .collect();
    let mut comparison = Comparison::default();
    for side_node in side_nodes {
        for (name, _) in &pods {
            side_node.plugins.node().pod(name)?;
        }
        comparison.add(side_node, |side_node, samples| {
            let results = Mutex::new(HashMap::new());
            let adds = run_concurrently(&pods, CONCURRENT, |(name, conflist)| {
                let (_, result) = add(&side_node.side, conflist, name)?;
                let mut results = results.lock();
                results.insert(name.clone(), result);
                Ok(())
            })?;
            samples.push("ADD", adds);
            let results = results.into_inner();
            let dels = run_concurrently(&pods, CONCURRENT, |(name, conflist)| {
                let result = results.get(name).context("ADD returned no result")?;
                del(&side_node.side, conflist, name, result).map(drop)
            })?;
            samples.push("DEL", dels);
            wait_for_deletions()
        });
    }
    let batches = if release::is_only_peer() {
        RELEASE_BATCHES
    } else {
        BATCHES
    };
    comparison.run(batches)?;
    let mut rows = Vec::new();
    for verb in ["ADD", "DEL"] {
        let id = format!("chain.{}.{CONCURRENT}", verb.to_lowercase());
        let what = format!("the chain, {PODS} pods, {CONCURRENT} at a time: {verb}s");
        let times = comparison.rows(&id, &what, verb, MEDIAN);
        rows.extend(times.into_iter().map(|row| rate(row, PODS)));
    }
    Ok(rows)
}

/// The number of programs that all plugins start for one pod.
fn programs(side_node: &SideNode) -> Result<f64> {
    let pod = side_node.plugins.node().pod("counted")?;
    let conflist = conflist(PODS);
    let (mut result, mut programs) = (Value::Null, 0);
    for conf in &conflist {
        let conf = match result {
            Value::Null => conf.clone(),
            _ => with_prev(conf, &result),
        };
        let reply = side_node
            .plugins
            .call("ADD", &conf)
            .pod(&pod)
            .traced()
            .send()?;
        reply.done()?;
        programs += reply.trace.programs();
        result = reply.result()?;
    }
    for conf in conflist.iter().rev() {
        let conf = with_prev(conf, &result);
        let reply = side_node
            .plugins
            .call("DEL", &conf)
            .pod(&pod)
            .traced()
            .send()?;
        reply.done()?;
        programs += reply.trace.programs();
    }
    Ok(programs as f64)
}

/// Adds one host port while another pod has many.
fn ports(sides: &[Side]) -> Result<Findings> {
    let mapping = |host: usize| json!({"hostPort": host, "containerPort": 80, "protocol": "tcp"});
    let bridge = conf::bridge(json!({"cniVersion": "1.0.0", "isDefaultGateway": true}));
    let (mut findings, mut lines) = (Findings::default(), Vec::<Line>::new());
    for ports in PORTS {
        progress(&format!("chain: portmap beside {ports} ports"));
        let supported = sides
            .iter()
            .filter(|side| side.ours || ports <= REFERENCE_PORTS);
        let side_nodes: Vec<SideNode> = supported.map(Side::on_new_node).collect::<Result<_>>()?;
        let mut comparison = Comparison::default();
        for side_node in &side_nodes {
            let node = side_node.plugins.node();
            node.pod("many")?;
            node.pod("one")?;
            let many: Vec<_> = (10_000..10_000 + ports).map(mapping).collect();
            let many = [bridge.clone(), of("portmap", json!({"portMappings": many}))];
            let conf = node.run(|| -> Result<Value> {
                add(&side_node.side, &many, "many")?;
                let (_, result) = add(&side_node.side, &many[..1], "one")?;
                let portmap = of("portmap", json!({"portMappings": [mapping(1)]}));
                Ok(with_prev(&portmap, &result))
            })?;
            comparison.add(side_node, move |side_node, samples| {
                for verb in ["ADD", "DEL"] {
                    samples.push(verb, side_node.side.timed(verb, &conf, "one")?);
                }
                Ok(())
            });
        }
        comparison.warm_up()?;
        comparison.run(ROUNDS)?;
        for verb in ["ADD", "DEL"] {
            let id = format!("chain.portmap.{}.{ports}", verb.to_lowercase());
            let what = format!("portmap of one port beside {ports}: {verb}");
            findings
                .rows
                .extend(comparison.rows(&id, &what, verb, MEDIAN));
        }
        comparison.points(&mut lines, "ADD", ports.max(1) as f64);
    }
    findings.plots.push(Plot {
        file: "ports",
        title: "portmap ADD of one port beside other pods' ports",
        x: "host ports (0 is drawn at 1)",
        y: "ADD, median (ms)",
        lines,
    });
    Ok(findings)
}
