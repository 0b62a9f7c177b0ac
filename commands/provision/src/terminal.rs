//! Prints the progress of a run.

use std::fmt::Display;
use std::io::{self, Write};

use node_api::escape;

/// Prints progress or a host's output to stderr, escaped, with the host's name on each line.
pub fn report(host: &dyn Display, text: &str) {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let text: String = lines
        .map(|line| format!("{host}: {}\n", escape(line.trim_end())))
        .collect();
    // A single write keeps the lines together. Ignore errors, because a closed stderr must not
    // interrupt an upgrade.
    let _ = io::stderr().write_all(text.as_bytes());
}
