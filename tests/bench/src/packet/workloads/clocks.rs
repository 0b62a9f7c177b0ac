//! The CPU time of clients and servers that run in threads of their own.
use std::fs;
use std::time::Duration;

use lab::Result;
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

/// The clocks of this process, and of the threads to which the kernel defers packets under load.
pub struct Clocks(Vec<ClockId>);

impl Clocks {
    pub fn new() -> Result<Self> {
        let mut clocks = vec![ClockId::CLOCK_PROCESS_CPUTIME_ID];
        for entry in fs::read_dir("/proc")? {
            let entry = entry?;
            let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
            if name.starts_with("ksoftirqd/") {
                let pid = entry.file_name().to_string_lossy().parse()?;
                clocks.push(clock_getcpuclockid(Pid::from_raw(pid))?);
            }
        }
        Ok(Self(clocks))
    }

    /// Their sum.
    pub fn now(&self) -> nix::Result<Duration> {
        self.0
            .iter()
            .map(|clock| clock.now().map(Duration::from))
            .sum()
    }
}
