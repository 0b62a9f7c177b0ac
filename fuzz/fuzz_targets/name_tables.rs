//! Datagrams with the names of a peer.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| names::fuzzing::datagram(bytes));
