//! A call of Docker to the network and IPAM driver.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| docker_driver::fuzzing::docker(bytes));
