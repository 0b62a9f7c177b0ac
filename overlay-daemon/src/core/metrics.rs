//! Collects the metrics for one scrape, in the OpenMetrics text format. To keep cardinality
//! bounded, there are no per-peer or per-pod series.

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

type Labels = Vec<(&'static str, String)>;

/// Collects metrics from all features. Names get the prefix `heddle_`, and counter names also get
/// the suffix `_total`.
#[derive(Debug)]
pub struct Metrics(Registry);

impl Metrics {
    pub(super) fn new() -> Self {
        Self(Registry::with_prefix("heddle"))
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        let gauge = Gauge::<i64>::default();
        gauge.set(saturate(value));
        self.add(name, help, gauge);
    }

    /// Adds a gauge for each combination of label values. The values of a repeated combination are
    /// summed.
    pub fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
        values: impl IntoIterator<Item = ([&'a str; N], usize)>,
    ) {
        let family = Family::<Labels, Gauge>::default();
        for (key, value) in values {
            let labels = labels.into_iter().zip(key.map(str::to_owned)).collect();
            family.get_or_create(&labels).inc_by(saturate(value));
        }
        self.add(name, help, family);
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        let counter = Counter::<u64>::default();
        counter.inc_by(value);
        self.add(name, help, counter);
    }

    /// Adds a counter for each value of a label.
    pub fn counters(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl ToString, u64)>,
    ) {
        let family = Family::<Labels, Counter>::default();
        for (key, value) in values {
            let labels = vec![(label, key.to_string())];
            family.get_or_create(&labels).inc_by(value);
        }
        self.add(name, help, family);
    }

    /// Adds two counters with the label `direction`.
    pub fn counters_by_direction(&mut self, name: &str, help: &str, sent: u64, received: u64) {
        let values = [("sent", sent), ("received", received)];
        self.counters(name, help, "direction", values);
    }

    /// Adds a metric that the feature updates itself, such as a histogram.
    pub fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(name, help, metric);
    }

    pub(super) fn into_text(self) -> String {
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut text, &self.0);
        text
    }
}

/// Converts a gauge value, using `i64::MAX` if it doesn't fit.
fn saturate(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}
