//! Delays the frames between hosts and their switches. Not every kernel has netem, so a thread
//! copies the frames from one tap device to another, holding each one back.
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use lab::inspect::sh;
use lab::{Result, Space};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tun_rs::{DeviceBuilder, Layer, SyncDevice};

const MAX_FRAME: usize = 2048;

/// The delayed links between hosts and switches. They stop passing frames when this is dropped.
pub struct DelayedLines {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result>>,
}

impl DelayedLines {
    /// Inserts a delay between each port and its switch. `ports[0]` belongs to switch 1, and so on.
    pub fn insert(fabric: &Space, ports: &[String], delay: Duration) -> Result<Self> {
        // The two tap devices of each link are adjacent in this list.
        let mut taps = Vec::new();
        for (port, n) in ports.iter().zip(1..) {
            for name in [format!("near{n}"), format!("far{n}")] {
                let tap = DeviceBuilder::new().name(name).layer(Layer::L2);
                taps.push(fabric.run(|| tap.build_sync())?);
            }
            let script = format!(
                "ip link add line{n} up type bridge; ip link set {port} master line{n}
                ip link set near{n} up master line{n}; ip link set far{n} up master sw{n}"
            );
            sh(fabric, &script)?;
        }
        let is_stopped = Arc::new(AtomicBool::new(false));
        let flag = is_stopped.clone();
        let thread = Some(thread::spawn(move || relay(&taps, delay, &flag)));
        Ok(Self { is_stopped, thread })
    }
}

impl Drop for DelayedLines {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(Ok(Err(error))) = self.thread.take().map(JoinHandle::join) {
            eprintln!("the delayed lines have failed: {error:#}");
        }
    }
}

fn relay(taps: &[SyncDevice], delay: Duration, is_stopped: &AtomicBool) -> Result {
    let mut queue: VecDeque<(Instant, &SyncDevice, Vec<u8>)> = VecDeque::new();
    let mut polled: Vec<_> = taps
        .iter()
        .map(|tap| PollFd::new(tap.as_fd(), PollFlags::POLLIN))
        .collect();
    while !is_stopped.load(Ordering::Relaxed) {
        let pause = match queue.front() {
            Some((due, tap, frame)) if *due <= Instant::now() => {
                tap.send(frame)?;
                queue.pop_front();
                continue;
            }
            // Round up, because poll(2) takes whole milliseconds.
            Some((due, ..)) => *due + Duration::from_millis(1) - Instant::now(),
            None => delay,
        };
        poll(&mut polled, PollTimeout::try_from(pause)?)?;
        for (index, entry) in polled.iter().enumerate() {
            if entry.any() == Some(true) {
                let mut frame = vec![0; MAX_FRAME];
                let length = taps[index].recv(&mut frame)?;
                frame.truncate(length);
                queue.push_back((Instant::now() + delay, &taps[index ^ 1], frame));
            }
        }
    }
    Ok(())
}
