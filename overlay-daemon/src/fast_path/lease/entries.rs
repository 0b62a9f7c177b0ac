//! Deals with the conntrack entries that open pairs have got on the slow path.

use std::time::{Duration, Instant};

use foreign_rules::TCP;
use ipnetwork::IpNetwork;
use netlink::conntrack::{Connection, Handle, Tuple};

use crate::fast_path::members::SharedMembers;
use crate::fast_path::obstacle::Obstacle;

/// The time from a change to its sweep, and between two sweeps that find an obstacle. A sweep takes
/// at least 12 ms.
const SWEEP_DELAY: Duration = Duration::from_secs(60);

/// Schedules and runs the sweeps of the conntrack table.
pub struct Entries {
    ranges: Vec<IpNetwork>,
    /// When the next sweep is due.
    due: Option<Instant>,
    /// The last sweep's outcome. `None` if rules may have translated connections since.
    outcome: Option<Result<(), Obstacle>>,
}

impl Entries {
    pub fn new(ranges: Vec<IpNetwork>) -> Self {
        Self {
            ranges,
            due: None,
            outcome: None,
        }
    }

    /// Plans a sweep after a change, because some connections may have taken the slow path. The
    /// change may also have removed an obstacle.
    pub fn schedule(&mut self) {
        self.due.get_or_insert(Instant::now() + SWEEP_DELAY);
        self.outcome.take_if(|outcome| outcome.is_err());
    }

    /// Makes the next [`Self::check`] sweep at once.
    pub fn distrust(&mut self) {
        self.outcome = None;
    }

    /// Sweeps if that is due. Fails if the programs would take a packet past its translation.
    pub fn check(&mut self, members: &SharedMembers) -> Result<(), Obstacle> {
        let is_due = self.due.is_some_and(|due| due <= Instant::now());
        if let Some(outcome) = self.outcome.clone().filter(|_| !is_due) {
            return outcome;
        }
        let outcome = self.sweep(members);
        self.due = None;
        // Before the lease, the slow path still creates entries.
        if self.outcome != Some(Ok(())) || outcome.is_err() {
            self.schedule();
        }
        self.outcome.insert(outcome).clone()
    }

    /// Deletes the TCP entries of open pairs. Conntrack will not see those connections end, and
    /// would keep them for five days.
    fn sweep(&self, members: &SharedMembers) -> Result<(), Obstacle> {
        let is_inside = |address| self.ranges.iter().any(|range| range.contains(address));
        let is_between_pods =
            |packets: &Tuple| is_inside(packets.source) && is_inside(packets.destination);
        let mut conntrack = Handle::new()?;
        let mut entries = conntrack.connections_where(|entry| {
            is_between_pods(&entry.original) || is_between_pods(&entry.reply)
        })?;
        let members = members.lock();
        entries.retain(
            |&Connection {
                 protocol,
                 original,
                 reply,
             }| {
                [original, reply].iter().any(|packets| {
                    members.is_open([packets.source, packets.destination])
                        && !members.is_published(packets.source, (protocol, packets.source_port))
                        && !members
                            .is_published(packets.destination, (protocol, packets.destination_port))
                })
            },
        );
        drop(members);
        if let Some(entry) = entries
            .iter()
            .find(|entry| entry.reply != entry.original.reversed())
        {
            return Err(Obstacle::Translated(
                entry.original.source,
                entry.reply.source,
            ));
        }
        entries.retain(|entry| entry.protocol == TCP);
        Ok(conntrack.delete(&entries)?)
    }
}
