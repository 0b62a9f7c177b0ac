//! The time limit of a case, and the list of the slowest cases. The limit only ends a case that hangs: it is no measure of speed.
use std::cmp::Reverse;
use std::fs::OpenOptions;
use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use crate::space::keep;

/// The limit in seconds, instead of [`DEFAULT`].
const VARIABLE: &str = "HEDDLE_TIME_LIMIT";
const DEFAULT: Duration = Duration::from_secs(600);
/// The variable with a file, to which the duration of each case is appended.
pub const DURATIONS: &str = "HEDDLE_DURATIONS";
/// The length of the list of the slowest cases.
const LISTED: usize = 10;

/// The time after which a case fails. A failed case that waits for the user has no limit.
pub fn of_a_case() -> Duration {
    if keep::is_on() {
        return Duration::MAX;
    }
    let seconds = env::var(VARIABLE).ok().and_then(|text| text.parse().ok());
    seconds.map_or(DEFAULT, Duration::from_secs)
}

/// The description of a case that has reached the limit.
pub fn exceeded() -> String {
    let seconds = of_a_case().as_secs();
    format!("it has not ended after {seconds} s ({VARIABLE} sets the limit)")
}

/// Ends the process unless it is dropped within the limit. A thread cannot be ended alone.
#[derive(Debug)]
pub(crate) struct Watchdog {
    _running: Sender<()>,
}

impl Watchdog {
    pub(crate) fn start(case: &str) -> Watchdog {
        let (running, ended) = channel();
        let case = case.to_owned();
        thread::spawn(move || {
            if ended.recv_timeout(of_a_case()) == Err(RecvTimeoutError::Timeout) {
                println!("\ntest {case} ... FAILED: {}", exceeded());
                process::exit(101);
            }
        });
        Watchdog { _running: running }
    }
}

/// The durations of the cases of one run. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Times(Arc<Mutex<Vec<(Duration, String)>>>);

impl Times {
    /// Runs a case and records its duration.
    pub fn measure<T>(&self, name: &str, case: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = case();
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let time = start.elapsed();
        times.push((time, name.to_owned()));
        if let Some(path) = env::var_os(DURATIONS) {
            let file = OpenOptions::new().create(true).append(true).open(path);
            let text = line(time, name) + "\n";
            if let Err(error) = file.and_then(|mut file| file.write_all(text.as_bytes())) {
                eprintln!("{DURATIONS}: {error}");
            }
        }
        result
    }

    /// Prints the slowest cases, if more than one has run.
    pub fn print_slowest(&self) {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if times.len() < 2 {
            return;
        }
        times.sort_by_key(|(time, _)| Reverse(*time));
        println!("slowest cases:");
        for (time, name) in times.iter().take(LISTED) {
            println!("{}", line(*time, name));
        }
    }
}

fn line(time: Duration, name: &str) -> String {
    format!("{:8.1} s  {name}", time.as_secs_f64())
}
