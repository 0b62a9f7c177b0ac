//! Collects the findings of all hosts, and merges identical ones. A finding is a *problem* if its
//! severity is `Error`, and a *note* if it is `Warning`.

use std::cmp::Reverse;

use cli_common::output::{counted, label};
use itertools::Itertools;
use node_api::Severity;
use serde::Deserialize;

use crate::Destination;

/// The maximum number of hosts listed for one finding.
const LISTED_HOSTS: usize = 10;

/// The result of one check, made either by `heddle doctor --json` or by the run itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Finding {
    pub check: String,
    #[serde(rename = "verdict")]
    pub severity: Severity,
    pub text: String,
    pub remedy: Option<String>,
}

/// The notes and problems, each with the hosts that have it.
#[derive(Debug, Default)]
pub struct Findings(Vec<(Finding, Vec<Destination>)>);

impl Finding {
    pub fn new(severity: Severity, check: &str, text: String) -> Self {
        Self {
            check: check.to_owned(),
            severity,
            text,
            remedy: None,
        }
    }

    /// Turns a problem with the path to one of these nodes into a note. A finding's text begins
    /// with its subject.
    pub fn excusing(mut self, nodes: &[String]) -> Self {
        let subject = self.text.split_once(": ").map(|(subject, _)| subject);
        if self.check == "paths" && nodes.iter().any(|node| Some(node.as_str()) == subject) {
            self.severity = self.severity.min(Severity::Warning);
        }
        self
    }
}

impl Findings {
    pub fn add(&mut self, host: &Destination, finding: Finding) {
        if finding.severity == Severity::Ok {
            return;
        }
        match self.0.iter_mut().find(|(known, _)| *known == finding) {
            Some((_, hosts)) if hosts.contains(host) => {}
            Some((_, hosts)) => hosts.push(host.clone()),
            None => self.0.push((finding, vec![host.clone()])),
        }
    }

    pub fn count(&self, severity: Severity) -> usize {
        let all = self.0.iter();
        all.filter(|(it, _)| it.severity == severity).count()
    }

    /// The hosts and the text of each finding. Problems come before notes. Within each group,
    /// `doctor`'s order is kept, because it lists causes before their effects.
    pub fn entries(&self) -> impl Iterator<Item = (String, String)> {
        let sorted = self.0.iter().sorted_by_key(|(it, _)| Reverse(it.severity));
        sorted.map(|(finding, hosts)| {
            let Finding { check, text, .. } = finding;
            let mut text = format!("{} {check}: {text}", label(finding.severity));
            if let Some(remedy) = &finding.remedy {
                text += &format!("\n-> {remedy}");
            }
            (base::short_list(hosts, LISTED_HOSTS), text)
        })
    }

    pub fn summary(&self) -> String {
        let problems = counted(self.count(Severity::Error), "problem");
        let notes = counted(self.count(Severity::Warning), "note");
        format!("found {problems} and {notes}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_findings_are_merged_and_problems_come_first() {
        let mut findings = Findings::default();
        for (host, severity, text) in [
            ("a", Severity::Ok, "fine"),
            ("a", Severity::Warning, "odd"),
            ("b", Severity::Warning, "odd"),
            ("b", Severity::Error, "broken"),
        ] {
            let finding = Finding::new(severity, "kernel", text.into());
            findings.add(&host.parse().unwrap(), finding);
        }
        let lines = findings
            .entries()
            .map(|(hosts, text)| format!("{hosts}: {text}"));
        let expected = ["b: BAD kernel: broken", "a, b: note kernel: odd"];
        assert_eq!(lines.collect_vec(), expected);
        assert_eq!(findings.summary(), "found 1 problem and 1 note");
    }

    #[test]
    fn only_the_path_to_an_absent_node_is_excused() {
        for (check, text, expected) in [
            ("paths", "n2: down", Severity::Warning),
            ("paths", "n3: down", Severity::Error),
            ("encryption", "n2: no key", Severity::Error),
        ] {
            let finding = Finding::new(Severity::Error, check, text.to_owned());
            assert_eq!(finding.excusing(&["n2".into()]).severity, expected);
        }
    }
}
