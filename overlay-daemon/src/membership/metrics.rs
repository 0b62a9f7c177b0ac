//! Metrics for the membership sources. Unused sources report zero.

use super::request_counts::RequestCounts;
use crate::core::{Metrics, State};

pub(super) fn add(state: &State, metrics: &mut Metrics) {
    let gossip = *state.watch::<gossip::Counters>().borrow();
    let help = "Gossip datagrams by direction";
    metrics.counters_by_direction(
        "gossip_datagrams",
        help,
        gossip.sent_datagrams,
        gossip.received_datagrams,
    );
    let help = "Bytes of gossip datagrams without UDP and IP headers";
    metrics.counters_by_direction(
        "gossip_bytes",
        help,
        gossip.sent_bytes,
        gossip.received_bytes,
    );
    let rejected = [
        ("wrong_key", gossip.wrong_key),
        ("replay", gossip.replay),
        ("version", gossip.version),
        ("malformed", gossip.malformed),
        ("duplicate_name", gossip.duplicate_name),
        ("wrong_sender", gossip.wrong_sender),
    ];
    metrics.counters(
        "gossip_rejected",
        "Rejected gossip datagrams by reason",
        "reason",
        rejected,
    );
    let requests = state.shared::<RequestCounts>().0;
    metrics.add("etcd_requests", "Requests to etcd by result", requests);
}
