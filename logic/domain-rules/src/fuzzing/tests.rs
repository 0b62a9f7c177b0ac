//! Runs the fuzz target with proptest.

#[path = "../../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    answers answer, 512;
}

#[test]
fn fuzz_corpus_contains_a_valid_answer() {
    assert!(
        corpus("answers")
            .iter()
            .any(|bytes| Answer::parse(bytes).is_some())
    );
}
