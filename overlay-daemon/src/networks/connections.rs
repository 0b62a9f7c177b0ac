//! Ends connections of any protocol that the rules no longer allow.
//!
//! The table evaluates each packet of the original direction. Two kinds of packets escape it:
//!
//! - those that the fast path forwards: their cached paths are removed
//! - replies, which a server can send without receiving anything: their conntrack entries are
//!   deleted, so that the next one is evaluated as the first packet of a connection

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use netlink::conntrack::Addresses;
use policy::RuleSet;
use tokio::time::Instant;
use tracing::warn;

use super::host::Host;

/// The minimum interval between sweeps, each of which scans the whole conntrack table.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before retrying a failed sweep.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Removes the cached paths and the conntrack entries of refused connections.
pub(super) struct ConnectionSweeper<H> {
    host: H,
    /// Whether the rules have changed since the last successful sweep.
    needs_sweep: bool,
    earliest_sweep: Instant,
}

impl<H: Host> ConnectionSweeper<H> {
    pub fn new(host: H) -> Self {
        Self {
            host,
            needs_sweep: false,
            earliest_sweep: Instant::now(),
        }
    }

    /// Removes the refused paths immediately and schedules a sweep. Must be called after each
    /// committed rule change.
    pub fn follow_rules(&mut self, rules: &RuleSet) {
        self.remove_paths(rules);
        self.needs_sweep = true;
    }

    /// When [`Self::sweep_if_due`] has to be called; `None` if no sweep is planned.
    pub fn sweep_due_at(&self) -> Option<Instant> {
        self.needs_sweep.then_some(self.earliest_sweep)
    }

    /// Deletes the conntrack entries of refused connections, if a planned sweep is due.
    pub fn sweep_if_due(&mut self, rules: &RuleSet) {
        let is_due = self.sweep_due_at().is_some_and(|due| due <= Instant::now());
        if !is_due {
            return;
        }
        match self.delete_refused(rules) {
            Ok(()) => {
                self.needs_sweep = false;
                self.earliest_sweep = Instant::now() + SWEEP_INTERVAL;
            }
            Err(error) => {
                warn!(%error, "cannot end connections that are no longer allowed: their servers can still send");
                self.earliest_sweep = Instant::now() + RETRY_INTERVAL;
            }
        }
        // A reply's path may have been cached again while its conntrack entry still existed.
        self.remove_paths(rules);
    }

    fn delete_refused(&self, rules: &RuleSet) -> netlink::Result<()> {
        let own_addresses = self.host.own_addresses()?;
        self.host
            .delete_connections(|entry| is_refused(entry, &own_addresses, rules))
    }

    /// Removes the paths that the rules refuse in either direction, since a path's direction is
    /// unknown without conntrack. Allowed connections simply get cached again.
    pub fn remove_paths(&self, rules: &RuleSet) {
        self.host.remove_paths(|source, destination| {
            refuses(rules, source, destination) || refuses(rules, destination, source)
        });
    }
}

/// Whether the rules refuse a conntrack entry's connection. The rules see the destination before
/// NAT.
fn is_refused(entry: &Addresses, own_addresses: &BTreeSet<IpAddr>, rules: &RuleSet) -> bool {
    // This host may send to any container, including DNS responses.
    let has_host_end =
        own_addresses.contains(&entry.initiator) || own_addresses.contains(&entry.responder);
    let (protocol, port) = entry.port.unzip();
    let decide = || rules.decide(entry.initiator, entry.destination, protocol, port);
    !has_host_end && decide().is_refused()
}

/// Whether the rules refuse connections from `source` to `destination` on at least some ports.
fn refuses(rules: &RuleSet, source: IpAddr, destination: IpAddr) -> bool {
    rules.decide(source, destination, None, None).is_refused()
}
