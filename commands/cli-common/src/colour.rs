//! Colours status words such as `ok` and `down`. Colour is added after the text has been escaped
//! and wrapped.

use std::env;
use std::io::{self, IsTerminal};

use itertools::Itertools;

/// Parameters for the SGR control sequence (ECMA-48).
const GREEN: u8 = 32;
const YELLOW: u8 = 33;
const RED: u8 = 31;
/// Separates the cells of a table.
const GAP: &str = "  ";

/// Whether stdout is a colour terminal and the user has not disabled colours (no-color.org).
pub fn is_wanted() -> bool {
    let is_refused = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_dumb = env::var_os("TERM").is_some_and(|name| name == "dumb");
    io::stdout().is_terminal() && !is_refused && !is_dumb
}

/// Colours the label at the start of a line or, if there is none, each cell that is just a state.
pub fn highlight(line: &str) -> String {
    if let Some((label, rest)) = line.split_once(' ')
        && let Some(colour) = colour_of_label(label)
    {
        return format!("{} {rest}", paint(label, colour));
    }
    let mut cells = line
        .split(GAP)
        .map(|cell| match colour_of_state(cell.trim()) {
            Some(colour) => paint(cell, colour),
            None => cell.to_owned(),
        });
    cells.join(GAP)
}

/// The colour for a severity label (see [`crate::output::label`]), or `None` for any other word.
fn colour_of_label(label: &str) -> Option<u8> {
    match label {
        "ok" => Some(GREEN),
        "note" => Some(YELLOW),
        "BAD" => Some(RED),
        _ => None,
    }
}

/// The colour for a node, peer or session state, or `None` for any other text.
fn colour_of_state(state: &str) -> Option<u8> {
    match state {
        "established" | "ready" | "up" => Some(GREEN),
        "probing" | "waiting" | "suspect" => Some(YELLOW),
        "unreachable" | "down" | "failed" | "not ready" | "no response" => Some(RED),
        _ => None,
    }
}

fn paint(text: &str, colour: u8) -> String {
    format!("\u{1b}[{colour}m{text}\u{1b}[0m")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_labels_and_cells_with_a_state_are_coloured() {
        assert_eq!(
            highlight("BAD  n2 is down"),
            "\u{1b}[31mBAD\u{1b}[0m  n2 is down"
        );
        assert_eq!(highlight("n2  ready  2"), "n2  \u{1b}[32mready\u{1b}[0m  2");
        assert_eq!(highlight("the link is down, ok"), "the link is down, ok");
    }
}
