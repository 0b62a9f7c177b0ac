//! Tests of the compiler through its interface.

mod cluster_oracle;
mod cluster_properties;
mod cost;
mod equivalence;
mod fixtures;
mod impossible;
mod isolation;
mod mirror;
mod oracle;
mod properties;
mod revocation;
mod semantics;
mod sharing;
mod truth_tables;
mod unknown_labels;
mod unlisted;
mod world;
