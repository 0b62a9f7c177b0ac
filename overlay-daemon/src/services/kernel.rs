//! What the Services loop needs from the kernel besides its managed table, and the netlink
//! implementation.

use netlink::conntrack::{self, Addresses, Connection};
use netlink::nft::{self, IpFamily};
use node_api::config::Config;
use node_host::tables::SERVICES_TABLE;
use services::Protocol;

use super::conntrack_limits;
use super::sets::{self, Set};
use crate::nft::Operation;

/// Access to the elements of the table, and to connection tracking.
pub(super) trait ServiceKernel {
    /// The elements of a set or map of the table, with their values.
    fn elements(&mut self, set: &str) -> netlink::Result<Vec<nft::Element>>;

    /// Deletes the affinity map's elements that `is_stale` selects.
    fn delete_affinities(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&nft::Element) -> bool,
    ) -> netlink::Result<()>;

    /// Deletes the UDP conntrack entries that `is_stale` selects, and returns how many there were.
    fn delete_udp_flows(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&Connection) -> bool,
    ) -> netlink::Result<usize>;

    /// Deletes the conntrack entries of unanswered TCP handshakes that `is_stale` selects.
    fn delete_handshakes(&mut self, is_stale: impl Fn(&Addresses) -> bool) -> netlink::Result<()>;

    /// Sets the sizes and timeouts of connection tracking. A failure is logged.
    fn configure_conntrack(&mut self);
}

pub(super) struct NetlinkKernel {
    config: Config,
    conntrack: conntrack::Handle,
    nft: nft::Handle,
}

impl NetlinkKernel {
    pub fn new(config: &Config) -> netlink::Result<Self> {
        Ok(Self {
            config: config.clone(),
            conntrack: conntrack::Handle::new()?,
            nft: nft::Handle::new()?,
        })
    }
}

impl ServiceKernel for NetlinkKernel {
    fn elements(&mut self, set: &str) -> netlink::Result<Vec<nft::Element>> {
        self.nft.elements(SERVICES_TABLE, set)
    }

    fn delete_affinities(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&nft::Element) -> bool,
    ) -> netlink::Result<()> {
        // If an element expires between the read and the commit, the transaction fails and is
        // retried.
        self.nft
            .commit_with_retry(SERVICES_TABLE, |handle, transaction| {
                let elements = handle.elements(SERVICES_TABLE, &Set::Affinity.name(family))?;
                let stale = elements
                    .into_iter()
                    .filter(&is_stale)
                    .map(|element| ((Set::Affinity, family), element));
                sets::change(transaction, Operation::Delete, stale);
                Ok(())
            })
    }

    fn delete_udp_flows(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&Connection) -> bool,
    ) -> netlink::Result<usize> {
        let any_port = None;
        let mut flows = self
            .conntrack
            .connections(family, Protocol::Udp.number(), any_port)?;
        flows.retain(is_stale);
        self.conntrack.delete(&flows)?;
        Ok(flows.len())
    }

    fn delete_handshakes(&mut self, is_stale: impl Fn(&Addresses) -> bool) -> netlink::Result<()> {
        let handshakes = self.conntrack.unanswered(is_stale)?;
        self.conntrack.delete_entries(handshakes)
    }

    fn configure_conntrack(&mut self) {
        conntrack_limits::apply(&self.config);
    }
}
