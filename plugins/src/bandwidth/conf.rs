//! The `bandwidth` configuration: rates and bursts in bits, from the plugin's own keys and from the
//! runtime.

use cni::{Call, Error, Result};
use netlink::tc::TokenBucket;
use serde::Deserialize;

/// The default `latency` in milliseconds, same as the reference plugin's.
const DEFAULT_LATENCY: u64 = 25;
/// The default burst, in milliseconds of traffic at the configured rate.
const DEFAULT_BURST: u64 = 10;
/// Lower bound for the default burst, in bytes: the largest packet before segmentation (GSO).
const MIN_DEFAULT_BURST: u64 = 64 * 1024;
/// kubelet and containerd pass a burst of this many bits if none is configured.
const UNSPECIFIED_BURST: u64 = i32::MAX as u64;

/// The validated limits, in bytes.
#[derive(Debug)]
pub struct BandwidthConf {
    /// For packets to the pod.
    pub ingress: Option<TokenBucket>,
    /// For packets from the pod.
    pub egress: Option<TokenBucket>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Keys {
    ingress_rate: Option<u64>,
    ingress_burst: Option<u64>,
    egress_rate: Option<u64>,
    egress_burst: Option<u64>,
    latency: Option<u64>,
}

/// The configured limit for one direction. Missing keys are 0.
#[derive(Clone, Copy, Debug)]
struct Limit {
    /// In bits per second.
    rate: u64,
    /// In bits.
    burst: u64,
}

impl Keys {
    /// Whether any rate or burst is set, even to 0.
    fn has_limits(&self) -> bool {
        let rate = self.ingress_rate.or(self.egress_rate);
        let burst = self.ingress_burst.or(self.egress_burst);
        rate.is_some() || burst.is_some()
    }

    fn ingress(&self) -> Limit {
        Limit {
            rate: self.ingress_rate.unwrap_or_default(),
            burst: self.ingress_burst.unwrap_or_default(),
        }
    }

    fn egress(&self) -> Limit {
        Limit {
            rate: self.egress_rate.unwrap_or_default(),
            burst: self.egress_burst.unwrap_or_default(),
        }
    }
}

impl Limit {
    fn is_absent(self) -> bool {
        self.rate == 0 && self.burst == 0
    }

    fn or(self, fallback: Self) -> Self {
        if self.is_absent() { fallback } else { self }
    }
}

impl BandwidthConf {
    /// Reads and validates the limits. In each direction, the plugin's own keys take precedence
    /// over the runtime's.
    ///
    /// # Errors
    /// Code 7 for a burst without a rate, or a value out of range.
    pub fn of(call: &Call) -> Result<Self> {
        let own: Keys = call.conf.parse()?;
        let runtime: Keys = call.conf.parse_key(&["runtimeConfig", "bandwidth"])?;
        let latency = own.latency.unwrap_or(DEFAULT_LATENCY);
        if !(1..=10_000).contains(&latency) {
            return Err(Error::invalid_value(
                "latency",
                latency,
                "expected 1 to 10000 milliseconds",
            ));
        }
        let ingress = own.ingress().or(runtime.ingress());
        let egress = own.egress().or(runtime.egress());
        Ok(Self {
            ingress: bucket("ingress", ingress, latency)?,
            egress: bucket("egress", egress, latency)?,
        })
    }

    /// The limits that the reference plugin would set. It ignores the runtime's limits entirely if
    /// any are set in its own configuration.
    ///
    /// # Errors
    /// Code 7 for a value of the wrong type.
    pub fn of_reference(call: &Call) -> Result<Self> {
        let mut keys: Keys = call.conf.parse()?;
        if !keys.has_limits() {
            keys = call.conf.parse_key(&["runtimeConfig", "bandwidth"])?;
        }
        Ok(Self {
            ingress: reference_bucket(keys.ingress()),
            egress: reference_bucket(keys.egress()),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.ingress.is_none() && self.egress.is_none()
    }
}

/// Converts a limit and a latency (in milliseconds) to a token bucket (in bytes). Returns `None` if
/// no limit is set.
fn bucket(direction: &str, limit: Limit, latency: u64) -> Result<Option<TokenBucket>> {
    if limit.is_absent() {
        return Ok(None);
    }
    let Limit { rate, burst } = limit;
    if rate < 8 {
        return Err(Error::invalid_config(format!(
            "\"{direction}Burst\" is {burst} and \"{direction}Rate\" is {rate}: set a rate of at least 8 bits per second, or remove both keys"
        )));
    }
    let rate = rate / 8;
    // Use the default if the key is missing (0), or is at least the runtimes' placeholder value.
    let burst = match burst {
        0 | UNSPECIFIED_BURST.. => (rate / 1000 * DEFAULT_BURST).max(MIN_DEFAULT_BURST),
        bits => (bits / 8).max(1),
    };
    // These kernel fields are 32 bits wide. A 4 GiB queue is effectively unlimited.
    let saturated = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
    let queue = rate.saturating_mul(latency) / 1000;
    Ok(Some(TokenBucket {
        rate,
        burst: saturated(burst),
        limit: saturated(queue.saturating_add(burst)),
    }))
}

/// Like [`bucket`], but mimics the reference plugin, which has no default burst or `latency` key
/// and lets its 32-bit limit wrap around.
fn reference_bucket(limit: Limit) -> Option<TokenBucket> {
    if limit.is_absent() {
        return None;
    }
    let rate = limit.rate / 8;
    let burst = u32::try_from(limit.burst / 8).unwrap_or(u32::MAX);
    let queue = u32::try_from(rate.saturating_mul(DEFAULT_LATENCY) / 1000).unwrap_or(u32::MAX);
    Some(TokenBucket {
        rate,
        burst,
        limit: queue.wrapping_add(burst),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unspecified_bursts_get_a_default_that_depends_on_the_rate() {
        assert_eq!(limits(0, 0), None);
        assert_eq!(
            limits(8_000_000, 800_000),
            Some((1_000_000, 100_000, 125_000))
        );
        // As the reference: a CHECK compares the values exactly.
        assert_eq!(
            limits(12_345_678, 80_000),
            Some((1_543_209, 10_000, 48_580))
        );
        for burst in [0, UNSPECIFIED_BURST, u64::MAX] {
            assert_eq!(limits(10_000_000, burst), Some((1_250_000, 65_536, 96_786)));
            assert_eq!(
                limits(1_000_000_000, burst),
                Some((125_000_000, 1_250_000, 4_375_000))
            );
        }
        assert_eq!(
            limits(u64::MAX, 0),
            Some((u64::MAX / 8, u32::MAX, u32::MAX))
        );
    }

    #[test]
    fn burst_without_rate_is_rejected() {
        let message = bucket("egress", Limit { rate: 0, burst: 5 }, 25)
            .err()
            .map(|error| error.msg);
        assert!(message.is_some_and(|message| message.contains("\"egressBurst\" is 5")));
    }

    fn limits(rate: u64, burst: u64) -> Option<(u64, u32, u32)> {
        let bucket = bucket("ingress", Limit { rate, burst }, 25).ok()??;
        Some((bucket.rate, bucket.burst, bucket.limit))
    }
}
