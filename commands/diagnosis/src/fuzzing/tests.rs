//! Runs the fuzz target with proptest.

#[path = "../../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    services services, 256;
}
