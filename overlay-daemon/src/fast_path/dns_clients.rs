//! The pods whose DNS answers the policies must see.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::conntrack::Tuple;
use tokio::sync::watch;

/// Clones share the addresses.
#[derive(Clone, Debug, Default)]
pub struct DnsClients(watch::Sender<BTreeSet<IpAddr>>);

impl DnsClients {
    pub fn set(&self, pods: BTreeSet<IpAddr>) {
        self.0.send_replace(pods);
    }

    pub(super) fn send(&self, packets: &Tuple) -> bool {
        packets.destination_port == domain_rules::PORT && self.0.borrow().contains(&packets.source)
    }
}
