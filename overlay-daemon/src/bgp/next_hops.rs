//! Selects the next hops of a session: addresses of this node on the link to the peer (RFC 4271,
//! section 5.1.3).

use std::net::{IpAddr, SocketAddr};

use base::IpFamily;
use bgp::Routes;
use ipnetwork::IpNetwork;
use netlink::Address;

use super::announced::Announced;
use super::socket::scope;

/// The link to a peer, from which next hops are chosen.
pub(super) struct PeerLink<'a> {
    /// This node's end of the connection.
    pub local: SocketAddr,
    pub peer: IpAddr,
    /// Whether the peer is in another AS, and so does not resolve next hops through its own routes.
    pub is_external: bool,
    /// Whether IPv4 routes can have an IPv6 next hop (RFC 8950).
    pub has_extended_next_hop: bool,
    /// The addresses of all interfaces of this host.
    pub addresses: &'a [Address],
}

impl PeerLink<'_> {
    /// The announced prefixes with their next hops. A prefix for which there is no next hop is left
    /// out.
    pub fn routes(&self, announced: &Announced) -> Routes {
        let other = self.other_family(&announced.endpoints);
        let route = |prefix: &IpNetwork| {
            let uses_session_address = prefix.is_ipv4() == self.local.is_ipv4()
                || (IpFamily::of(prefix.ip()) == IpFamily::Ipv4 && self.has_extended_next_hop);
            let next_hop = if uses_session_address {
                self.local.ip()
            } else {
                other?
            };
            Some((*prefix, next_hop))
        };
        announced.prefixes.iter().filter_map(route).collect()
    }

    /// The interface address that the connection uses, or `None` if the host no longer has it.
    pub fn own_address(&self) -> Option<&Address> {
        let scope = scope(self.local);
        self.addresses.iter().find(|address| {
            // Only link-local addresses have a scope. Check it, because several interfaces can
            // share one link-local address.
            let is_in_scope = scope == 0 || scope == address.index;
            address.network.ip() == self.local.ip() && is_in_scope
        })
    }

    /// The next hop for prefixes outside the connection's address family. For a peer on the same
    /// subnet, this is the best address on the connection's interface. For a peer behind a router,
    /// it is the node's endpoint, which is also the fallback for an internal peer.
    fn other_family(&self, endpoints: &[IpAddr]) -> Option<IpAddr> {
        let is_other = |ip: &IpAddr| ip.is_ipv4() != self.local.is_ipv4();
        let endpoint = endpoints.iter().copied().find(is_other);
        let own = self.own_address();
        let Some(own) = own.filter(|own| own.network.contains(self.peer)) else {
            return endpoint;
        };
        // `false` sorts first, so the address with the least important drawbacks is the minimum.
        let drawbacks = |address: &&Address| {
            let is_endpoint = Some(address.network.ip()) == endpoint;
            // A /32 or /128 address, such as a keepalived VIP, is not in any of the peer's subnets.
            let is_single = address.network == IpNetwork::from(address.network.ip());
            [
                !is_endpoint,
                is_single,
                address.deprecated,
                address.secondary,
            ]
        };
        let best = self
            .addresses
            .iter()
            .filter(|address| address.index == own.index && is_usable(address))
            .filter(|address| is_other(&address.network.ip()))
            .min_by_key(drawbacks);
        match best {
            Some(address) => Some(address.network.ip()),
            None if self.is_external => None,
            None => endpoint,
        }
    }
}

fn is_usable(address: &Address) -> bool {
    let is_link_local =
        matches!(address.network.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    !(address.tentative || address.duplicate || is_link_local)
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[test]
    fn next_hops_are_addresses_of_the_link_to_the_peer() {
        let addresses = [
            (2, "192.0.2.11/24"),
            (2, "fd00:1::99/64"),
            (2, "fd00:1::11/64"),
            (3, "198.51.100.11/24"),
            (3, "fd00:3::5/128"),
            (3, "fd00:3::11/64"),
            (3, "fe80::11/64"),
            (4, "203.0.113.11/24"),
            (4, "fe80::11/64"),
            (5, "fe80::11/64"),
        ]
        .map(|(index, network)| Address {
            index,
            network: network.parse().unwrap(),
            tentative: false,
            duplicate: false,
            secondary: false,
            deprecated: false,
            permanent: true,
        });
        let announced = Announced {
            prefixes: ["10.32.1.0/24", "fd32::/64"]
                .map(|cidr| cidr.parse().unwrap())
                .into(),
            endpoints: ["192.0.2.11", "fd00:1::11"]
                .map(|ip| ip.parse().unwrap())
                .into(),
            uplink: None,
        };
        for (local, peer, options, expected) in [
            ("192.0.2.11", "192.0.2.1", "", "192.0.2.11 fd00:1::11"),
            (
                "198.51.100.11",
                "198.51.100.1",
                "",
                "198.51.100.11 fd00:3::11",
            ),
            ("[fd00:3::11]", "fd00:3::1", "", "198.51.100.11 fd00:3::11"),
            (
                "[fd00:3::11]",
                "fd00:3::1",
                "extended",
                "fd00:3::11 fd00:3::11",
            ),
            ("203.0.113.11", "203.0.113.1", "", "203.0.113.11"),
            (
                "203.0.113.11",
                "203.0.113.1",
                "internal",
                "203.0.113.11 fd00:1::11",
            ),
            ("203.0.113.11", "10.9.9.9", "", "203.0.113.11 fd00:1::11"),
            ("[fe80::11%4]", "fe80::1", "", "203.0.113.11 fe80::11"),
            ("[fe80::11%5]", "fe80::1", "", "fe80::11"),
            ("[fe80::11%5]", "fe80::1", "extended", "fe80::11 fe80::11"),
        ] {
            let link = PeerLink {
                local: format!("{local}:179").parse().unwrap(),
                peer: peer.parse().unwrap(),
                is_external: options != "internal",
                has_extended_next_hop: options == "extended",
                addresses: &addresses,
            };
            let next_hops = link.routes(&announced).values().join(" ");
            assert_eq!(next_hops, expected, "{local} {options}");
        }
    }
}
