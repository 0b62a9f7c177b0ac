//! The page with all figures, by section, and the runs that they are from.
use super::CHART;
use crate::origin::Origin;
use crate::output::{self, markdown};
use crate::results::{Results, StoredRow};
use crate::{goals, stored_sections};

/// Smaller ratios are printed as 0.99 or less.
const BEHIND: f64 = 0.995;
const INTRODUCTION: &str = "# Benchmarks in detail

`make bench` writes this page from [latest.json](latest.json). The [summary](README.md) has the main figures, and
[performance.md](../performance.md) describes the method.
";

pub fn page(results: &Results) -> String {
    let mut parts = vec![INTRODUCTION.to_owned(), runs(results)];
    let missing = not_measured(results);
    if !missing.is_empty() {
        parts.push(format!("## Not measured\n\n- {}\n", missing.join("\n- ")));
    }
    let goals = results
        .rows
        .iter()
        .filter_map(|stored| goals::cells(&stored.row));
    parts.push(format!("## Goals\n\n{}", markdown(goals::HEADER, goals)));
    let behind = results
        .rows
        .iter()
        .filter(|stored| stored.row.ratio_peer.is_some_and(|ratio| ratio < BEHIND));
    parts.push(format!("## Where Heddle is behind\n\n{}", table(behind)));

    parts.push(format!(
        "## All figures\n\n![How many times better Heddle is than its peers]({CHART})\n"
    ));
    for rows in by_section(results) {
        parts.push(section(results, rows));
    }
    parts.join("\n")
}

/// The rows of each section that has any.
fn by_section(results: &Results) -> impl Iterator<Item = &[StoredRow]> {
    results
        .rows
        .chunk_by(|one, next| one.section == next.section)
}

fn runs(results: &Results) -> String {
    let mut runs: Vec<(&Origin, Vec<&str>)> = Vec::new();
    for rows in by_section(results) {
        let StoredRow {
            section, origin, ..
        } = &rows[0];
        match runs.iter_mut().find(|(known, _)| *known == origin) {
            Some((_, sections)) => sections.push(section),
            None => runs.push((origin, vec![section])),
        }
    }
    let rows = runs.into_iter().map(|(origin, sections)| {
        [
            origin.date.clone(),
            origin.commit.clone(),
            origin.machine.clone(),
            sections.join(", "),
        ]
    });
    format!(
        "## Runs\n\n{}",
        markdown(["date", "commit", "machine", "sections"], rows)
    )
}

fn not_measured(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for section in stored_sections() {
        let skipped = results
            .notes
            .get(section)
            .map_or(&[][..], |notes| &notes.skipped);
        if skipped.is_empty() && !results.has_figures_of(section) {
            lines.push(format!("the section `{section}`"));
        }
        for reason in skipped {
            // Several sections can lack the same program.
            if !lines.contains(reason) {
                lines.push(reason.clone());
            }
        }
    }
    lines
}

/// The figures and plots of the section with these rows.
fn section(results: &Results, rows: &[StoredRow]) -> String {
    let StoredRow {
        section, origin, ..
    } = &rows[0];
    let mut text = format!(
        "### {section}\n\nCommit {}, {}.\n\n{}",
        origin.commit,
        origin.date,
        table(rows)
    );
    if let Some(notes) = results.notes.get(section) {
        for plot in &notes.plots {
            text += &format!("\n![{}]({}.svg)\n", plot.title, plot.file);
        }
    }
    text
}

fn table<'a>(rows: impl IntoIterator<Item = &'a StoredRow>) -> String {
    let cells = rows.into_iter().map(|stored| output::cells(&stored.row));
    markdown(output::HEADER, cells)
}
