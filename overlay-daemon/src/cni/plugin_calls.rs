//! Collects plugin call statistics. Each plugin call appends a line to a file that the daemon
//! reads.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use async_util::ticks;
use cni::files;
use nix::fcntl::OFlag;
use node_api::config::Config;
use node_host::run_files;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use tracing::warn;

const READ_INTERVAL: Duration = Duration::from_secs(5);
/// A plugin that opened the file before it was replaced finishes its line within this time.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// The most bytes to read from the file, enough for tens of thousands of calls.
const MAX_FILE_SIZE: u64 = 1 << 20;
const COMMANDS: [&str; 5] = ["ADD", "DEL", "CHECK", "GC", "STATUS"];
const RESULTS: [&str; 2] = ["ok", "error"];
/// Limits that guard against corrupt lines. Both are well above what the real plugins need.
const MAX_PLUGINS: usize = 64;
const MAX_NAME_LENGTH: usize = 32;
/// Upper bounds in seconds: ADD takes milliseconds, or seconds if it waits for a lock.
const BUCKETS: [f64; 10] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.5, 10.0];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CallLabels {
    plugin: String,
    command: String,
    result: String,
}

/// Histograms of call durations in seconds. Clones share their content.
#[derive(Clone, Debug)]
pub struct CallDurations(pub Family<CallLabels, Histogram, fn() -> Histogram>);

impl Default for CallDurations {
    fn default() -> Self {
        Self(Family::new_with_constructor(|| Histogram::new(BUCKETS)))
    }
}

/// Reads the file periodically. There are no statistics until the file can be created.
pub async fn run(config: Config, durations: CallDurations) -> Infallible {
    let file = config.run_dir.join(run_files::CNI_CALLS);
    if let Err(error) = create(&file) {
        warn!(file = %file.display(), %error, "cannot create the file for plugin calls: there are no statistics until it exists");
        while create(&file).is_err() {
            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
    let mut counter = CallCounter::new(durations);
    let mut interval = ticks::every(READ_INTERVAL);
    loop {
        interval.tick().await;
        if let Err(error) = count_new_calls(&file, &mut counter).await {
            warn!(file = %file.display(), %error, "cannot read plugin calls");
        }
    }
}

/// Empties the file, and counts the calls that it contained. Creates the file again if it was
/// deleted.
async fn count_new_calls(file: &Path, counter: &mut CallCounter) -> io::Result<()> {
    match fs::metadata(file) {
        Ok(metadata) if metadata.len() == 0 => return Ok(()),
        Ok(_) => {}
        // The file was probably deleted. If the cause is something else, `create` reports it.
        Err(_) => return create(file),
    }
    let old = replace_by_empty(file)?;
    tokio::time::sleep(WRITE_TIMEOUT).await;
    let mut bytes = Vec::new();
    let read = old.take(MAX_FILE_SIZE).read_to_end(&mut bytes);
    // Even after an error, count whatever was read.
    for line in String::from_utf8_lossy(&bytes).lines() {
        counter.count(line);
    }
    read?;
    Ok(())
}

/// Creates the file, unless it exists.
fn create(file: &Path) -> io::Result<()> {
    File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(file)?;
    Ok(())
}

/// Replaces the file with an empty one, and returns the old file. The replacement is a rename, so
/// plugins always find a file.
fn replace_by_empty(file: &Path) -> io::Result<File> {
    let old = File::open(file)?;
    files::replace(file, b"", 0o600, files::Durability::None)?;
    Ok(old)
}

/// Counts calls. The number of distinct labels is capped, because each combination uses memory
/// until the daemon exits.
#[derive(Debug)]
pub(crate) struct CallCounter {
    durations: CallDurations,
    plugins: BTreeSet<String>,
}

impl CallCounter {
    pub(crate) fn new(durations: CallDurations) -> Self {
        Self {
            durations,
            plugins: BTreeSet::new(),
        }
    }

    /// Counts a line of the form `PLUGIN COMMAND RESULT MICROSECONDS`. Other lines are ignored.
    pub(crate) fn count(&mut self, line: &str) {
        // Split into up to five words, so that a line with too many fails the pattern below.
        let words: Vec<&str> = line.splitn(5, ' ').collect();
        let [plugin, command, result, micros] = words[..] else {
            return;
        };
        let Ok(micros) = micros.parse::<u32>() else {
            return;
        };
        if !COMMANDS.contains(&command) || !RESULTS.contains(&result) {
            return;
        }
        let is_registered = self.register_plugin(plugin);
        if !is_registered {
            return;
        }
        let labels = CallLabels {
            plugin: plugin.to_owned(),
            command: command.to_owned(),
            result: result.to_owned(),
        };
        let histogram = self.durations.0.get_or_create(&labels);
        histogram.observe(f64::from(micros) / 1e6);
    }

    /// The number of plugins with a counted call.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn plugins(&self) -> usize {
        self.plugins.len()
    }

    /// Adds a name to the known plugins, unless it is invalid or there are too many. Returns
    /// whether the name is now known.
    fn register_plugin(&mut self, name: &str) -> bool {
        if self.plugins.contains(name) {
            return true;
        }
        let is_valid = name.len() <= MAX_NAME_LENGTH
            && name
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        if !is_valid || self.plugins.len() >= MAX_PLUGINS {
            return false;
        }
        self.plugins.insert(name.to_owned());
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_creation_of_the_file_is_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let run_dir = directory.path().join("missing");
        let config = Config {
            run_dir: run_dir.clone(),
            ..Config::default()
        };
        tokio::spawn(run(config, CallDurations::default()));
        sleep(3 * READ_INTERVAL).await;
        fs::create_dir(&run_dir).unwrap();
        sleep(2 * READ_INTERVAL).await;
        assert!(run_dir.join("cni-calls").is_file());
    }
}
