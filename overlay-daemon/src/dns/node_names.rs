//! DNS names for the nodes: `NODE.hosts` resolves to one node, and `hosts` to all nodes.
//!
//! We don't serve bare node names. Containers search our domain first, so a bare name would shadow
//! a LAN host with the same name.

use std::net::IpAddr;

use itertools::Itertools;
use tokio::sync::watch;

use crate::membership::Membership;

pub const LABEL: &str = "hosts";

#[derive(Debug)]
pub struct NodeNames {
    pub own_name: String,
    pub own_endpoints: watch::Receiver<Vec<IpAddr>>,
    pub membership: watch::Receiver<Membership>,
}

impl NodeNames {
    /// Resolves `name`, which is relative to our domain, to underlay addresses. A node that is down
    /// still resolves, so that monitoring tools keep checking it and notice the outage.
    pub fn addresses(&self, name: &str) -> Vec<IpAddr> {
        let wanted = match name.rsplit_once('.') {
            Some((node, LABEL)) => Some(node),
            None if name == LABEL => None,
            _ => return Vec::new(),
        };
        let (endpoints, membership) = (self.own_endpoints.borrow(), self.membership.borrow());
        let peers = membership
            .nodes
            .iter()
            .map(|it| (&it.name, &it.endpoints[..]));
        let down = membership
            .outages
            .iter()
            .map(|(name, it)| (name, it.endpoint.as_slice()));
        let all = [(&self.own_name, &endpoints[..])]
            .into_iter()
            .chain(peers)
            .chain(down);
        all.filter(|(node, _)| wanted.is_none_or(|wanted| node.eq_ignore_ascii_case(wanted)))
            .flat_map(|(_, addresses)| addresses.iter().copied())
            .unique()
            .collect()
    }
}
