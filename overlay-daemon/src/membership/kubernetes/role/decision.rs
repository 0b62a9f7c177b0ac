//! The decision about this node's role, as a pure function of the signs.
//!
//! A wrong taint takes a working node out of service, whereas a stray file is already reported by
//! an unready pod. So the file counts as stray only if Heddle is this cluster's network and there
//! is no sign of another.
//! No single sign is enough:
//!
//! - A network's condition on the Node outlasts its removal, a new Node lacks it, and some networks
//!   never set it. It therefore prevents only the taint.
//! - A network's DaemonSet exists before its pod starts, so the order of a boot doesn't matter. But
//!   minikube and hand-made networks have none.
//! - Routes are missing just after boot, and in networks where only the router has them.

use std::path::PathBuf;

use node_host::pod_network::PodNetwork;

/// What the daemon does on this node. The default is for a node whose pods use Heddle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The plugin of the network that may need the VXLAN port and the addresses. The overlay is not
    /// created then, but an existing one stays.
    pub yields_to: Option<String>,
    pub(in crate::membership::kubernetes) condition: ConditionRule,
}

/// What the daemon writes to the Node's `NetworkUnavailable` condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConditionRule {
    /// Report the node's health.
    #[default]
    Health,
    /// Report only a failure, which taints the Node.
    Taint,
    /// Report good health unless the Node is already available; otherwise act like `LiftTaint`. If
    /// the runtime does use Heddle, nothing else would clear a condition left by a cloud provider
    /// or a removed network.
    Recovery,
    /// Replace Heddle's own taint with `HeddleIsNotInUse`.
    LiftTaint,
    /// Replace anything that Heddle wrote with `HeddleIsNotInUse`. A stale `HeddleIsUp` would make
    /// other nodes mistake their conflists for stray ones.
    Withdraw,
    /// Write nothing until the signs are known, so that a restart keeps the taint.
    Keep,
}

/// Whether a piece of evidence was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sign {
    #[default]
    Pending,
    Absent,
    Present,
    Unreadable,
}

impl Sign {
    pub fn of(is_present: bool) -> Self {
        if is_present {
            Self::Present
        } else {
            Self::Absent
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Signs {
    pub network: PodNetwork,
    /// Whether the other network's own plugin is installed.
    pub has_plugin: bool,
    /// Whether the host has just booted, so that a network's own service may not have started yet.
    pub is_booting: bool,
    /// Whether the other file assigns addresses that the LAN may route to this node.
    pub has_routed_addresses: bool,
    /// Whether `previous_devices` is set.
    pub is_migrating: bool,
    /// Another Node that reports `HeddleIsUp`.
    pub heddle_elsewhere: Sign,
    pub survey: Survey,
    /// Whether another program has written this Node's condition.
    pub has_foreign_condition: bool,
    /// CRI-O can select Heddle by name, whichever file sorts first.
    pub has_crio: bool,
}

/// The signs that are costly to read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Survey {
    /// Another DaemonSet for this Node that mounts a CNI directory.
    pub daemon_set: Sign,
    /// Another program's routes or tunnel to the other nodes' pods.
    pub routes: Sign,
}

impl Role {
    pub(super) fn decide(signs: &Signs) -> Self {
        let without_yielding = |condition| Self {
            yields_to: None,
            condition,
        };
        let plugin = match &signs.network {
            PodNetwork::Heddle | PodNetwork::HeddleByName => return Self::default(),
            PodNetwork::Uncertain => return without_yielding(ConditionRule::Recovery),
            PodNetwork::Delegated => return without_yielding(ConditionRule::LiftTaint),
            PodNetwork::Other { plugin, .. } => plugin,
        };
        let is_stray = signs.is_stray();
        let may_taint = !signs.has_crio && !signs.has_foreign_condition;
        let condition = match is_stray {
            None => ConditionRule::Keep,
            Some(true) if may_taint => ConditionRule::Taint,
            Some(_) => ConditionRule::Withdraw,
        };
        let yields = signs.has_plugin && !signs.is_migrating && is_stray != Some(true);
        Self {
            yields_to: yields.then(|| plugin.clone()),
            condition,
        }
    }
}

impl Signs {
    /// The file that sorts first, if only the survey can tell whether it is stray.
    pub fn suspect(&self) -> Option<&PathBuf> {
        let PodNetwork::Other { file, .. } = &self.network else {
            return None;
        };
        (self.heddle_elsewhere == Sign::Present && !self.is_deliberate()).then_some(file)
    }

    /// Whether the other conflist is stray, or `None` while a deciding sign is still pending.
    fn is_stray(&self) -> Option<bool> {
        if self.heddle_elsewhere == Sign::Pending && !self.is_deliberate() {
            return None;
        }
        let survey = [self.survey.daemon_set, self.survey.routes];
        let may_work = survey.contains(&Sign::Present) || survey.contains(&Sign::Unreadable);
        if self.suspect().is_none() || may_work {
            return Some(false);
        }
        let may_start_soon = self.has_plugin && self.is_booting;
        if survey.contains(&Sign::Pending) || may_start_soon {
            return None;
        }
        Some(true)
    }

    /// Whether the operator has set up the other network for this node.
    fn is_deliberate(&self) -> bool {
        self.is_migrating || self.has_routed_addresses
    }
}

#[cfg(test)]
mod tests;
