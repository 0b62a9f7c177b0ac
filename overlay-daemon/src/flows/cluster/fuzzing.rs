//! The body of the fuzz target for the exchange between nodes.

use futures_util::FutureExt;
use jiff::SignedDuration;

use super::messages::{self, Greeting, PeerRequest, Quota};

/// Decodes `bytes` as each kind of message. Only panics matter, so the results are dropped. Any
/// response that decodes must be safe to merge with another node's, whatever its times and counts.
pub fn flow_report(bytes: &[u8]) {
    let _ = messages::receive::<Greeting>(&mut &*bytes).now_or_never();
    let _ = messages::receive::<PeerRequest>(&mut &*bytes).now_or_never();
    let report = messages::receive_report(&mut &*bytes, &Quota::new(usize::MAX)).now_or_never();
    if let Some(Ok(report)) = report {
        let mut other = report.clone();
        other.coverage.node = "n1".into();
        other.shift(SignedDuration::from_secs(1));
        drop(::flows::merge(vec![report, other]));
    }
}
