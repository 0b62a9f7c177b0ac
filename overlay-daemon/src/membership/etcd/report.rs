//! Translates the known keys into the membership.

use std::collections::BTreeSet;
use std::time::Duration;

use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::EtcdDriver;
use super::failure::FailureStreak;
use super::registration::RegistrationObstacle;
use crate::membership::ABOUT_ETCD;
use crate::membership::source::Membership;
use crate::system::clocks::boot_time;
use crate::system::name_conflict;

/// Report the watch only after this many consecutive failures, since it also ends whenever its etcd
/// member restarts.
const MIN_REPORTED_WATCH_FAILURES: u32 = 4;

impl EtcdDriver {
    /// Updates the peers from the known keys and returns the current membership.
    pub(super) fn refresh_membership(&mut self) -> Membership {
        // A clone that used the CIDRs would attract the traffic of the original.
        if self.may_be_clone || self.is_clone() {
            return Membership {
                is_known: true,
                problems: self.claim_problem().into_iter().collect(),
                ..Membership::default()
            };
        }
        let now = boot_time();
        let mut membership = Membership {
            is_known: true,
            is_settled: self.is_settled,
            own_cidrs: self.ownership.cidrs().to_vec(),
            may_assign_addresses: self.ownership.is_valid()
                && !matches!(self.obstacle, Some(RegistrationObstacle::DuplicateName(_))),
            ..Membership::default()
        };
        if self.is_settled {
            let (nodes, rejected) = self.records.evaluate();
            membership.rejected = rejected;
            membership.keys = self.records.node_keys().into();
            self.peers.update(nodes, &self.config.node_name, now);
            let grace = Duration::from_secs(self.config.grace_seconds);
            let own_cidrs = &membership.own_cidrs;
            self.peers
                .expire(&self.records, own_cidrs, &self.reachability, grace, now);
        } else {
            let note = "etcd has not answered since the start; the cached nodes are used";
            membership.notes.push(note.into());
        }
        let unregistered = self.peers.report(&self.reachability, &mut membership);
        if !unregistered.is_empty() {
            membership.warnings.push(no_record(&unregistered));
        }
        let present: BTreeSet<_> = membership
            .nodes
            .iter()
            .map(|node| node.name.as_str())
            .collect();
        for (name, cidr) in self.records.claimed() {
            let is_valid = self
                .config
                .cluster_cidrs
                .iter()
                .any(|range| node_api::contains(*range, cidr));
            if is_valid && name != self.config.node_name && !present.contains(name) {
                membership
                    .absent_nodes
                    .entry(name.to_owned())
                    .or_default()
                    .push(cidr);
            }
        }
        // Don't reject a working peer, whatever its record contains.
        let states = &membership.states;
        membership
            .rejected
            .retain(|name, _| !states.contains_key(name));
        membership
            .problems
            .extend(self.ownership.problem().cloned());
        membership.problems.extend(self.claim_problem());
        let watch_failure = self
            .watch_failure
            .as_ref()
            .filter(|failure| failure.count >= MIN_REPORTED_WATCH_FAILURES);
        let failure = self.failure.as_ref().or(watch_failure);
        membership.warnings.extend(failure.map(unreachable));
        membership
            .warnings
            .extend(self.stranded.warning(&self.records));
        membership
    }

    /// Whether another running node has this node's name and instance id.
    fn is_clone(&self) -> bool {
        let record = self.records.nodes.get(&self.config.node_name);
        let record = record.and_then(|record| record.value.as_ref());
        matches!(self.obstacle, Some(RegistrationObstacle::DuplicateName(_)))
            && record.is_some_and(|record| record.instance == self.record.instance)
    }

    /// Why this node has no pod CIDR, or may not assign its addresses.
    fn claim_problem(&self) -> Option<Problem> {
        let name = &self.config.node_name;
        let has_cidrs = !self.may_be_clone && !self.ownership.cidrs().is_empty();
        let problem = match (&self.obstacle, &self.failure) {
            (Some(RegistrationObstacle::DuplicateName(endpoints)), _) => {
                let endpoints = endpoints.iter().map(ToString::to_string);
                let address = endpoints.collect::<Vec<_>>().join(", ");
                if self.is_clone() {
                    name_conflict::clone_of(name, address)
                } else {
                    name_conflict::duplicate(name, address)
                }
            }
            (Some(RegistrationObstacle::OtherCluster(other)), _) => {
                let own = self.config.cluster_identity();
                let cause = format!(
                    "the cluster in etcd has the CIDRs and prefix lengths {other:?}, this node {own:?}"
                );
                let remedy = "set the same \"cluster_cidrs\" and prefix lengths on all nodes, or another \"etcd_prefix\" for each cluster";
                Problem::new("\"cluster_cidrs\"", cause).with_remedy(remedy)
            }
            (Some(RegistrationObstacle::Exhausted), _) => {
                let slots = self.config.slots();
                let cause = format!("all {slots} subnets are owned by other nodes");
                let remedy =
                    "widen the range, or run `heddle forget` for nodes that will never return";
                Problem::new("\"cluster_cidrs\"", cause).with_remedy(remedy)
            }
            (None, Some(FailureStreak { error, .. })) if !has_cidrs => {
                Problem::new("this node", format!("it has no subnet yet: {error}"))
                    .with_remedy(error.remedy())
            }
            (None, Some(FailureStreak { error, .. })) if !self.ownership.is_valid() => {
                let cause = format!(
                    "it assigns no new addresses, because etcd has not confirmed its subnet for too long: {error}"
                );
                Problem::new("this node", cause).with_remedy(error.remedy())
            }
            (None, None) if !has_cidrs => Problem::new("this node", "it has no subnet yet"),
            (None, _) => return None,
        };
        Some(problem)
    }
}

/// Builds the warning for failing requests. This is not a `Problem`, because an etcd outage only
/// blocks changes and leaves known nodes working.
fn unreachable(FailureStreak { error, since, .. }: &FailureStreak) -> Warning {
    Warning::new(
        ABOUT_ETCD,
        Severity::Error,
        format!(
            "etcd has been unavailable since {since:.0}, so new and changed nodes are not reachable: {error}"
        ),
        error.remedy(),
    )
}

/// The warning about peers that answer probes through the overlay, but whose records in etcd have
/// expired.
fn no_record(names: &[&str]) -> Warning {
    let peers = match names {
        [name] => (*name).to_owned(),
        _ => format!("{} peers", names.len()),
    };
    let example = names.first().copied().unwrap_or_default();
    Warning::new(
        ABOUT_ETCD,
        Severity::Warning,
        format!("{peers} cannot renew the record in etcd, although probes are answered"),
        format!("on {example}: heddle status"),
    )
}
