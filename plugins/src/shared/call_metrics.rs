//! Appends one line per plugin call to a file that the daemon reads for its metrics.

use std::env;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// Created by the daemon. Calls are not measured while it does not exist.
const FILE: &str = "/run/heddle/cni-calls";

/// Measures the duration of one plugin call.
#[derive(Debug)]
pub struct Timer {
    command: String,
    start: Instant,
}

impl Timer {
    /// Starts the timer. Returns `None` if the daemon isn't collecting metrics or the command isn't
    /// one that we measure. That covers VERSION, and a missing or invalid command, which the plugin
    /// itself reports.
    pub fn start() -> Option<Self> {
        let command = env::var("CNI_COMMAND").ok()?;
        let is_measured = ["ADD", "DEL", "CHECK", "GC", "STATUS"].contains(&command.as_str());
        // The clock is read only if needed: the first read maps the vDSO, which costs a few
        // microseconds.
        (is_measured && Path::new(FILE).exists()).then(|| Self {
            command,
            start: Instant::now(),
        })
    }

    /// Appends the result to the file. Errors are ignored: a missing metric must not fail the call.
    pub fn stop(self, plugin: &str, is_success: bool) {
        let _ = append(plugin, &self.command, is_success, self.start.elapsed());
    }
}

/// Writes the line with a single `write` in append mode, so that lines of concurrent calls do not
/// interleave.
fn append(
    plugin: &str,
    command: &str,
    is_success: bool,
    duration: Duration,
) -> std::io::Result<()> {
    let result = if is_success { "ok" } else { "error" };
    let line = format!("{plugin} {command} {result} {}\n", duration.as_micros());
    let mut file = cni::in_place::open(Path::new(FILE), OpenOptions::new().append(true))?;
    file.write_all(line.as_bytes())
}
