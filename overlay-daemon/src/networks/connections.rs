//! Ends the connections that the rules no longer allow, of any protocol.
//!
//! The table evaluates each packet of the original direction. Two kinds of packets escape it:
//!
//! - those that the fast path forwards: their recorded paths are removed
//! - replies, which a server can send without receiving anything: their conntrack entries are deleted, so that the next one is evaluated
//!   as the first packet of a connection

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use netlink::conntrack::{self, Addresses};
use policy::RuleSet;
use tokio::time::Instant;
use tracing::warn;

use crate::enforcement::Bypass;
use crate::fast_path::RecordedPaths;

/// The minimum time between two sweeps, each of which walks through the whole conntrack table.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Connections {
    paths: RecordedPaths,
    needs_sweep: bool,
    next_sweep: Instant,
}

impl Connections {
    pub fn new(paths: RecordedPaths) -> Self {
        Self {
            paths,
            needs_sweep: false,
            next_sweep: Instant::now(),
        }
    }

    /// Must be called after each committed change of the rules.
    pub fn follow(&mut self, rules: &RuleSet) {
        self.remove_paths(rules);
        self.needs_sweep = true;
    }

    /// When [`Self::sweep`] has to be called.
    pub fn sweep_due_at(&self) -> Option<Instant> {
        self.needs_sweep.then_some(self.next_sweep)
    }

    /// Deletes the conntrack entries of refused connections.
    pub fn sweep(&mut self, rules: &RuleSet) {
        match delete_refused(rules) {
            Ok(()) => {
                self.needs_sweep = false;
                self.next_sweep = Instant::now() + SWEEP_INTERVAL;
            }
            Err(error) => {
                warn!(%error, "cannot end connections that are no longer allowed: their servers can still send");
                self.next_sweep = Instant::now() + RETRY_INTERVAL;
            }
        }
        // Replies can have been recorded again until now.
        self.remove_paths(rules);
    }

    /// Without conntrack, the direction of a path is unknown. That of an allowed connection is recorded again.
    fn remove_paths(&self, rules: &RuleSet) {
        self.paths.remove_refused(&mut |_, packet| {
            refuses(rules, packet.source, packet.destination)
                || refuses(rules, packet.destination, packet.source)
        });
    }
}

fn delete_refused(rules: &RuleSet) -> netlink::Result<()> {
    let addresses = netlink::Handle::new()?.addresses(None)?;
    let own: BTreeSet<IpAddr> = addresses.iter().map(|it| it.network.ip()).collect();
    let mut conntrack = conntrack::Handle::new()?;
    let refused = conntrack.entries(|entry| is_refused(entry, &own, rules))?;
    conntrack.delete_entries(refused)
}

/// The rules see the destination before NAT. This host may send to each container, also as its name server.
fn is_refused(entry: &Addresses, own: &BTreeSet<IpAddr>, rules: &RuleSet) -> bool {
    !own.contains(&entry.initiator)
        && !own.contains(&entry.responder)
        && refuses(rules, entry.initiator, entry.destination)
}

fn refuses(rules: &RuleSet, source: IpAddr, destination: IpAddr) -> bool {
    rules.decide(source, destination, None, None).is_refused()
}
