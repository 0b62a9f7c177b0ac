//! What `heddle init` and `heddle join` print when their work is done: the result, then the
//! warnings, then the next steps.

use cli_common::output::{Result, UNLIMITED_COLUMNS, print, terminal_columns, wrapped};
use itertools::Itertools;

/// The indent for a command that the operator may copy. A line with this indent is never wrapped.
pub const COMMAND_INDENT: &str = "    ";

/// The output in its three sections. Each entry has one or more lines. Piped output isn't wrapped,
/// because scripts search it, so write fixed texts to fit in 80 columns.
#[derive(Debug, Default)]
pub struct Summary {
    pub result: Vec<String>,
    pub warnings: Vec<String>,
    pub next_steps: Vec<String>,
}

impl Summary {
    pub fn print(&self) -> Result<()> {
        let text = self.text(terminal_columns().unwrap_or(UNLIMITED_COLUMNS));
        if text.is_empty() {
            return Ok(());
        }
        print(&text)
    }

    /// The sections that have entries, separated by empty lines.
    fn text(&self, columns: usize) -> String {
        [&self.result, &self.warnings, &self.next_steps]
            .into_iter()
            .filter(|section| !section.is_empty())
            .map(|section| {
                let lines = section.iter().flat_map(|entry| entry.lines());
                lines.map(|line| fitted(line, columns)).join("\n")
            })
            .join("\n\n")
    }
}

/// Wraps a line, and keeps its indentation.
fn fitted(line: &str, columns: usize) -> String {
    if line.starts_with(COMMAND_INDENT) {
        return line.to_owned();
    }
    let text = line.trim_start();
    let indent = " ".repeat(line.len() - text.len());
    wrapped(columns, &indent, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_in_order_and_only_commands_exceed_the_width() {
        let summary = Summary {
            next_steps: vec!["next: start it".into()],
            warnings: vec![
                "warning: a port is closed\n  Open it with this rule:\n    nft insert rule inet a b"
                    .into(),
            ],
            result: vec!["n1 is ready".into()],
        };
        assert_eq!(
            summary.text(20),
            "n1 is ready\n\n\
             warning: a port is\nclosed\n  Open it with this\n  rule:\n    nft insert rule inet a b\n\n\
             next: start it"
        );
    }
}
