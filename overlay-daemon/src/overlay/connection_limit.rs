//! Enforces `max_connections_per_pod` by counting each pod's conntrack entries and blocking new
//! connections from pods at the limit.
//!
//! Counting walks the whole conntrack table, so it runs on its own thread, and only when a pod
//! could have reached the limit: the table must have at least that many entries, and the pods must
//! have opened enough connections since the last count. A connection counts against the pod that
//! opened it, so nobody else can get a pod blocked. The rules are in
//! [`crate::overlay::firewall::limits`].
//!
//! We don't use nftables' `ct count`, because it walks all of an address's connections for each new
//! one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use async_util::ticks;
use ipam::Owner;
use ipnetwork::IpNetwork;
use netlink::nft::{self, Element, Key};
use netlink::{conntrack, sysctl};
use node_api::{Problem, node_addresses};
use node_host::leases::leases;
use node_host::tables::TABLE;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::core::Context;
use crate::overlay::OverlayReport;
use crate::overlay::firewall::limits::{self, BLOCK_TIMEOUT, POD_CONNECTIONS, blocked_set};

const TABLE_SIZE: &str = "net/netfilter/nf_conntrack_count";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a task checks the table size while the table is small and the thread is parked. The
/// checks coincide with the daemon's other wakeups.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a count, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 9;
/// The longest pause after a count, and also the age at which blocks are renewed. The two must add
/// up to less than [`BLOCK_TIMEOUT`].
const RENEWAL: Duration = Duration::from_secs(BLOCK_TIMEOUT.as_secs() / 3);
/// Recount at least this often while the table is large, because the new-connection counter resets
/// when the rules are replaced.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Bounds the memory used for counting. A pod that is exempt from the source check can use every
/// address in an IPv6 CIDR.
const MAX_ADDRESSES: usize = 65_536;

/// Starts the thread, and the task that wakes it when the conntrack table grows. Does nothing if
/// there is no limit.
pub fn start(context: &mut Context) -> Result<(), Problem> {
    let config = &context.config;
    let report = context.state.watch::<OverlayReport>();
    let Some(limit) = config.connection_limit() else {
        return Ok(());
    };
    let limiter = Limiter {
        limit: limit.into(),
        network: config.network.clone(),
        last: None,
        renewed: Instant::now(),
        sockets: None,
    };
    let thread = base::spawn_thread("connections", move || limiter.run(&report));
    let failed = |error| Problem::new("connection limit", format!("cannot start: {error}"));
    let thread = thread.map_err(failed)?;
    context.spawn_endless(async move {
        let mut interval = ticks::every(WAKE_INTERVAL);
        loop {
            interval.tick().await;
            if is_near(limit.into()) {
                thread.thread().unpark();
            }
        }
    });
    Ok(())
}

/// Returns the number of conntrack entries, or 0 if connection tracking isn't active yet and the
/// sysctl doesn't exist.
fn table_size() -> u64 {
    match sysctl::get(TABLE_SIZE) {
        // The kernel always reports a number.
        Ok(size) => size.parse().unwrap_or(0),
        Err(error) if error.is_not_found() => 0,
        Err(error) => {
            debug!(%error, "cannot read the size of the conntrack table");
            0
        }
    }
}

/// Whether a pod could reach the limit soon.
fn is_near(limit: u64) -> bool {
    table_size() >= limit / 2
}

struct Limiter {
    limit: u64,
    network: String,
    last: Option<ConnectionCount>,
    /// When the timeouts of all blocked addresses were last restarted.
    renewed: Instant,
    /// Opened the first time the table gets large.
    sockets: Option<(nft::Handle, conntrack::Handle)>,
}

#[derive(Clone, Copy, Debug)]
struct ConnectionCount {
    /// The connection count of the busiest pod.
    most: u64,
    /// The new-connection counter, which covers all pods, as read before counting.
    opened: u64,
    end: Instant,
    duration: Duration,
}

impl ConnectionCount {
    /// Whether it is time to count again. `age` is the time since this count, and `opened` is the
    /// current value of the new-connection counter.
    fn is_outdated(&self, age: Duration, opened: u64, limit: u64) -> bool {
        // If the counter went down, it was reset, and any number of connections may be new.
        let new = opened.checked_sub(self.opened).unwrap_or(limit);
        let has_paused = age >= RENEWAL.min(self.duration * PAUSE_FACTOR);
        // Skip the pause during a flood.
        let is_flood = new >= limit;
        let may_be_reached = self.most + new >= limit;
        is_flood || (has_paused && (may_be_reached || age >= MAX_AGE))
    }
}

impl Limiter {
    /// The thread's main loop. Polls while a pod is blocked or close to the limit, and parks
    /// otherwise.
    fn run(mut self, report: &watch::Receiver<OverlayReport>) {
        let mut has_failed = false;
        // `has_changed` fails when the daemon's state is dropped, which ends the thread.
        while report.has_changed().is_ok() {
            if is_near(self.limit) || self.has_blocked() {
                thread::sleep(POLL_INTERVAL);
            } else {
                thread::park();
            }
            // This node's pod CIDRs are unknown until the overlay's first successful pass.
            let Some(cidrs) = report.borrow().programmed_cidrs.clone() else {
                continue;
            };
            let result = self.poll(&cidrs);
            if let Err(error) = &result
                && !has_failed
            {
                warn!(%error, "\"max_connections_per_pod\" is not enforced");
            }
            has_failed = result.is_err();
        }
    }

    /// Whether the last count found a pod at the limit.
    fn has_blocked(&self) -> bool {
        self.last.is_some_and(|last| last.most >= self.limit)
    }

    /// Counts the connections of the pods in `cidrs` if a count is due, and updates the blocked
    /// addresses.
    fn poll(&mut self, cidrs: &[IpNetwork]) -> netlink::Result<()> {
        let size = table_size();
        if size < self.limit && !self.has_blocked() {
            return Ok(());
        }
        let (nft, conntrack) = match &mut self.sockets {
            Some(sockets) => sockets,
            none => none.insert((nft::Handle::new()?, conntrack::Handle::new()?)),
        };
        // The last rule of this chain counts the new connections of all pods. Without rules, the
        // table has not been written yet.
        let rules = nft.rule_handles(TABLE, POD_CONNECTIONS)?;
        let Some(opened) = rules.last().map(|rule| rule.packets) else {
            return Ok(());
        };
        let is_outdated =
            |last: ConnectionCount| last.is_outdated(last.end.elapsed(), opened, self.limit);
        if !self.last.is_none_or(is_outdated) {
            return Ok(());
        }

        let start = Instant::now();
        let owners_before = owners(&self.network);
        // If an address changes owner while we count, its entries may belong to the previous pod.
        let is_same_pod = |ip: &IpAddr| owners_before.get(ip) == owners(&self.network).get(ip);
        let mut blocked = limits::blocked_addresses(nft)?;
        let mut counts = count(conntrack, cidrs, |ip, count| {
            // A flood makes counting slow, so block a pod as soon as it reaches the limit. A pod's
            // count equals the limit only once, which avoids rereading the leases for every further
            // connection.
            if count != self.limit || !is_same_pod(&ip) {
                return;
            }
            let is_new = blocked.insert(ip);
            if !is_new {
                return;
            }
            if let Err(error) = block(nft, &blocked, Timeouts::Keep) {
                // The `block` call after the count retries, and returns any error.
                debug!(%error, pod = %ip, "cannot block a pod during the count");
            }
        })?;
        let most = counts.values().copied().max();
        let duration = start.elapsed();
        debug!(size, most, ?duration, "counted the containers' connections");
        self.last = Some(ConnectionCount {
            most: most.unwrap_or(0),
            opened,
            end: Instant::now(),
            duration,
        });
        counts.retain(|ip, count| *count >= self.limit && is_same_pod(ip));
        let timeouts = if self.renewed.elapsed() >= RENEWAL {
            self.renewed = Instant::now();
            Timeouts::Restart
        } else {
            Timeouts::Keep
        };
        block(nft, &counts.into_keys().collect(), timeouts)
    }
}

/// Returns the owner of each leased address, or an empty map if the leases can't be read. The
/// caller only compares two results, so the limit is still enforced in that case.
fn owners(network: &str) -> BTreeMap<IpAddr, Option<Owner>> {
    let leases = leases(network).unwrap_or_else(|problem| {
        debug!(%problem, "cannot tell whether addresses have changed their pods");
        Vec::new()
    });
    leases
        .into_iter()
        .map(|lease| (lease.address, lease.owner))
        .collect()
}

/// Counts the open connections of each pod in `cidrs`. `on_progress` gets each intermediate result.
fn count(
    conntrack: &mut conntrack::Handle,
    cidrs: &[IpNetwork],
    mut on_progress: impl FnMut(IpAddr, u64),
) -> netlink::Result<BTreeMap<IpAddr, u64>> {
    let own: Vec<_> = cidrs.iter().copied().flat_map(node_addresses).collect();
    let mut counts = BTreeMap::new();
    conntrack.entries(|entry| {
        let ip = entry.initiator;
        let is_pod = cidrs.iter().any(|cidr| cidr.contains(ip)) && !own.contains(&ip);
        let has_room = counts.len() < MAX_ADDRESSES || counts.contains_key(&ip);
        if is_pod && has_room && !entry.is_closed {
            let count = counts.entry(ip).or_default();
            *count += 1;
            on_progress(ip, *count);
        }
        // Don't collect the entry; we only need the counts.
        false
    })?;
    Ok(counts)
}

/// What happens to the timeouts of addresses that stay blocked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timeouts {
    Keep,
    Restart,
}

/// Replaces the blocked addresses with `wanted`. The sets are dynamic, so changing them doesn't
/// count as drift in the managed table.
fn block(
    nft: &mut nft::Handle,
    wanted: &BTreeSet<IpAddr>,
    timeouts: Timeouts,
) -> netlink::Result<()> {
    // Deleting an element and adding it again restarts its timeout.
    let renews = timeouts == Timeouts::Restart;
    let previous = nft.commit_with_retry(TABLE, |nft, transaction| {
        let blocked = limits::blocked_addresses(nft)?;
        let element = |ip: &IpAddr| [Element::from(Key::from(*ip))];
        for ip in blocked.iter().filter(|ip| renews || !wanted.contains(ip)) {
            transaction.delete_elements(blocked_set(*ip), &element(ip));
        }
        for ip in wanted.iter().filter(|ip| renews || !blocked.contains(ip)) {
            transaction.add_elements(blocked_set(*ip), &element(ip));
        }
        Ok(blocked)
    })?;
    for pod in wanted.difference(&previous) {
        warn!(%pod, "{pod} has reached \"max_connections_per_pod\": its new connections are dropped");
    }
    for pod in previous.difference(wanted) {
        info!(%pod, "{pod} is below \"max_connections_per_pod\" again");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_counted_only_if_a_pod_can_have_reached_the_limit() {
        const LIMIT: u64 = 100;
        let (during_pause, after_pause) = (Duration::from_millis(500), Duration::from_secs(1));
        for (most, opened, age, is_due) in [
            (60, 1039, after_pause, false),
            (60, 1040, after_pause, true),
            (60, 1040, during_pause, false),
            (60, 1100, during_pause, true),
            (60, 1000, MAX_AGE, true),
            // The rules were replaced.
            (60, 5, during_pause, true),
            // A blocked pod opens no connections.
            (100, 1000, after_pause, true),
        ] {
            let last = ConnectionCount {
                most,
                opened: 1000,
                end: Instant::now(),
                duration: Duration::from_millis(100),
            };
            let result = last.is_outdated(age, opened, LIMIT);
            assert_eq!(result, is_due, "{most} {opened} {age:?}");
        }
    }
}
