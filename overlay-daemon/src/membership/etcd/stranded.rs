//! Detects pods whose addresses are in a CIDR that this node no longer owns.
//!
//! A claim can be lost through the quarantine, `heddle forget` or an etcd restore. If another node
//! claims the CIDR first, this node gets a new one, but its pods keep their old addresses, which
//! the new owner also hands out.
//!
//! In this file, *leases* are `host-local`'s address leases, one per pod address, not etcd leases.

use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use node_api::Severity;
use node_api::config::Config;
use node_api::status::Warning;
use node_api::view::printable_name;
use node_host::leases::leases;
use tokio::task::spawn_blocking;

use super::records::EtcdRecords;
use crate::membership::ABOUT_ETCD;
use crate::system::clocks::boot_time;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Stranded {
    addresses: Vec<IpAddr>,
    /// This node's CIDRs at the last check.
    cidrs: Option<Vec<IpNetwork>>,
    next_check: Option<Duration>,
}

impl Stranded {
    /// Checks the leases whenever this node's CIDRs change, once more to catch pods that were being
    /// added, and then periodically until no pod is stranded.
    pub async fn update(&mut self, cidrs: &[IpNetwork], config: &Config) {
        let has_changed = self.cidrs.as_deref() != Some(cidrs);
        if !has_changed && self.next_check.is_none_or(|next| boot_time() < next) {
            return;
        }
        let network = config.network.clone();
        // After a failure, the next call reads the leases again.
        let leases = match spawn_blocking(move || leases(&network)).await {
            Ok(Ok(leases)) => leases,
            failure => {
                tracing::debug!(?failure, "cannot look for stranded containers");
                return;
            }
        };
        let within =
            |networks: &[IpNetwork], ip| networks.iter().any(|network| network.contains(ip));
        self.addresses = leases
            .into_iter()
            .map(|lease| lease.address)
            .filter(|ip| within(&config.cluster_cidrs, *ip) && !within(cidrs, *ip))
            .collect();
        self.addresses.sort();
        self.cidrs = Some(cidrs.to_vec());
        self.next_check =
            (has_changed || !self.addresses.is_empty()).then(|| boot_time() + CHECK_INTERVAL);
    }

    /// The warning that names the first stranded address, and the new owner of its CIDR.
    pub fn warning(&self, records: &EtcdRecords) -> Option<Warning> {
        let address = *self.addresses.first()?;
        let claim = records
            .claims
            .iter()
            .find(|(cidr, _)| cidr.contains(address));
        let owner = claim.and_then(|(cidr, claim)| Some((cidr, &claim.value.as_ref()?.node)));
        let cidr = match owner {
            Some((cidr, node)) => format!(
                "the subnet {cidr}, which now belongs to {}",
                printable_name(node)
            ),
            None => "a subnet that this node no longer owns".to_owned(),
        };
        Some(Warning::new(
            ABOUT_ETCD,
            Severity::Error,
            format!(
                "containers on this node are not reachable and may have duplicate addresses: {address} is in {cidr}"
            ),
            "delete the containers that `heddle ps` lists, then create them again",
        ))
    }
}
