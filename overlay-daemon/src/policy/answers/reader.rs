//! The loop that holds answers. Pods take turns, so a pod that constantly resolves new addresses
//! only delays itself.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::thread::sleep;
use std::time::{Duration, Instant};

use domain_rules::{Reply, Streams};
use tracing::warn;

use super::learner::Learner;
use super::table::HoldLease;
use super::worker::StopSignal;
use crate::nft::HeldPackets;

/// The average interval allowed between one pod's transactions. Every transaction forces the
/// plugins and iptables to retry any write that they are preparing.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// How far a pod may burst ahead of that rate.
const CREDIT: Duration = Duration::from_millis(500);
/// A pod's turn ends with the packet that brings it to this many bytes.
const TURN: usize = 4096;
/// The most bytes held per pod. Further packets are released unread.
const MAX_HELD: usize = 128 << 10;

/// The answers being held for one pod.
#[derive(Default)]
struct PodQueue {
    /// The packets, each with its id in the kernel's queue.
    held: VecDeque<(u32, Vec<u8>)>,
    /// The total size of `held`.
    bytes: usize,
    streams: Streams,
    /// The time up to which the pod has used its rate allowance.
    used_until: Option<Instant>,
}

/// Reads the queued answers until `end` is signalled, releasing each once its addresses are open.
/// Keeps renewing the lease meanwhile.
pub fn hold(mut queue: HeldPackets, lease: &HoldLease, learner: &Learner, end: &StopSignal) {
    let mut pods = BTreeMap::<IpAddr, PodQueue>::new();
    let mut renewal = Instant::now();
    loop {
        let now = Instant::now();
        if now >= renewal {
            lease.renew();
            renewal = now + HoldLease::INTERVAL;
            // Drop a departed pod's state once its packets have been released.
            pods.retain(|pod, waiting| waiting.bytes > 0 || learner.knows(*pod));
        }
        let next = pods
            .values()
            .filter_map(|waiting| waiting.due_in(now))
            .min()
            .map_or(renewal, |delay| now + delay);
        if !end.wait(Some(queue.as_fd()), next) {
            break;
        }
        pause_after_error(run_round(&mut queue, &mut pods, learner));
    }
}

/// Takes new packets from the kernel, and gives a turn to each pod that is due. Packets that cannot
/// be held are released unread.
fn run_round(
    queue: &mut HeldPackets,
    pods: &mut BTreeMap<IpAddr, PodQueue>,
    learner: &Learner,
) -> netlink::Result<()> {
    let mut unread = Vec::new();
    queue.drain(|id, packet| {
        match Reply::parse(packet).map(|reply| pods.entry(reply.pod).or_default()) {
            Some(waiting) if waiting.bytes < MAX_HELD => {
                waiting.bytes += packet.len();
                waiting.held.push_back((id, packet.to_vec()));
            }
            _ => unread.push(id),
        }
    })?;
    for id in unread {
        queue.release(id)?;
    }
    let now = Instant::now();
    for waiting in pods.values_mut() {
        if waiting.due_in(now) == Some(Duration::ZERO) {
            for id in waiting.take_turn(learner, now) {
                queue.release(id)?;
            }
        }
    }
    Ok(())
}

impl PodQueue {
    /// The time until the pod's next turn, or `None` if it has no packets. This is zero unless its
    /// transactions are more than `CREDIT` ahead of the rate.
    fn due_in(&self, now: Instant) -> Option<Duration> {
        if self.bytes == 0 {
            return None;
        }
        let used_until = self.used_until.unwrap_or(now);
        Some(used_until.saturating_duration_since(now + CREDIT))
    }

    /// Learns up to [`TURN`] bytes of answers, and writes their grants. Returns the ids of the
    /// packets that can be released.
    fn take_turn(&mut self, learner: &Learner, now: Instant) -> Vec<u32> {
        let mut ids = Vec::new();
        let rest = self.bytes.saturating_sub(TURN);
        while self.bytes > rest
            && let Some((id, packet)) = self.held.pop_front()
        {
            self.bytes -= packet.len();
            ids.push(id);
            if let Some(reply) = Reply::parse(&packet) {
                learner.learn(&reply, &mut self.streams);
            }
        }
        let has_written = learner.write();
        if has_written {
            self.used_until = Some(self.used_until.unwrap_or(now).max(now) + WRITE_INTERVAL);
        }
        ids
    }
}

/// Logs an error and sleeps, so that a persistent error does not make the loop spin.
pub fn pause_after_error(result: netlink::Result<()>) {
    if let Err(error) = result {
        warn!(%error, "cannot read the DNS answers to pods");
        sleep(HoldLease::INTERVAL);
    }
}
