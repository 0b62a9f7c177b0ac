//! A DNS message, and the host's `resolv.conf` and `hosts`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| overlay_daemon::fuzzing::dns(bytes));
