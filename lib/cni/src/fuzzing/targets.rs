//! Runs the fuzz target `netavark` with proptest.

#[path = "../../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use runner::{Change, changed, corpus, targets};

targets! {
    netavark crate::fuzzing::netavark, 2000;
}
