//! This node's segments and the addresses that it holds on them. Published only if egress addresses
//! are enabled.

use std::collections::BTreeSet;
use std::net::IpAddr;

use node_api::config::Config;

use super::interfaces::{self, SegmentInterface};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lans {
    pub(super) interfaces: Vec<SegmentInterface>,
    /// The addresses for which this node answers ARP or NDP.
    pub held: BTreeSet<IpAddr>,
}

impl Lans {
    pub fn link_names(&self) -> BTreeSet<String> {
        let interfaces = self.interfaces.iter();
        interfaces.map(|interface| interface.name.clone()).collect()
    }

    /// The index of the link to an address's segment, or `None` if this node is not on that
    /// segment.
    pub fn link_of(&self, config: &Config, address: IpAddr) -> Option<u32> {
        let position = interfaces::position_for(self.interfaces.iter(), config, address)?;
        Some(self.interfaces[position].index)
    }
}

#[cfg(test)]
impl Lans {
    /// A node with a single link, to the LAN `network`.
    pub fn on_link(index: u32, network: ipnetwork::IpNetwork, held: &[IpAddr]) -> Self {
        let interface = SegmentInterface {
            index,
            name: "eth0".into(),
            mac: netlink::Mac::default(),
            addresses: vec![network.ip()],
            on_link: vec![network],
            routers: BTreeSet::new(),
        };
        Self {
            interfaces: vec![interface],
            held: held.iter().copied().collect(),
        }
    }
}
