//! `heddle policy preview`: the recorded connections whose verdict would change.
//!
//! Only refusals exit with 1, so that a pipeline can distinguish them from errors.
//!
//! The *basis* of a preview describes the records that it has used. Its `problems` say why the
//! result is not valid for the whole cluster, and its `gaps` what the records lack. The
//! `decisive_gaps` are those gaps that can hide a refusal.

use std::collections::BTreeMap;
use std::path::Path;

use cli_common::manifests::{self, read_each};
use cli_common::options;
use cli_common::output::{Failure, Result, exit_code, print_error, wrapped_line};
use flows::{Flow, MIN_PERIOD, Preview, Proposal};
use itertools::Itertools;
use node_api::config::Config;

use super::records;
use crate::cli::flows::table_of;

const STANDARD_INPUT: &str = "-";

/// Evaluates the recorded connections against the proposed policies. Fails if the preview is
/// incomplete and found no refusal.
pub async fn preview(options: options::Preview, config: &Config) -> Result {
    let proposal = read_proposal(&options)?;
    let objects = records::objects(config).await?;
    proposal.check(&objects).map_err(Failure::invalid_input)?;
    let (pods, listing) = records::traffic(config, options.period).await?;
    let preview = Preview::new(&proposal, &objects, &pods, &listing);
    options
        .format
        .print(&preview, text)
        .map_err(Failure::into_unavailable)?;
    let refuses_nothing = preview.refused.is_empty();
    let basis = &preview.basis;
    let incompleteness = basis.problems.first().or(basis.decisive_gaps.first());
    if refuses_nothing && let Some(problem) = incompleteness {
        return Err(Failure::unavailable(format!(
            "the preview is incomplete: {problem}"
        )));
    }
    Ok(exit_code(refuses_nothing))
}

/// The policies to apply and to delete, from the files and names in the options.
fn read_proposal(options: &options::Preview) -> Result<Proposal> {
    let paths = options.filename.iter().chain(&options.delete);
    let uses_of_stdin = paths
        .filter(|path| *path == Path::new(STANDARD_INPUT))
        .count();
    if uses_of_stdin > 1 {
        return Err(Failure::invalid_input(
            "the standard input can be read only once: name \"-\" once",
        ));
    }
    let mut proposal = Proposal {
        min_period: options.min_period.unwrap_or(MIN_PERIOD),
        ..Proposal::default()
    };
    let mut skipped = Vec::new();
    let files_to_apply = read_each(&options.filename, options.recursive, |bytes| {
        manifests::read(bytes, &options.namespace)
    })?;
    for contents in files_to_apply {
        for policy in contents.policies {
            proposal.apply(policy);
        }
        proposal.new_namespaces.extend(contents.namespaces);
        skipped.extend(contents.skipped);
    }
    let names_to_delete = read_each(&options.delete, options.recursive, |bytes| {
        manifests::names(bytes, &options.namespace)
    })?;
    proposal.deleted.extend(names_to_delete.concat());
    for name in &options.delete_policy {
        let full_name = if name.contains('/') {
            name.clone()
        } else {
            format!("{}/{name}", options.namespace)
        };
        proposal.deleted.insert(full_name);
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

/// The proposal, the flows whose verdict would change, a summary, and what is missing from the
/// records.
fn text(preview: &Preview, columns: usize) -> String {
    let Preview {
        applied,
        deleted,
        flows,
        warnings,
        basis,
        ..
    } = preview;
    let line = |head: &str, text: &str| wrapped_line(columns, head, text);
    let mut text = String::new();
    if !applied.is_empty() {
        text += &line("apply:  ", &applied.join(", "));
    }
    if !deleted.is_empty() {
        text += &line("delete: ", &deleted.join(", "));
    }
    text += &changed_flows(preview, columns);

    let refused = preview.refused.len();
    let allowed = preview.allowed.len();
    let period = basis.period();
    let summary = format!(
        "newly refused: {refused}, newly allowed: {allowed}; flows recorded {period}: {flows}"
    );
    text.push('\n');
    text += &line("", &summary);
    for problem in &basis.problems {
        text += &line("BAD  ", problem);
    }
    for gap in &basis.gaps {
        let label = if basis.decisive_gaps.contains(gap) {
            "BAD  "
        } else {
            "note "
        };
        text += &line(label, gap);
    }
    for warning in warnings {
        text += &line("note ", warning);
    }
    text
}

/// Renders a table of the flows that would be refused. Flows that would be allowed get one table
/// per reason for their current refusal.
fn changed_flows(preview: &Preview, columns: usize) -> String {
    let mut text = String::new();
    if !preview.refused.is_empty() {
        let flows = preview
            .refused
            .iter()
            .map(|change| change.flow.clone())
            .collect_vec();
        text += &format!("\nwould be refused:\n{}", table_of(&flows, columns));
    }
    let mut by_reason: BTreeMap<String, Vec<Flow>> = BTreeMap::new();
    for change in &preview.allowed {
        let reason = change.current_reason.to_string();
        by_reason
            .entry(reason)
            .or_default()
            .push(change.flow.clone());
    }
    for (reason, flows) in by_reason {
        let heading = format!("would be allowed, and are refused at present ({reason}):");
        text.push('\n');
        text += &wrapped_line(columns, "", &heading);
        text += &table_of(&flows, columns);
    }
    text
}
