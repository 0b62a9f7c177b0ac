//! The restrictions on this node's plain paths that [`super::trusted_links`] has worked out.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainLinks {
    /// The VPN that each pinned peer address must be reached through.
    pub vpns: BTreeMap<IpAddr, VpnLink>,
    /// Set while no peer has answered at this node's new address.
    pub moved: Option<Move>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VpnLink {
    pub name: String,
    /// The interface index; `None` unless the route to the address uses this link.
    pub index: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// This node's new address.
    pub to: IpAddr,
    /// Whether that address is in a VPN, which may then be another one than before.
    pub is_in_vpn: bool,
}

/// Why no plain packet may go to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    VpnDown { vpn: &'a str, address: IpAddr },
    Moved(IpAddr),
}

impl PlainLinks {
    pub fn obstacle(&self, address: IpAddr) -> Option<Obstacle<'_>> {
        let vpn = self.vpns.get(&address);
        if let Some(VpnLink { name, index: None }) = vpn {
            return Some(Obstacle::VpnDown { vpn: name, address });
        }
        // A working VPN protects its packets in any network around it.
        let moved = self.moved.filter(|moved| vpn.is_none() || moved.is_in_vpn);
        moved.map(|moved| Obstacle::Moved(moved.to))
    }

    /// The interface index of each pinned address whose VPN works.
    pub fn indices(&self) -> BTreeMap<IpAddr, u32> {
        let vpns = self.vpns.iter();
        vpns.filter_map(|(address, vpn)| Some((*address, vpn.index?)))
            .collect()
    }
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::VpnDown { vpn, address } => write!(
                f,
                "it is trusted only through the VPN {vpn}, which has no route to {address}: connect the VPN, or, if a private network leads there now, run `ip route add {address} via ROUTER`"
            ),
            Self::Moved(own) => write!(
                f,
                "this node's address has changed to {own}, and no peer has answered it in a trusted network since: return to the cluster's network, or start a peer's daemon there"
            ),
        }
    }
}
