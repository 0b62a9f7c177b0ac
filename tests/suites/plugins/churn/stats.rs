//! Counts calls, measures their duration, and records the owner of each address.
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use lab::{Result, soak};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use parking_lot::Mutex;
use serde_json::Value;

/// Shared by all workers.
#[derive(Debug, Default)]
pub struct Stats {
    owners: Mutex<HashMap<String, String>>,
    /// The duration of each ADD, and the processor time that all calls had used when it ended.
    adds: Mutex<Vec<(Duration, Duration)>>,
    dels: AtomicUsize,
    kills: AtomicUsize,
}

impl Stats {
    /// Records a successful ADD. Fails if another pod has one of its addresses.
    pub fn added(&self, pod: &str, result: &Value, duration: Duration) -> Result {
        let mut owners = self.owners.lock();
        for ip in result["ips"].as_array().into_iter().flatten() {
            let address = ip["address"].to_string();
            if let Some(other) = owners.insert(address.clone(), pod.to_owned()) {
                ensure!(
                    other == pod,
                    "{address} was leased to {pod}, but belongs to {other}"
                );
            }
        }
        self.adds.lock().push((duration, processor_time()?));
        Ok(())
    }

    /// Records that a pod's addresses may be released from now on.
    pub fn expect_release(&self, pod: &str) {
        self.owners.lock().retain(|_, owner| owner != pod);
    }

    /// Records a successful DEL of the chain.
    pub fn deleted(&self) {
        self.dels.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a killed call.
    pub fn killed(&self) {
        self.kills.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of successful ADDs.
    pub fn adds(&self) -> usize {
        self.adds.lock().len()
    }

    /// Prints the median duration of an ADD in the first and the last tenth of the test, and the
    /// processor time per pod, which includes all other calls.
    pub fn report(&self, total: Duration) {
        let adds = self.adds.lock();
        let tenth = adds.len() / 10;
        let (first, last) = (&adds[..tenth], &adds[adds.len() - tenth..]);
        let median = |part: &[(Duration, Duration)]| {
            let mut times: Vec<_> = part.iter().map(|(duration, _)| *duration).collect();
            times.sort();
            1e3 * times
                .get(times.len() / 2)
                .map_or(0.0, Duration::as_secs_f64)
        };
        let processor_time_per_pod = |part: &[(Duration, Duration)]| match part {
            [(_, from), .., (_, to)] => 1e3 * (*to - *from).as_secs_f64() / part.len() as f64,
            _ => 0.0,
        };
        soak::print(&format!(
            "{} ADDs, {} DELs and {} kills in {:.0} s; first tenth: ADD {:.1} ms (median), processor {:.1} ms a pod; \
             last tenth: {:.1} ms, {:.1} ms",
            adds.len(),
            self.dels.load(Ordering::Relaxed),
            self.kills.load(Ordering::Relaxed),
            total.as_secs_f64(),
            median(first),
            processor_time_per_pod(first),
            median(last),
            processor_time_per_pod(last),
        ));
    }
}

/// The user and system time of all terminated child processes.
fn processor_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let time = usage.user_time() + usage.system_time();
    Ok(Duration::from_micros(time.num_microseconds().try_into()?))
}
