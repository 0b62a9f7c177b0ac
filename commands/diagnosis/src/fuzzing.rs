//! Parsers of the output of other programs must not panic. For the tests of this crate and for `fuzz/`.

#[cfg(test)]
mod tests;

use crate::trace;

/// kube-proxy's virtual servers in `/proc/net/ip_vs`.
pub fn services(bytes: &[u8]) {
    trace::parse_ipvs(&String::from_utf8_lossy(bytes));
}
