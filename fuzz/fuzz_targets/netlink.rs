//! Replies of the kernel.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    netlink::fuzzing::datagram(bytes, foreign_rules::fuzzing::payload);
});
