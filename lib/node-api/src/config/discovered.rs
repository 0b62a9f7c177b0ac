//! Cluster CIDRs that the daemon discovered in Kubernetes. Both the daemon and the commands add
//! them to `cluster_cidrs`.

use std::fs;
use std::path::PathBuf;

use cni::files::{self, Limit};
use ipnetwork::IpNetwork;

use super::{Config, MembershipKind};
use crate::same_family;

impl Config {
    /// The file with the discovered ranges, as a JSON list.
    pub fn discovered_cidrs_file(&self) -> PathBuf {
        crate::state_files::CLUSTER_CIDRS.path(&self.state_dir)
    }

    /// The ranges in [`Self::discovered_cidrs_file`]. A damaged file is treated as empty, which is
    /// harmless: the daemon rediscovers the ranges and rewrites it.
    pub fn stored_cidrs(&self) -> Vec<IpNetwork> {
        match files::read_json(&self.discovered_cidrs_file(), Limit::Default) {
            Ok(Some(cidrs)) => cidrs,
            Ok(None) | Err(_) => Vec::new(),
        }
    }

    /// Adds the stored ranges for address families that have no configured range. This runs after
    /// validation, so it must skip ranges with host bits itself.
    pub(super) fn add_discovered_cidrs(&mut self) {
        if self.membership != MembershipKind::Kubernetes {
            return;
        }
        for range in self.stored_cidrs() {
            let has_host_bits = range.ip() != range.network();
            if !has_host_bits && same_family(&self.cluster_cidrs, range).is_none() {
                self.cluster_cidrs.push(range);
                self.discovered_cidrs.push(range);
            }
        }
    }

    /// Makes the next daemon discover the ranges again, if the file can be deleted.
    pub fn forget_discovered_cidrs(&self) {
        if !self.discovered_cidrs.is_empty() {
            // The caller is about to exit with an error that names the range. If the file cannot be
            // deleted, the next start reports the same error.
            let _ = fs::remove_file(self.discovered_cidrs_file());
        }
    }
}
