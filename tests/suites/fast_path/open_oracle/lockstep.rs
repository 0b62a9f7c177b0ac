//! Performs an action on both twins at once, so that each is the other's positive control.
//!
//! If both twins wait for a packet, the action soon ends as timed out. If only one waits, it gets
//! far more time than a busy machine needs. Load can therefore cut an action short, but it cannot
//! make the twins differ.
use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::Result;

use super::in_parallel;

/// How long both twins wait for a packet that reaches neither.
const SILENCE: Duration = Duration::from_millis(40);
/// How long a twin may lag behind the other.
const HANG: Duration = Duration::from_secs(8);

pub type Outcome<T> = std::result::Result<T, ErrorKind>;

/// Returns the outcome of `action`, or fails if it differs between the twins.
pub fn compare<I: Send, T: Debug + PartialEq + Send>(
    twins: [I; 2],
    action: impl Fn(I, &Patience) -> io::Result<T> + Sync,
) -> Result<Outcome<T>> {
    let patience = Patience::default();
    let act = |twin| Ok(action(twin, &patience).map_err(|error| error.kind()));
    let mut outcomes = in_parallel(twins, act)?;
    if patience.is_exhausted.into_inner() {
        return Ok(Err(ErrorKind::TimedOut));
    }
    let (fast, slow) = (outcomes.remove(1), outcomes.remove(0));
    ensure!(
        slow == fast,
        "{slow:?} without the fast path, but {fast:?} with it"
    );
    Ok(slow)
}

#[derive(Default)]
pub struct Patience {
    /// The number of twins that have waited for longer than [`SILENCE`].
    silent_twins: AtomicUsize,
    is_exhausted: AtomicBool,
}

impl Patience {
    /// Repeats `attempt` while it fails with `WouldBlock`. The waiting time is the sum of the
    /// requested sleeps, so it excludes the time that the thread waits for a CPU.
    pub fn until<T>(&self, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut waited = Duration::ZERO;
        let mut is_silent = false;
        while waited < HANG && !self.is_exhausted.load(SeqCst) {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => {
                    self.silent_twins.fetch_sub(is_silent.into(), SeqCst);
                    return result;
                }
            }
            if waited >= SILENCE && !is_silent {
                is_silent = true;
                if self.silent_twins.fetch_add(1, SeqCst) == 1 {
                    self.is_exhausted.store(true, SeqCst);
                    break;
                }
            }
            let pause = (waited / 2).clamp(Duration::from_millis(1), SILENCE);
            sleep(pause);
            waited += pause;
        }
        Err(ErrorKind::TimedOut.into())
    }
}
