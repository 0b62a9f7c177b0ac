//! Fuzzing entry points for this crate's tests and for `fuzz/`. Code that parses other programs'
//! output must not panic.

#[cfg(test)]
mod tests;

use crate::trace;

/// Parses the bytes as `/proc/net/ip_vs`, which lists kube-proxy's virtual servers.
pub fn services(bytes: &[u8]) {
    trace::parse_ipvs(&String::from_utf8_lossy(bytes));
}
