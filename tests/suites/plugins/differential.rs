//! The same sequences of calls to Debian's reference plugins and to Heddle's must give the same
//! results, errors and leases. The suite `parity` compares whole attachments.
mod host_local;
mod node_pair;
mod normalize;
mod protocol;

use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::HeddleCni,
        Need::Reference("bridge"),
        Need::Reference("host-local"),
        Need::Reference("static"),
        Need::Reference("loopback"),
    ];
    cases![
        needs;
        host_local::leases_match,
        host_local::requested_addresses_match,
        host_local::rejects_the_same_configurations,
        host_local::exhausted_ranges_match,
        protocol::supported_versions_match,
        protocol::rejects_the_same_calls,
    ]
}
