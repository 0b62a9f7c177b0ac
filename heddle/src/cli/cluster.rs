//! `heddle cluster status` and `heddle cluster check`: the state of all nodes as a table, and the
//! paths between them that lose packets.

use std::collections::BTreeMap;

use cli_common::output::{Format, Result, exit_code, readiness, table, wrapped_line};
use diagnosis::cluster::{
    Connectivity, Difference, Node, TooOld, check as evaluate, differences, format_groups, nodes,
    some_of,
};
use itertools::Itertools;
use local_node::api;
use node_api::config::{Config, MembershipKind};

use super::status::established_of;

/// Differing versions and settings don't affect the exit code: they are normal during a rollout.
pub async fn status(config: &Config, format: Format) -> Result {
    let nodes = nodes(&api::status(config).await?, config.probe_port).await?;
    format.print(&nodes[..], |nodes, columns| {
        text(nodes, config.membership, columns)
    })?;
    let is_good = |node: &Node| {
        let summary = node.summary.as_ref();
        summary.is_some_and(|summary| summary.ready && summary.established == summary.peers)
    };
    Ok(exit_code(nodes.iter().all(is_good)))
}

pub async fn check(config: &Config, format: Format) -> Result {
    let status = api::status(config).await?;
    let nodes = nodes(&status, config.probe_port).await?;
    let connectivity = evaluate(&status, config, &nodes);
    format.print(&connectivity, check_text)?;
    Ok(exit_code(connectivity.problems.is_empty()))
}

/// The text of `heddle cluster check`: each problem with its remedy, or one line if there is none.
pub fn check_text(connectivity: &Connectivity, columns: usize) -> String {
    let Connectivity {
        nodes,
        paths,
        problems,
    } = connectivity;
    if problems.is_empty() {
        let line = format!("packets arrive on all {paths} paths between {nodes} nodes");
        return wrapped_line(columns, "ok  ", &line);
    }
    let mut text = String::new();
    for problem in problems {
        let from = problem.from.join(", ");
        let to = problem.to.join(", ");
        // A problem without senders concerns nodes whose paths are unknown; `to` lists them.
        let ends = if from.is_empty() {
            to
        } else {
            format!("{from} -> {to} {}", problem.families.iter().join(", "))
        };
        let line = format!("{ends}: {}", problem.cause);
        text += &wrapped_line(columns, "BAD ", &line);
        text += &wrapped_line(columns, "    -> ", &problem.remedy);
    }
    text
}

/// The text of `heddle cluster status`: a row for each node, the remarks about the nodes, and the
/// versions and settings in which they differ.
pub fn text(nodes: &[Node], membership: MembershipKind, columns: usize) -> String {
    let header = ["NODE", "STATE", "PEERS", "VERSION"].map(str::to_owned);
    let rows = nodes.iter().map(row);
    let mut text = table(columns, &[header].into_iter().chain(rows).collect_vec());
    for node in nodes {
        let head = format!("{}: ", node.name);
        for remark in remarks(node) {
            text += &wrapped_line(columns, &head, &remark);
        }
    }
    for note in mixed_versions(nodes).into_iter().chain(uncompared(nodes)) {
        text += &wrapped_line(columns, "note: ", &note);
    }
    if let Some(too_old) = TooOld::find(nodes.iter().filter_map(Node::name_and_version)) {
        text += &wrapped_line(columns, "warning: ", &too_old.to_string());
        text += &wrapped_line(columns, "  -> ", &TooOld::remedy());
    }
    for difference in differences(nodes) {
        text += &difference_text(&difference, membership, columns);
    }
    text
}

fn mixed_versions(nodes: &[Node]) -> Option<String> {
    let mut nodes_by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in nodes.iter().filter_map(Node::name_and_version) {
        nodes_by_version.entry(version).or_default().push(name);
    }
    (nodes_by_version.len() > 1)
        .then(|| format!("versions differ: {}", format_groups(&nodes_by_version)))
}

/// Names the nodes that respond without their settings.
fn uncompared(nodes: &[Node]) -> Option<String> {
    let names = nodes
        .iter()
        .filter(|node| node.summary.is_some() && node.settings().is_none())
        .map(|node| node.name.as_str())
        .collect_vec();
    (!names.is_empty()).then(|| format!("the settings of {} are unknown", some_of(&names)))
}

/// The values of a setting, and the commands that make them agree. Commands are never wrapped.
fn difference_text(difference: &Difference, membership: MembershipKind, columns: usize) -> String {
    let values = format_groups(&difference.nodes_by_value);
    let line = format!("\"{}\" differs: {values}", difference.key);
    let commands = difference.commands();
    if commands.is_empty() {
        return wrapped_line(columns, "note: ", &line);
    }
    let mut text = wrapped_line(columns, "warning: ", &line);
    if membership == MembershipKind::Kubernetes {
        let remedy =
            "finish the rollout, or restart Heddle's pods, which read the ConfigMap at startup";
        return text + &wrapped_line(columns, "  -> ", remedy);
    }
    for (names, command) in commands {
        text += &wrapped_line(columns, "  -> ", &format!("on {}, run:", names.join(", ")));
        text += &format!("     {command}\n");
    }
    text
}

/// What is wrong with a node: no response, its problem, or the peers that it does not reach.
fn remarks(node: &Node) -> Vec<String> {
    let Some(summary) = &node.summary else {
        return vec!["its daemon does not respond: run heddle status there".to_owned()];
    };
    let mut remarks = Vec::new();
    if let Some(problem) = &summary.problem {
        remarks.push(problem.clone());
    }
    if !summary.unreachable.is_empty() {
        // A summary names only some of the unreachable peers. Saturate, because another node could
        // send inconsistent counts.
        let accounted_for = summary
            .established
            .saturating_add(summary.unreachable.len());
        let more = match summary.peers.saturating_sub(accounted_for) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let names = summary.unreachable.join(", ");
        remarks.push(format!("does not reach {names}{more}"));
    }
    remarks
}

fn row(node: &Node) -> [String; 4] {
    let Some(summary) = &node.summary else {
        return [node.name.as_str(), "no response", "-", "-"].map(str::to_owned);
    };
    [
        node.name.clone(),
        readiness(summary.ready).to_owned(),
        established_of(summary.established, summary.peers),
        summary.version.clone(),
    ]
}
