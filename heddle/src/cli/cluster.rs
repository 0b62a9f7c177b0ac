//! `heddle cluster status` and `heddle cluster check`: the state of all nodes as a table, and the paths between them that lose packets.

use std::fmt::Write;

use cli_common::output::{Format, Result, exit_code, table, wrapped};
use diagnosis::cluster::{Connectivity, Node, check as evaluate, nodes};
use itertools::Itertools;
use node_api::config::Config;

use super::status::{established_of, readiness, request};

/// `heddle cluster status`.
pub async fn status(config: &Config, format: Format) -> Result {
    let nodes = nodes(&request(config).await?, config.probe_port).await?;
    format.print(&nodes[..], text)?;
    let is_good = |node: &Node| {
        let summary = node.summary.as_ref();
        summary.is_some_and(|summary| summary.ready && summary.established == summary.peers)
    };
    Ok(exit_code(nodes.iter().all(is_good)))
}

/// `heddle cluster check`.
pub async fn check(config: &Config, format: Format) -> Result {
    let status = request(config).await?;
    let nodes = nodes(&status, config.probe_port).await?;
    let connectivity = evaluate(&status, config, &nodes);
    format.print(&connectivity, check_text)?;
    Ok(exit_code(connectivity.problems.is_empty()))
}

pub fn check_text(connectivity: &Connectivity, columns: usize) -> String {
    let Connectivity {
        nodes,
        paths,
        problems,
    } = connectivity;
    if problems.is_empty() {
        let line = format!("packets arrive on all {paths} paths between {nodes} nodes");
        return wrapped(columns, "ok  ", &line) + "\n";
    }
    let mut text = String::new();
    for problem in problems {
        let [from, to] = [&problem.from, &problem.to].map(|names| names.join(", "));
        let ends = match from.is_empty() {
            true => to,
            false => format!("{from} -> {to} {}", problem.families.iter().join(", ")),
        };
        let line = format!("{ends}: {}", problem.cause);
        let _ = writeln!(text, "{}", wrapped(columns, "BAD ", &line));
        let _ = writeln!(text, "{}", wrapped(columns, "    -> ", &problem.remedy));
    }
    text
}

pub fn text(nodes: &[Node], columns: usize) -> String {
    let header = ["NODE", "STATE", "PEERS", "VERSION"].map(str::to_owned);
    let rows = nodes.iter().map(row);
    let mut text = table(columns, &[header].into_iter().chain(rows).collect_vec());
    for node in nodes {
        let head = format!("{}: ", node.name);
        let mut line = |value: &str| {
            let _ = writeln!(text, "{}", wrapped(columns, &head, value));
        };
        let Some(summary) = &node.summary else {
            line("its daemon does not respond: run heddle status there");
            continue;
        };
        summary.problem.iter().for_each(|problem| line(problem));
        if !summary.unreachable.is_empty() {
            // Another node could send contradictory numbers.
            let listed = summary
                .established
                .saturating_add(summary.unreachable.len());
            let left_out = summary.peers.saturating_sub(listed);
            let more = match left_out {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let names = summary.unreachable.join(", ");
            line(&format!("does not reach {names}{more}"));
        }
    }
    text
}

fn row(node: &Node) -> [String; 4] {
    let (state, peers, version) = match &node.summary {
        None => ("no response", "-".into(), "-".into()),
        Some(summary) => (
            readiness(summary.ready),
            established_of(summary.established, summary.peers),
            summary.version.clone(),
        ),
    };
    [node.name.clone(), state.to_owned(), peers, version]
}
