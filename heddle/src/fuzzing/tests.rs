//! Runs the fuzz targets with proptest.

#[path = "../../../fuzz/proptest.rs"]
mod runner;

use proptest::prelude::*;

use self::runner::{Change, changed, corpus, targets};
use super::*;

targets! {
    docker docker, 256;
    services services, 256;
}

/// A recursive parser would overflow the stack.
#[test]
fn long_sequence_of_chains_is_parsed() {
    let mut text =
        String::from("*nat\n-A KUBE-SERVICES -d 10.96.0.1/32 -p tcp --dport 443 -j KUBE-0\n");
    for n in 0..200_000 {
        text += &format!("-A KUBE-{n} -j KUBE-{}\n", n + 1);
    }
    services(text.as_bytes());
}
