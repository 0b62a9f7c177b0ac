//! The number of requests to etcd, for the metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct RequestLabels {
    result: &'static str,
}

/// Request counters by result. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct RequestCounts(pub Family<RequestLabels, Counter>);

impl RequestCounts {
    pub fn count(&self, is_ok: bool) {
        let result = if is_ok { "ok" } else { "failed" };
        self.0.get_or_create(&RequestLabels { result }).inc();
    }
}
