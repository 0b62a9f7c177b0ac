//! The node's health as reported to other programs: the [conditions](super::conditions), minus
//! problems that are too short-lived to react to.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::conditions::{Condition, Conditions, Impact};

/// A verdict for each [`Impact`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether new pods should start here. Used for the Node condition and the service manager.
    pub new_pods: Verdict,
    /// Whether the plugins may assign addresses. Used for CNI STATUS.
    pub addresses: Verdict,
    /// Whether running pods are connected. Decides whether routes are announced.
    pub traffic: Verdict,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Not determined yet: the last published value stays valid.
    #[default]
    Unknown,
    /// No problem with this impact has lasted long enough to count.
    Ok,
    /// This problem has lasted long enough to count.
    Failing(Condition),
}

/// Derives the health from the conditions over time.
#[derive(Debug, Default)]
pub(super) struct HealthTracker {
    /// For each impact with a current problem, the time from which that problem counts.
    due: BTreeMap<Impact, Instant>,
    health: Health,
}

impl HealthTracker {
    /// Computes the health of a running daemon, and remembers since when each impact has had a
    /// problem.
    pub fn update(&mut self, conditions: &Conditions, now: Instant) -> Health {
        // If an impact already had a problem, keep its deadline.
        let due = |impact| {
            self.due
                .get(&impact)
                .copied()
                .unwrap_or(now + delay(impact))
        };
        self.due = conditions
            .problems
            .iter()
            .map(|condition| (condition.impact, due(condition.impact)))
            .collect();
        let verdict = |threshold, previous| self.verdict(conditions, threshold, previous, now);
        self.health = Health {
            new_pods: verdict(Impact::NoNewPods, &self.health.new_pods),
            addresses: verdict(Impact::NoAddresses, &self.health.addresses),
            traffic: verdict(Impact::NoTraffic, &self.health.traffic),
        };
        self.health.clone()
    }

    /// The next time at which the health can change even if the conditions don't.
    pub fn next_change(&self, now: Instant) -> Option<Instant> {
        self.due.values().copied().filter(|due| *due > now).min()
    }

    /// Returns the verdict for problems whose impact is at least `threshold`. While such a problem
    /// is too recent to count, the `previous` verdict is kept.
    fn verdict(
        &self,
        conditions: &Conditions,
        threshold: Impact,
        previous: &Verdict,
        now: Instant,
    ) -> Verdict {
        // `unknown` is the worst impact that a starting feature cannot rule out yet.
        if conditions.unknown >= Some(threshold) {
            return Verdict::Unknown;
        }
        let relevant = || {
            let problems = conditions.problems.iter();
            problems.filter(|condition| condition.impact >= threshold)
        };
        // If several problems have lasted long enough, the one whose impact has the shortest delay
        // is reported.
        let due = relevant()
            .filter(|condition| self.due[&condition.impact] <= now)
            .min_by_key(|condition| delay(condition.impact));
        match due {
            Some(condition) => Verdict::Failing(with_cause(condition, conditions)),
            None if relevant().next().is_some() => previous.clone(),
            None => Verdict::Ok,
        }
    }
}

/// Adds the likely root cause to a condition. A problem without a remedy, such as a missing
/// conflist, is usually caused by one that has a remedy. Other programs only get one message, so it
/// has to include both.
fn with_cause(condition: &Condition, conditions: &Conditions) -> Condition {
    let mut condition = condition.clone();
    if condition.problem.remedy.is_none()
        && let Some(cause) = conditions
            .problems()
            .find(|problem| problem.remedy.is_some())
    {
        condition.problem.cause += &format!("; {}: {}", cause.subject, cause.cause);
        condition.problem.remedy.clone_from(&cause.remedy);
    }
    condition
}

/// How long a problem with this impact must last before it counts.
fn delay(impact: Impact) -> Duration {
    match impact {
        // A wrong address cannot be taken back.
        Impact::NoAddresses => Duration::ZERO,
        // The overlay repairs most faults within a second.
        Impact::NoTraffic => Duration::from_secs(3),
        // Longer than a starting daemon takes to list its objects from the API server or read them
        // from its on-disk cache.
        Impact::NoNewPods => Duration::from_secs(10),
    }
}

#[cfg(test)]
mod tests {
    use node_api::Problem;

    use super::*;

    fn with(impact: Impact) -> Conditions {
        let mut conditions = Conditions::default();
        conditions.fail(impact, [Problem::new("object", "broken")]);
        conditions
    }

    fn failing(health: &Health) -> [bool; 3] {
        [&health.new_pods, &health.addresses, &health.traffic]
            .map(|verdict| matches!(verdict, Verdict::Failing(_)))
    }

    #[test]
    fn a_lasting_problem_fails_the_verdicts_up_to_its_impact() {
        for (impact, expected) in [
            (Impact::NoNewPods, [true, false, false]),
            (Impact::NoAddresses, [true, true, false]),
            (Impact::NoTraffic, [true, true, true]),
        ] {
            let (mut tracker, now) = (HealthTracker::default(), Instant::now());
            tracker.update(&with(impact), now);
            let later = tracker.next_change(now).unwrap_or(now);
            assert_eq!(failing(&tracker.update(&with(impact), later)), expected);
            assert_eq!(tracker.next_change(later), None);
            let solved = tracker.update(&Conditions::default(), later);
            assert_eq!(solved.new_pods, Verdict::Ok);
        }
    }

    #[test]
    fn repeated_short_problems_keep_the_node_healthy() {
        let (mut tracker, start) = (HealthTracker::default(), Instant::now());
        let healthy = tracker.update(&Conditions::default(), start);
        for round in 0..10 {
            let now = start + Duration::from_secs(2 * round);
            assert_eq!(tracker.update(&with(Impact::NoTraffic), now), healthy);
            tracker.update(&Conditions::default(), now + Duration::from_secs(1));
        }
    }

    #[test]
    fn starting_feature_leaves_only_its_own_verdicts_unknown() {
        let mut conditions = with(Impact::NoAddresses);
        conditions.wait(Impact::NoAddresses);
        let expected = Health {
            traffic: Verdict::Ok,
            ..Health::default()
        };
        let health = HealthTracker::default().update(&conditions, Instant::now());
        assert_eq!(health, expected);
    }
}
