//! The loop that holds answers. Pods take turns, and a pod that learns new addresses without a pause waits for itself alone.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::thread::sleep;
use std::time::{Duration, Instant};

use domain_rules::{Reply, Streams};
use tracing::warn;

use super::learner::Learner;
use super::table::Lease;
use super::worker::End;
use crate::nft::HeldPackets;

/// The mean time between two transactions for one pod. Each one makes the plugins and iptables repeat a write that they are preparing.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// How far a pod can be ahead of that rate.
const CREDIT: Duration = Duration::from_millis(500);
/// A turn ends with the packet that reaches this number of bytes.
const TURN: usize = 4096;
/// The held bytes of one pod. Further packets pass unread.
const MAX_HELD: usize = 128 << 10;

#[derive(Default)]
struct Client {
    held: VecDeque<(u32, Vec<u8>)>,
    bytes: usize,
    streams: Streams,
    /// The time up to which its transactions have used the rate.
    used_until: Option<Instant>,
}

/// Releases each answer when its addresses are open.
pub fn hold(mut queue: HeldPackets, lease: &Lease, learner: &Learner, end: &End) {
    let (mut clients, mut renewal) = (BTreeMap::<IpAddr, Client>::new(), Instant::now());
    loop {
        let now = Instant::now();
        if now >= renewal {
            lease.renew();
            renewal = now + Lease::INTERVAL;
            clients.retain(|pod, client| client.bytes > 0 || learner.knows(*pod));
        }
        let next = clients
            .values()
            .filter_map(|client| client.due_in(now))
            .min()
            .map_or(renewal, |delay| now + delay);
        if !end.wait(Some(queue.as_fd()), next) {
            break;
        }
        pause_after_error(round(&mut queue, &mut clients, learner));
    }
}

/// Gives each pod a turn.
fn round(
    queue: &mut HeldPackets,
    clients: &mut BTreeMap<IpAddr, Client>,
    learner: &Learner,
) -> netlink::Result<()> {
    let mut unread = Vec::new();
    queue.drain(|id, packet| {
        match Reply::parse(packet).map(|reply| clients.entry(reply.pod).or_default()) {
            Some(client) if client.bytes < MAX_HELD => {
                client.bytes += packet.len();
                client.held.push_back((id, packet.to_vec()));
            }
            _ => unread.push(id),
        }
    })?;
    unread.iter().try_for_each(|id| queue.release(*id))?;
    let now = Instant::now();
    for client in clients.values_mut() {
        if client.due_in(now) == Some(Duration::ZERO) {
            client
                .take_turn(learner, now)
                .into_iter()
                .try_for_each(|id| queue.release(id))?;
        }
    }
    Ok(())
}

impl Client {
    /// `None` without packets.
    fn due_in(&self, now: Instant) -> Option<Duration> {
        (self.bytes > 0).then(|| {
            self.used_until
                .unwrap_or(now)
                .saturating_duration_since(now + CREDIT)
        })
    }

    /// Returns the packets that can pass.
    fn take_turn(&mut self, learner: &Learner, now: Instant) -> Vec<u32> {
        let (mut ids, rest) = (Vec::new(), self.bytes.saturating_sub(TURN));
        while self.bytes > rest
            && let Some((id, packet)) = self.held.pop_front()
        {
            self.bytes -= packet.len();
            ids.push(id);
            if let Some(reply) = Reply::parse(&packet) {
                learner.read(&reply, &mut self.streams);
            }
        }
        if learner.write() {
            self.used_until = Some(self.used_until.unwrap_or(now).max(now) + WRITE_INTERVAL);
        }
        ids
    }
}

pub fn pause_after_error(result: netlink::Result<()>) {
    if let Err(error) = result {
        warn!(%error, "cannot read the DNS answers to pods");
        sleep(Lease::INTERVAL);
    }
}
