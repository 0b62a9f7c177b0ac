//! Writes the table and the rules in the chain FORWARD of iptables.

use std::borrow::Cow;

use netlink::nft::Handle;
use tracing::{info, warn};

use super::{Firewall, forward, read};
use crate::model::names::TABLE;

/// What the reconciler remembers about the kernel's packet filter.
#[derive(Debug, Default)]
pub struct FirewallWriter {
    /// Whether the kernel does not support rules that limit a rate.
    lacks_rate_limits: bool,
    /// Whether the last change of FORWARD has failed.
    has_forward_error: bool,
}

impl FirewallWriter {
    /// Writes the differences, and returns the number of changed tables. Peers are deleted only if `is_complete`.
    ///
    /// # Errors
    /// The kernel's error for our own table.
    pub fn write(
        &mut self,
        nft: &mut Handle,
        desired: &Firewall,
        is_complete: bool,
    ) -> netlink::Result<usize> {
        let mut written = self.write_table(nft, desired, is_complete);
        if !self.lacks_rate_limits && written.as_ref().is_err_and(netlink::Error::is_not_found) {
            self.lacks_rate_limits = true;
            written = self.write_table(nft, desired, is_complete);
            if written.is_ok() {
                warn!("the kernel lacks nft_limit: the rate of new connections is not limited");
            } else {
                // Another feature is missing.
                self.lacks_rate_limits = false;
            }
        }
        Ok(usize::from(written?) + self.write_forward(nft, desired))
    }

    fn write_table(
        &self,
        nft: &mut Handle,
        desired: &Firewall,
        is_complete: bool,
    ) -> netlink::Result<bool> {
        let has_changed = nft.commit_with_retry(TABLE, |nft, transaction| {
            let observed = read(nft)?;
            let mut firewall = Cow::Borrowed(desired);
            if !is_complete {
                firewall.to_mut().accept(observed.peers());
            }
            if self.lacks_rate_limits {
                firewall.to_mut().omit_rate_limits();
            }
            Ok(firewall.diff(&observed, transaction))
        })?;
        if has_changed {
            info!(table = TABLE.name, "nftables table updated");
        }
        Ok(has_changed)
    }

    /// The table belongs to another program, so an error does not affect the node's readiness. `heddle doctor` reports the effect.
    fn write_forward(&mut self, nft: &mut Handle, desired: &Firewall) -> usize {
        let accepted = if desired.has_forward_rules {
            desired.pod_ranges()
        } else {
            &[]
        };
        let written = forward::apply(nft, accepted);
        match &written {
            Ok(0) => {}
            Ok(_) => info!("rules in the iptables chain FORWARD updated"),
            Err(_) if self.has_forward_error => {}
            Err(error) => warn!(%error, "cannot change the iptables chain FORWARD"),
        }
        self.has_forward_error = written.is_err();
        written.unwrap_or_default()
    }
}
