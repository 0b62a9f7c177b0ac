//! A datagram with the multicast groups of a peer.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| overlay_daemon::fuzzing::groups(bytes));
