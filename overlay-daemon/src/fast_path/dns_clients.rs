//! The pods whose DNS answers the policies must see.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::conntrack::Tuple;
use tokio::sync::watch;

/// The addresses of the pods that have a rule with domain names. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct DnsClients(watch::Sender<BTreeSet<IpAddr>>);

impl DnsClients {
    pub fn set(&self, pods: BTreeSet<IpAddr>) {
        self.0.send_replace(pods);
    }

    /// Whether these packets are DNS queries from one of these pods.
    pub(super) fn are_queries(&self, packets: &Tuple) -> bool {
        packets.destination_port == domain_rules::PORT && self.0.borrow().contains(&packets.source)
    }
}
