//! DNS answers to a pod.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| domain_rules::fuzzing::answer(bytes));
