//! The messages with which nodes exchange their flows.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| overlay_daemon::fuzzing::flow_report(bytes));
