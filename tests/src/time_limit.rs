//! The time limit of a case. It only ends a case that hangs, and is no measure of speed.
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{env, process, thread};

use crate::space::keep;

/// The limit in seconds, instead of [`DEFAULT`].
const VARIABLE: &str = "HEDDLE_TIME_LIMIT";
const DEFAULT: Duration = Duration::from_secs(600);

/// The time after which a case fails. A failed case that waits for the user has no limit.
fn of_a_case() -> Duration {
    if keep::is_on() {
        return Duration::MAX;
    }
    let seconds = env::var(VARIABLE).ok().and_then(|text| text.parse().ok());
    seconds.map_or(DEFAULT, Duration::from_secs)
}

/// The description of a case that has reached the limit.
fn exceeded() -> String {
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
