//! `heddle doctor`: the problems and a summary as lines of text.
//!
//! A finding is one result of a check. The output calls a finding with `Severity::Error` a
//! *problem*, and one with `Severity::Warning` a *note*. Only problems affect the exit code.

use std::path::Path;

use cli_common::options::Doctor;
use cli_common::output::{Result, counted, exit_code, label, print, wrapped, wrapped_line};
use diagnosis::doctor::{self, Finding};
use itertools::Itertools;
use local_node::client;
use local_node::first_results::settled_status;
use node_api::Severity;
use node_api::config::Config;

pub async fn run(config: &Config, file: &Path, options: Doctor) -> Result {
    let status = settled_status(&config.run_dir).await;
    let mut findings = doctor::examine(config, status)?;
    if options.fix {
        for sysctl in doctor::fix(config, &findings)? {
            if options.format.is_text() {
                print(&format!("set {sysctl}"))?;
            }
        }
        let status = client::get(&config.run_dir, "/status").await;
        findings = doctor::examine(config, status)?;
    }
    // Ignore errors: the `daemon` check reports a daemon that doesn't respond.
    if let Ok(Some(refusal)) = host_setup::config::reload_refusal(config, file).await {
        findings.push(Finding {
            check: "settings",
            severity: Severity::Warning,
            text: format!(
                "{} has a change that a reload refuses, but the next boot will apply it",
                file.display()
            ),
            remedy: Some(refusal),
            fix: None,
        });
    }
    let text = if options.verbose { verbose_text } else { text };
    options.format.print(&findings[..], text)?;
    Ok(exit_code(count(&findings, Severity::Error) == 0))
}

/// The problems and notes, then the summary.
pub fn text(findings: &[Finding], columns: usize) -> String {
    let shown = findings
        .iter()
        .filter(|finding| finding.severity != Severity::Ok);
    lines(&shown.collect_vec(), columns) + &summary(findings, columns)
}

/// Renders all findings, then the summary. Problems and notes come last, so that they don't scroll
/// off the screen.
pub fn verbose_text(findings: &[Finding], columns: usize) -> String {
    let shown = findings
        .iter()
        .sorted_by_key(|finding| finding.severity != Severity::Ok);
    lines(&shown.collect_vec(), columns) + &summary(findings, columns)
}

/// Renders a line per finding, followed by its remedy.
fn lines(findings: &[&Finding], columns: usize) -> String {
    let width = findings
        .iter()
        .map(|finding| finding.check.len())
        .fold(0, usize::max);
    let mut text = String::new();
    for finding in findings {
        let head = format!("{:<4} {:<width$}  ", label(finding.severity), finding.check);
        text += &wrapped_line(columns, &head, &finding.text);
        if let Some(remedy) = &finding.remedy {
            let arrow = format!("{}-> ", " ".repeat(head.len()));
            text += &wrapped_line(columns, &arrow, remedy);
        }
    }
    text
}

/// The last line, which counts the checks, problems and notes.
fn summary(findings: &[Finding], columns: usize) -> String {
    let checks = counted(
        findings.iter().unique_by(|finding| finding.check).count(),
        "check",
    );
    let problems = count(findings, Severity::Error);
    let notes = count(findings, Severity::Warning);
    if problems + notes == 0 {
        return wrapped_line(columns, "ok   ", &format!("{checks} found no problem"));
    }
    let mut summary = format!(
        "{checks} found {} and {}",
        counted(problems, "problem"),
        counted(notes, "note")
    );
    if problems > 1 {
        summary += "; fix the first problem first, because it may cause the others";
    }
    format!("\n{}\n", wrapped(columns, "", &summary))
}

fn count(findings: &[Finding], severity: Severity) -> usize {
    findings
        .iter()
        .filter(|finding| finding.severity == severity)
        .count()
}
