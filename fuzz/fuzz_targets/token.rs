//! The text of a join token.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| overlay_daemon::fuzzing::token(bytes));
