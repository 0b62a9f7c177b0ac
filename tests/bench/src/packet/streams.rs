//! The rate of TCP streams, and the CPU time that they cost.
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use lab::Result;
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

use super::{TestPath, connect, joined, pin};

/// The duration of a stream in a round, after the same time for warming up.
const DURATION: Duration = Duration::from_millis(60);
/// The size of a write or read, in bytes.
const CHUNK: usize = 128 << 10;

/// What all streams have transferred in the same interval.
pub struct Transfer {
    bytes: u64,
    elapsed: Duration,
    cpu: Duration,
}

/// Shared by the receivers.
#[derive(Default)]
struct Progress {
    bytes: AtomicU64,
    is_over: AtomicBool,
}

impl Transfer {
    /// In Gbit/s.
    pub fn gigabits(&self) -> f64 {
        self.gigabytes() * 8.0 / self.elapsed.as_secs_f64()
    }

    /// In milliseconds.
    pub fn cpu_per_gigabyte(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e3 / self.gigabytes()
    }

    fn gigabytes(&self) -> f64 {
        self.bytes as f64 / 1e9
    }
}

impl TestPath {
    /// Runs `count` concurrent streams.
    pub(super) fn streams(&self, count: usize) -> Result<Transfer> {
        let clocks = Clocks::new()?;
        let listener = self.to.run(|| TcpListener::bind(self.listening()))?;
        let address = self.destination(listener.local_addr()?);
        let progress = Arc::new(Progress::default());
        let (mut sending, mut receiving) = (Vec::new(), Vec::new());
        for _ in 0..count {
            sending.push(self.from.spawn(move || send(address)));
        }
        for _ in 0..count {
            let ((stream, _), progress) = (listener.accept()?, progress.clone());
            receiving.push(self.far_end(move || receive(stream, &progress)));
        }
        let transfer = observe(&progress, &clocks);
        progress.is_over.store(true, Relaxed);
        receiving.into_iter().try_for_each(joined)?;
        for thread in sending {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        transfer
    }
}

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

/// Sends until the other end closes the connection.
fn send(address: SocketAddr) -> Result {
    pin()?;
    let mut stream = connect(address)?;
    let bytes = vec![0; CHUNK];
    while stream.write_all(&bytes).is_ok() {}
    Ok(())
}

fn receive(mut stream: TcpStream, progress: &Progress) -> std::io::Result<()> {
    let mut bytes = vec![0; CHUNK];
    while !progress.is_over.load(Relaxed) {
        match stream.read(&mut bytes)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            length => progress.bytes.fetch_add(length as u64, Relaxed),
        };
    }
    Ok(())
}

/// One interval for all streams: in intervals of their own, the first and the last ones would have the CPU for themselves.
fn observe(progress: &Progress, clocks: &Clocks) -> Result<Transfer> {
    sleep(DURATION);
    let (cpu_before, bytes_before, start) =
        (clocks.now()?, progress.bytes.load(Relaxed), Instant::now());
    sleep(DURATION);
    Ok(Transfer {
        cpu: clocks.now()?.saturating_sub(cpu_before),
        bytes: progress.bytes.load(Relaxed) - bytes_before,
        elapsed: start.elapsed(),
    })
}
