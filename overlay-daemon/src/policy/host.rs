//! What the policy thread changes in the kernel besides its table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::conntrack::Connection;
use policy::{Changes, RuleSet};
use tracing::warn;

use super::answers::Answers;
use super::ports::BridgePorts;
use crate::enforcement::ConnectionEnforcer;

/// The loop's access to connections, DNS answers and bridge ports. Unit tests replace it, so that
/// they don't touch the machine's conntrack entries and links.
pub(super) trait Host {
    /// See [`ConnectionEnforcer::end_refused`].
    fn end_refused(&mut self, changes: Option<&Changes>, rules: &RuleSet);

    /// See [`ConnectionEnforcer::end_refused_udp`].
    fn end_refused_udp(&mut self, connections: &[Connection], rules: &RuleSet);

    /// See [`Answers::hold`].
    fn hold_answers(&mut self, pods: BTreeSet<IpAddr>) -> Option<String>;

    /// See [`Answers::catch_up`].
    fn read_answers(&self);

    /// Updates bridge port isolation, and retries whatever has failed. Returns the number of pods
    /// that bypass the policies.
    fn maintain(&mut self) -> usize;
}

pub(super) struct KernelHost {
    pub connections: ConnectionEnforcer,
    pub answers: Answers,
    pub ports: BridgePorts,
}

impl Host for KernelHost {
    fn end_refused(&mut self, changes: Option<&Changes>, rules: &RuleSet) {
        self.connections.end_refused(changes, rules);
    }

    fn end_refused_udp(&mut self, connections: &[Connection], rules: &RuleSet) {
        self.connections.end_refused_udp(connections, rules);
    }

    fn hold_answers(&mut self, pods: BTreeSet<IpAddr>) -> Option<String> {
        self.answers.hold(pods)
    }

    fn read_answers(&self) {
        self.answers.catch_up();
    }

    fn maintain(&mut self) -> usize {
        self.answers.retry();
        if let Err(error) = self.ports.update() {
            warn!(%error, "cannot change the isolation of the pods' bridge ports");
        }
        self.ports.unprotected()
    }
}
