//! Rules of kube-proxy.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| diagnosis::fuzzing::services(bytes));
