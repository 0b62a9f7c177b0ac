//! Reserves the names of admitted hosts. Gossip learns a name only when the host's daemon starts,
//! so without this, hosts that join at the same time could all get the same name.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::store::Applicant;

/// Long enough for a slow host to start its daemon. Kept short because a host that failed to join
/// and retries from another address counts as a different host, and gets a suffix.
const HOSTNAME_HOLD: Duration = Duration::from_secs(300);
/// The hold against a host whose name the operator chose. It is shorter because that host is
/// refused outright, and may be replacing one that failed to join.
const CHOSEN_HOLD: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Reservations(BTreeMap<String, Reservation>);

struct Reservation {
    host: Applicant,
    since: Instant,
    has_joined: bool,
}

impl Reservations {
    /// Whether another host was admitted under the applicant's name.
    pub fn is_taken(&self, applicant: &Applicant, is_host_name: bool) -> bool {
        let hold = if is_host_name {
            HOSTNAME_HOLD
        } else {
            CHOSEN_HOLD
        };
        self.0
            .get(&applicant.name)
            .is_some_and(|held| held.host != *applicant && held.since.elapsed() < hold)
    }

    pub fn reserve(&mut self, host: Applicant) {
        let reservation = Reservation {
            host,
            since: Instant::now(),
            has_joined: false,
        };
        self.0.insert(reservation.host.name.clone(), reservation);
    }

    /// Drops expired reservations, and reservations whose host joined and then left.
    ///
    /// Joining alone doesn't end a reservation. A second host with the same name may have passed
    /// the check against gossip's member list just before the first host appeared there, and then
    /// only the reservation keeps it from being admitted.
    pub fn prune(&mut self, is_member: impl Fn(&str) -> bool) {
        self.0.retain(|name, held| {
            let has_left = held.has_joined && !is_member(name);
            held.has_joined = is_member(name);
            !has_left && held.since.elapsed() < HOSTNAME_HOLD
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn name_stays_reserved_until_its_host_leaves_or_the_hold_expires() {
        let host = |number| Applicant {
            name: "ubuntu".into(),
            address: [192, 0, 2, 1].into(),
            local: Some([10, 0, 0, number].into()),
        };
        let mut names = Reservations::default();
        names.reserve(host(1));
        assert!(!names.is_taken(&host(1), true) && names.is_taken(&host(2), false));
        tokio::time::advance(CHOSEN_HOLD).await;
        assert!(!names.is_taken(&host(2), false));
        for (is_member, is_taken) in [(false, true), (true, true), (false, false)] {
            names.prune(|_| is_member);
            assert_eq!(names.is_taken(&host(2), true), is_taken);
        }
        names.reserve(host(1));
        tokio::time::advance(Duration::from_secs(600)).await;
        assert!(!names.is_taken(&host(2), true));
    }
}
