//! A request of netavark to the driver for podman.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cni::fuzzing::netavark(bytes));
