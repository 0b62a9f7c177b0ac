//! Rules for the source tree and the documents. `docs/develop/architecture.md` explains them.
//!
//! Run them with `cargo test --test structure`. With `HEDDLE_WRITE_DOCS=1`, they rewrite outdated
//! generated documents.
#![allow(clippy::panic, clippy::unwrap_used)]

mod chart_rules;
mod ci;
mod commands;
mod crates;
mod exclusions;
mod generated;
mod help;
mod index;
mod key_groups;
mod keys;
mod links;
mod manifests;
mod markdown;
mod paths;
mod ports;
mod privileges;
mod state_files;
mod tree;

/// Names that the guides in `docs/develop` let the reader create.
const EXAMPLES: [&str; 3] = ["allmulti", "blocklist", "my_source"];

fn is_example(text: &str) -> bool {
    EXAMPLES.iter().any(|name| text.contains(name))
}

fn expect_none(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}
