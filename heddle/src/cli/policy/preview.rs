//! `heddle policy preview`: the recorded connections whose verdict would change.
//!
//! Only refusals have the exit code 1, so that a pipeline can tell them from errors.

use std::collections::BTreeMap;
use std::path::Path;

use cli_common::manifests::{self, read_each};
use cli_common::options;
use cli_common::output::{Failure, Result, exit_code, print_error, wrapped};
use flows::{Flow, MIN_PERIOD, Preview, Proposal};
use itertools::Itertools;
use node_api::config::Config;

use super::records;
use crate::cli::flows::table_of;

const STANDARD_INPUT: &str = "-";

pub async fn preview(options: options::Preview, config: &Config) -> Result {
    let proposal = proposal(&options)?;
    let objects = records::objects(config).await?;
    proposal.check(&objects).map_err(Failure::invalid_input)?;
    let (pods, listing) = records::traffic(config, options.period).await?;
    let preview = Preview::new(&proposal, &objects, &pods, &listing);
    options
        .format
        .print(&preview, text)
        .map_err(Failure::into_unavailable)?;
    match preview
        .basis
        .problems
        .first()
        .or(preview.basis.decisive_gaps.first())
    {
        Some(problem) if preview.refused.is_empty() => Err(Failure::unavailable(format!(
            "the preview is incomplete: {problem}"
        ))),
        _ => Ok(exit_code(preview.refused.is_empty())),
    }
}

fn proposal(options: &options::Preview) -> Result<Proposal> {
    let paths = options.filename.iter().chain(&options.delete);
    if paths
        .filter(|path| *path == Path::new(STANDARD_INPUT))
        .count()
        > 1
    {
        return Err(Failure::invalid_input(
            "the standard input can be read only once: name \"-\" once",
        ));
    }
    let mut proposal = Proposal {
        min_period: options.min_period.unwrap_or(MIN_PERIOD),
        ..Proposal::default()
    };
    let mut skipped = Vec::new();
    for contents in read_each(&options.filename, options.recursive, |bytes| {
        manifests::read(bytes, &options.namespace)
    })? {
        for policy in contents.policies {
            proposal.apply(policy);
        }
        proposal.new_namespaces.extend(contents.namespaces);
        skipped.extend(contents.skipped);
    }
    proposal.deleted.extend(
        read_each(&options.delete, options.recursive, |bytes| {
            manifests::names(bytes, &options.namespace)
        })?
        .concat(),
    );
    for name in &options.delete_policy {
        let namespace = (!name.contains('/')).then_some(&options.namespace);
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

fn text(preview: &Preview, columns: usize) -> String {
    let Preview {
        applied,
        deleted,
        refused,
        allowed,
        flows,
        warnings,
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
    text.extend(basis.gaps.iter().map(|gap| {
        line(
            if basis.decisive_gaps.contains(gap) {
                "BAD  "
            } else {
                "note "
            },
            gap,
        )
    }));
    text.extend(warnings.iter().map(|warning| line("note ", warning)));
    text
}
