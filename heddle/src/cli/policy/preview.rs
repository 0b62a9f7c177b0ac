//! `heddle policy preview`: the recorded connections whose verdict would change.
//!
//! Only refusals have the exit code 1, so that a pipeline can tell them from errors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use flows::{Flow, Preview, Proposal};
use heddle::manifests;
use itertools::Itertools;
use model::config::Config;

use super::records;
use crate::cli::flows::table_of;
use crate::cli::output::{Failure, Format, Result, exit_code, print_error, wrapped};
use crate::cli::period::Period;

const STANDARD_INPUT: &str = "-";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("changes").required(true).multiple(true)))]
pub struct PreviewArgs {
    /// A YAML or JSON file with policies to add or replace; "-" is the standard input
    #[arg(short, long, value_name = "FILE", group = "changes")]
    filename: Vec<PathBuf>,
    /// Such a file with policies to delete
    #[arg(long, value_name = "FILE", group = "changes")]
    delete: Vec<PathBuf>,
    /// A policy to delete, as [NAMESPACE/]NAME or ClusterNetworkPolicy/NAME
    #[arg(long, value_name = "NAME", group = "changes")]
    delete_policy: Vec<String>,
    /// The namespace of policies that name none
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    period: Period,
    #[command(flatten)]
    format: Format,
}

impl PreviewArgs {
    pub async fn run(self, config: &Config) -> Result {
        let proposal = self.proposal()?;
        let objects = records::objects(config).await?;
        proposal.check(&objects).map_err(Failure::invalid_input)?;
        let (pods, listing) = records::traffic(config, self.period).await?;
        let preview = Preview::new(&proposal, &objects, &pods, &listing);
        self.format
            .print(&preview, text)
            .map_err(Failure::into_unavailable)?;
        match preview.basis.problems.first() {
            Some(problem) if preview.refused.is_empty() => Err(Failure::unavailable(format!(
                "the preview is incomplete: {problem}"
            ))),
            _ => Ok(exit_code(preview.refused.is_empty())),
        }
    }

    fn proposal(&self) -> Result<Proposal> {
        let paths = self.filename.iter().chain(&self.delete);
        if paths
            .filter(|path| *path == Path::new(STANDARD_INPUT))
            .count()
            > 1
        {
            return Err(Failure::invalid_input(
                "the standard input can be read only once: name \"-\" once",
            ));
        }
        let mut proposal = Proposal::default();
        let mut skipped = Vec::new();
        for path in &self.filename {
            let contents = read(path, |bytes| manifests::read(bytes, &self.namespace))?;
            for policy in contents.policies {
                proposal.apply(policy);
            }
            proposal.new_namespaces.extend(contents.namespaces);
            skipped.extend(contents.skipped);
        }
        for path in &self.delete {
            proposal.deleted.extend(read(path, |bytes| {
                manifests::names(bytes, &self.namespace)
            })?);
        }
        for name in &self.delete_policy {
            let namespace = (!name.contains('/')).then_some(&self.namespace);
            proposal
                .deleted
                .insert(namespace.into_iter().chain([name]).join("/"));
        }
        if !skipped.is_empty() {
            print_error(&format!(
                "note: only policies are previewed; skipped: {}",
                skipped.join(", ")
            ));
        }
        if proposal.applied.is_empty() && proposal.deleted.is_empty() {
            return Err(Failure::invalid_input(
                "the input contains no NetworkPolicy and no ClusterNetworkPolicy: pass a file with one",
            ));
        }
        Ok(proposal)
    }
}

fn read<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> std::result::Result<T, manifests::Error>,
) -> Result<T> {
    let result = manifests::load(path).and_then(|bytes| parse(&bytes));
    result.map_err(|error| match path.to_str() {
        Some(STANDARD_INPUT) => Failure::invalid_input(format!("the standard input: {error}")),
        _ => Failure::invalid_input(format!("{}: {error}", path.display())),
    })
}

fn text(preview: &Preview, columns: usize) -> String {
    let Preview {
        applied,
        deleted,
        refused,
        allowed,
        flows,
        basis,
    } = preview;
    let line = |head: &str, text: &str| wrapped(columns, head, text) + "\n";
    let mut text = String::new();
    for (head, names) in [("apply:  ", applied), ("delete: ", deleted)] {
        text.extend((!names.is_empty()).then(|| line(head, &names.join(", "))));
    }
    if !refused.is_empty() {
        let flows = refused
            .iter()
            .map(|change| change.flow.clone())
            .collect_vec();
        text += &format!("\nwould be refused:\n{}", table_of(&flows, columns));
    }
    let mut by_reason: BTreeMap<String, Vec<Flow>> = BTreeMap::new();
    for change in allowed {
        by_reason
            .entry(change.current_reason.to_string())
            .or_default()
            .push(change.flow.clone());
    }
    for (reason, flows) in by_reason {
        let heading = line(
            "",
            &format!("would be allowed, and are refused at present ({reason}):"),
        );
        text += &format!("\n{heading}{}", table_of(&flows, columns));
    }
    let (refused, allowed, period) = (refused.len(), allowed.len(), basis.period());
    text.push('\n');
    text += &line(
        "",
        &format!(
            "newly refused: {refused}, newly allowed: {allowed}; flows recorded {period}: {flows}"
        ),
    );
    text.extend(basis.problems.iter().map(|problem| line("BAD  ", problem)));
    text.extend(basis.gaps.iter().map(|gap| line("note ", gap)));
    text
}
