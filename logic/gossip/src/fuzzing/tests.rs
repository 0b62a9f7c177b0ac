//! Runs the fuzz targets with proptest.

#[path = "../../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    datagram datagram, 256;
    state state, 128;
}
