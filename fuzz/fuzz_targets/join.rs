//! The messages between a new node and the issuer of its token.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| overlay_daemon::fuzzing::join(bytes));
