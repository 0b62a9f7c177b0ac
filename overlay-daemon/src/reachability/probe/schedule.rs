//! The order in which peers are probed: new peers first, most recently added first, then the rest
//! by due time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

#[derive(Debug, Default)]
pub(super) struct ProbeSchedule {
    /// The peers that have not been probed yet. The last one is next.
    new: Vec<Arc<str>>,
    planned: BTreeSet<(Instant, Arc<str>)>,
}

impl ProbeSchedule {
    pub(super) fn add_first(&mut self, name: Arc<str>) {
        self.new.push(name);
    }

    pub(super) fn add(&mut self, name: Arc<str>, due: Instant) {
        self.planned.insert((due, name));
    }

    /// Removes a peer. `due` is the time with which it was added, or `None` after
    /// [`Self::add_first`].
    pub(super) fn remove(&mut self, name: &Arc<str>, due: Option<Instant>) {
        if let Some(due) = due {
            self.planned.remove(&(due, Arc::clone(name)));
        } else if let Some(position) = self.new.iter().rposition(|other| other == name) {
            self.new.remove(position);
        }
    }

    /// The next peer, if its probe is due.
    pub(super) fn due(&self, now: Instant) -> Option<Arc<str>> {
        let planned = self.planned.first().filter(|(due, _)| *due <= now);
        self.new.last().or(planned.map(|(_, name)| name)).cloned()
    }
}
