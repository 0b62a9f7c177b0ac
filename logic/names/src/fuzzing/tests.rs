//! Runs the fuzz target with proptest.

#[path = "../../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    name_tables datagram, 512;
}
