//! Ends a run by printing the findings of `heddle doctor` on all hosts, and the state of all nodes.

use std::thread;
use std::time::{Duration, Instant};

use itertools::Itertools;
use node_api::Severity;

use crate::findings::{Finding, Findings};
use crate::fleet::Fleet;
use crate::host::Host;
use crate::survey::SurveyedHost;
use crate::terminal::report;

/// The longest time to wait for problems to disappear. `doctor` reports any packet drops of the
/// last ten seconds, so it can still fail shortly after a successful change.
const MAX_SETTLING: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Prints the findings, and returns true if none of them is a problem. While there are problems, it
/// repeats the checks for up to `patience`, but no longer than [`MAX_SETTLING`].
pub fn print(fleet: &mut Fleet, patience: Duration) -> bool {
    let deadline = Instant::now() + patience.min(MAX_SETTLING);
    let witness = fleet
        .surveys
        .iter()
        .position(|it| it.facts.daemon.is_some());
    let absent = absent_nodes(&fleet.surveys);
    loop {
        let examined = fleet.on_each("examine it", |index, host, survey| {
            Ok(examine(host, survey, witness == Some(index)))
        });
        let mut findings = Findings::default();
        let mut tables = Vec::new();
        for (survey, (found, table)) in fleet.surveys.iter().zip(examined.unwrap_or_default()) {
            tables.extend(table.map(|table| (&survey.name, table)));
            for finding in found {
                findings.add(&survey.name, finding.excusing(&absent));
            }
        }
        let is_healthy = findings.count(Severity::Error) == 0;
        if !is_healthy && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        for (host, table) in tables {
            report(host, &table);
        }
        for (hosts, text) in findings.entries() {
            report(&hosts, &text);
        }
        report(&"doctor", &findings.summary());
        return is_healthy;
    }
}

/// The nodes that the run does not list, and that no listed host reaches. They may be off on purpose.
fn absent_nodes(surveys: &[SurveyedHost]) -> Vec<String> {
    let daemons = || surveys.iter().filter_map(|it| it.facts.daemon.as_ref());
    let is_absent = |node: &&String| {
        surveys.iter().all(|it| it.facts.node != **node)
            && daemons().all(|daemon| !daemon.reached_peers.contains(node))
    };
    let peers = daemons().flat_map(|daemon| &daemon.peers);
    peers.unique().filter(is_absent).cloned().collect()
}

/// Returns a host's findings. With `is_witness`, which is set for only one host, also returns the
/// output of `heddle cluster status`, so that the operator notices any unlisted nodes.
fn examine(
    host: &mut Host,
    survey: &SurveyedHost,
    is_witness: bool,
) -> (Vec<Finding>, Option<String>) {
    let mut findings = notes(host, survey);
    let installed = survey.facts.installed.as_ref();
    let Some(binary) = installed.filter(|_| survey.has_joined() && host.shell.is_open()) else {
        return (findings, None);
    };
    match host.findings(&binary.path) {
        Ok(found) => findings.extend(found),
        Err(cause) => findings.push(Finding::new(Severity::Error, "doctor", cause.to_string())),
    }
    if !is_witness {
        return (findings, None);
    }
    let reply = host.cluster_status(&binary.path).ok();
    if reply.as_ref().is_none_or(|reply| reply.code != 0) {
        let text = "not all nodes are ready and connected: run `heddle doctor` on them, or `heddle forget NODE` for one that is gone for good";
        // `doctor` reports the problems of the listed hosts. The others may be off on purpose.
        findings.push(Finding::new(Severity::Warning, "cluster", text.to_owned()));
    }
    (findings, reply.map(|reply| reply.text))
}

/// Warnings from the run's own checks, which `doctor` does not cover.
fn notes(host: &Host, survey: &SurveyedHost) -> Vec<Finding> {
    let note = |check, text: &str| Finding::new(Severity::Warning, check, text.to_owned());
    let facts = &survey.facts;
    let skipped = survey.differences.skipped_runtimes.iter();
    let mut notes: Vec<_> = skipped.map(|text| note("networks", text)).collect();
    if facts.runtimes.as_ref().is_some_and(Vec::is_empty) {
        notes.push(note(
            "runtimes",
            "there is no container runtime: install Docker or podman, and run this command again",
        ));
    }
    if let Some(installed) = facts
        .installed
        .as_ref()
        .filter(|it| !host.is_in_path(&it.path))
    {
        let text = format!(
            "root's PATH lacks the binary, so use {} instead of heddle in all commands (for sudo, see secure_path in /etc/sudoers)",
            installed.path
        );
        notes.push(note("path", &text));
    }
    notes
}
