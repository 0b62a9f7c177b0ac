//! `heddle doctor`: the findings as lines of text.

use std::fmt::Write;

use cli_common::output::{Format, Result, exit_code, label, print, wrapped};
use diagnosis::client;
use diagnosis::doctor::{self, Finding};
use node_api::Severity;
use node_api::config::Config;

pub async fn run(config: &Config, fix: bool, format: Format) -> Result {
    let status = client::get(&config.run_dir, "/status").await;
    let mut findings = doctor::examine(config, status)?;
    if fix {
        for sysctl in doctor::fix(config, &findings)? {
            if format.is_text() {
                print(&format!("set {sysctl}"))?;
            }
        }
        let status = client::get(&config.run_dir, "/status").await;
        findings = doctor::examine(config, status)?;
    }
    format.print(&findings[..], text)?;
    let mut findings = findings.iter();
    Ok(exit_code(
        findings.all(|finding| finding.severity != Severity::Error),
    ))
}

pub fn text(findings: &[Finding], columns: usize) -> String {
    let mut text = String::new();
    for finding in findings {
        let head = format!("{:<4} {:<10} ", label(finding.severity), finding.check);
        let _ = writeln!(text, "{}", wrapped(columns, &head, &finding.text));
        if let Some(remedy) = &finding.remedy {
            let _ = writeln!(
                text,
                "{}",
                wrapped(columns, &format!("{:<16}-> ", ""), remedy)
            );
        }
    }
    text
}
