//! Writes the compiled rules to the managed table: as a patch if possible, otherwise by replacing
//! the table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use domain_rules::{AnswerStore, GrantChanges};
use ipnetwork::IpNetwork;
use nix::errno::Errno;
use node_api::config::Config;
use policy::{Changes, RuleSet};

use super::link_scope;
use super::table::{self, LocalNetwork, ServiceReset};
use crate::enforcement::compiled;
use crate::enforcement::grants;
use crate::nft::{ManagedTable, Operation};

pub(super) struct TableWriter<T> {
    table: T,
    network: LocalNetwork,
    log_group: u16,
    /// The addresses of non-Kubernetes pods in the table, or `None` if the table was written for a
    /// different `network`.
    others: Option<BTreeSet<IpAddr>>,
    /// The addresses of the local pods that no policy selects.
    unselected: BTreeSet<IpAddr>,
    has_selected_pods: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Nothing,
    Patch,
    Table,
}

impl<T: ManagedTable> TableWriter<T> {
    pub fn new(table: T, config: &Config) -> Self {
        let network = LocalNetwork {
            bridge: config.bridge.clone(),
            pod_cidrs: Vec::new(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            has_stray_pods: false,
            reset: ServiceReset::Rewritten,
            log_group: None,
        };
        Self {
            table,
            network,
            log_group: config.flow_log_group,
            others: None,
            unselected: BTreeSet::new(),
            has_selected_pods: false,
        }
    }

    pub fn pod_cidrs(&self) -> &[IpNetwork] {
        &self.network.pod_cidrs
    }

    pub fn set_pod_cidrs(&mut self, cidrs: Vec<IpNetwork>) {
        if cidrs != self.network.pod_cidrs {
            self.network.pod_cidrs = cidrs;
            self.others = None;
        }
    }

    /// Updates the table to match `rules` and the grants in `answer_store`. `changes` is how
    /// `rules` differs from the previous call. `others` holds the sorted addresses of pods outside
    /// Kubernetes.
    ///
    /// # Errors
    /// Returns the kernel's error. The next call then replaces the table.
    pub fn write<'a>(
        &mut self,
        rules: &RuleSet,
        changes: &Changes,
        answer_store: &mut AnswerStore,
        others: impl Iterator<Item = &'a IpAddr> + Clone,
    ) -> netlink::Result<WriteOutcome> {
        let had_selected_pods = self.has_selected_pods;
        let were_unselected = self.note_selection(rules, others.clone());
        // A patch needs an intact table with the same pod CIDRs and the same pods outside
        // Kubernetes.
        if let Some(written) = &self.others
            && written.iter().eq(others.clone())
            && self.table.is_intact()
        {
            let grants = answer_store.take_changes();
            if changes.is_empty() && grants == GrantChanges::default() {
                return Ok(WriteOutcome::Nothing);
            }
            let is_patched = self.table.try_patch(|transaction| {
                for (operation, known) in [
                    (Operation::Delete, &changes.removed_known),
                    (Operation::Add, &changes.added_known),
                ] {
                    // The addresses of pods outside Kubernetes are in the sets already, and must
                    // stay there.
                    table::change_known(transaction, operation, known.difference(written));
                }
                table::UNSELECTED.update(transaction, &were_unselected, &self.unselected);
                if self.has_selected_pods != had_selected_pods {
                    let operation = if had_selected_pods {
                        Operation::Delete
                    } else {
                        Operation::Add
                    };
                    link_scope::restrict(transaction, operation, &self.network.bridge);
                }
                compiled::update(transaction, changes, rules, compiled::POLICIES);
                grants::change(transaction, &grants);
            });
            if is_patched {
                return Ok(WriteOutcome::Patch);
            }
        }
        let others: BTreeSet<IpAddr> = others.copied().collect();
        let known = &rules.known | &others;
        self.others = Some(others);
        self.replace(&known, rules, &answer_store.take_all())?;
        Ok(WriteOutcome::Table)
    }

    /// Deletes the table, if it exists. The next write recreates it from scratch.
    pub fn delete(&mut self) -> netlink::Result<()> {
        self.others = None;
        self.table.delete()?;
        Ok(())
    }

    /// Updates the state that depends on which pods the policies select. Returns the previous
    /// `unselected`.
    fn note_selection<'a>(
        &mut self,
        rules: &RuleSet,
        others: impl Iterator<Item = &'a IpAddr>,
    ) -> BTreeSet<IpAddr> {
        let mut unselected = rules.known.clone();
        unselected.extend(others);
        self.has_selected_pods = !rules.ingress.is_empty() || !rules.egress.is_empty();
        let mut has_stray_pods = false;
        for pod in rules.ingress.keys().chain(rules.egress.keys()) {
            unselected.remove(pod);
            has_stray_pods |= !self.pod_cidrs().iter().any(|cidr| cidr.contains(*pod));
        }
        if has_stray_pods != self.network.has_stray_pods {
            self.network.has_stray_pods = has_stray_pods;
            self.others = None;
        }
        std::mem::replace(&mut self.unselected, unselected)
    }

    /// Writes the whole table, omitting optional parts that the kernel does not allow.
    fn replace(
        &mut self,
        known: &BTreeSet<IpAddr>,
        rules: &RuleSet,
        grants: &GrantChanges,
    ) -> netlink::Result<()> {
        let mut replace_with = |reset| {
            self.network.reset = reset;
            self.table
                .replace_with_log(self.log_group, |transaction, log_group| {
                    self.network.log_group = log_group;
                    table::fill(transaction, &self.network, known, rules);
                    table::UNSELECTED.update(transaction, &BTreeSet::new(), &self.unselected);
                    if self.has_selected_pods {
                        link_scope::restrict(transaction, Operation::Add, &self.network.bridge);
                    }
                    grants::change(transaction, grants);
                })
        };
        match replace_with(ServiceReset::Rewritten) {
            // Recent kernels refuse rules that rewrite packets in a user namespace.
            Err(error) if error.errno() == Some(Errno::EPERM) => replace_with(ServiceReset::Icmp),
            replaced => replaced,
        }
    }
}
