//! Writes the compiled rules to the managed table: as a patch if possible, otherwise by replacing the table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use nix::errno::Errno;
use policy::{Changes, RuleSet};
use tracing::debug;

use super::table::{self, LocalNetwork, Operation, ServiceReset};
use crate::nft::ManagedTable;

pub(super) struct TableWriter<T> {
    table: T,
    network: LocalNetwork,
    /// The addresses of pods outside Kubernetes in the table; `None` if the table was written for another `network`.
    others: Option<BTreeSet<IpAddr>>,
}

/// What a write has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Nothing,
    Patch,
    Table,
}

impl<T: ManagedTable> TableWriter<T> {
    pub fn new(table: T, bridge: String) -> Self {
        let network = LocalNetwork {
            bridge,
            pod_cidrs: Vec::new(),
            reset: ServiceReset::Rewritten,
        };
        Self {
            table,
            network,
            others: None,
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

    /// `changes` is the difference between `rules` and those of the previous call. `others` are the sorted addresses of pods outside
    /// Kubernetes.
    ///
    /// # Errors
    /// The kernel's error. The next call replaces the table.
    pub fn write<'a>(
        &mut self,
        rules: &RuleSet,
        changes: &Changes,
        others: impl Iterator<Item = &'a IpAddr> + Clone,
    ) -> netlink::Result<Written> {
        if let Some(written) = &self.others
            && written.iter().eq(others.clone())
            && self.table.is_intact()
        {
            if changes.is_empty() {
                return Ok(Written::Nothing);
            }
            let patched = self.table.patch(|transaction| {
                for (operation, known) in [
                    (Operation::Delete, &changes.removed_known),
                    (Operation::Add, &changes.added_known),
                ] {
                    table::change_known(transaction, operation, known.difference(written));
                }
                table::update(transaction, changes, rules);
            });
            match patched {
                Ok(()) => return Ok(Written::Patch),
                Err(error) => debug!(%error, "cannot patch the table, so it is replaced"),
            }
        }
        let known = &rules.known | &*self.others.insert(others.copied().collect());
        let mut replace = |reset| {
            self.network.reset = reset;
            self.table
                .replace(|transaction| table::fill(transaction, &self.network, &known, rules))
        };
        match replace(ServiceReset::Rewritten) {
            Err(error) if error.errno() == Some(Errno::EPERM) => replace(ServiceReset::Icmp)?,
            result => result?,
        }
        Ok(Written::Table)
    }
}
