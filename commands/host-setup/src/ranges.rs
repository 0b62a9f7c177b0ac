//! Chooses address ranges for a new cluster, avoiding the ranges that this host already uses.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use cli_common::output::{Failure, Result};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, RouteFilter, sysctl};
use node_api::names::PROTOCOL;
use node_api::overlap;
use overlay_daemon::inspect::{self, Vpn};

/// Second octets of the candidate ranges in 10.0.0.0/8. Avoids the defaults of podman (10.88) and
/// Kubernetes (10.96, 10.244).
const PRIVATE_RANGES: [u8; 11] = [32, 48, 64, 112, 128, 144, 160, 176, 192, 208, 224];
const PRIVATE_PREFIX: u8 = 12;
/// Fallbacks for hosts on which no candidate in 10.0.0.0/8 is free: a part of the shared address
/// space (RFC 6598), and the range for benchmarks (RFC 2544).
const OTHER_RANGES: [(Ipv4Addr, u8); 2] = [
    (Ipv4Addr::new(100, 96, 0, 0), 12),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// Second 16-bit groups of the IPv6 candidates, fd00:32::/48 to fd00:ff::/48.
const IPV6_RANGES: RangeInclusive<u16> = 0x32..=0xff;
const IPV6_PREFIX: u8 = 48;
/// A route with a shorter prefix than this counts as a default route, and is ignored. Examples are
/// the `0.0.0.0/1` and `128.0.0.0/1` routes that VPNs add.
const MIN_ROUTE_PREFIX: u8 = 8;

/// Picks a free IPv4 range, and also a free IPv6 range if the host has IPv6. A range is free if it
/// overlaps no route in any table, no VPN's range, and no address that the host uses. Heddle's own
/// routes (protocol `PROTOCOL`) are ignored.
pub fn free_ranges() -> Result<Vec<IpNetwork>> {
    let mut handle = Handle::new()?;
    let routes = handle.routes(RouteFilter::default())?;
    // Avoid a VPN's whole range. Tailscale adds routes only for its peers, but it drops every
    // packet that arrives on another interface with a source address in its range.
    let vpns = Vpn::all(&mut handle)?;
    let foreign = routes
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL));
    let neighbours = inspect::addresses_in_use().into_iter().map(IpNetwork::from);
    let (v4, v6) = first_free(
        &foreign
            .map(|route| route.dst)
            .chain(neighbours)
            .chain(vpns.iter().flat_map(Vpn::ranges))
            .collect_vec(),
    );
    let v4 = v4.ok_or_else(|| {
        Failure::new("this host has routes to all the usual private ranges: choose one for the containers with --cidr")
    })?;
    // A kernel without IPv6 lacks this sysctl.
    let has_ipv6 =
        sysctl::get("net/ipv6/conf/default/disable_ipv6").is_ok_and(|value| value == "0");
    let mut ranges = vec![v4];
    if has_ipv6 && let Some(v6) = v6 {
        ranges.push(v6);
    }
    Ok(ranges)
}

/// Returns the first candidate of each address family that overlaps none of `routes`. Default
/// routes are ignored.
fn first_free(routes: &[IpNetwork]) -> (Option<IpNetwork>, Option<IpNetwork>) {
    let is_free = |range: &IpNetwork| {
        !routes
            .iter()
            .any(|route| route.prefix() >= MIN_ROUTE_PREFIX && overlap(*range, *route))
    };
    let private = PRIVATE_RANGES.map(|byte| (Ipv4Addr::new(10, byte, 0, 0), PRIVATE_PREFIX));
    let free_ipv4 = private
        .into_iter()
        .chain(OTHER_RANGES)
        .map(|(ip, prefix)| base::with_prefix(ip.into(), prefix))
        .find(is_free);
    let free_ipv6 = IPV6_RANGES
        .map(|group| Ipv6Addr::new(0xfd00, group, 0, 0, 0, 0, 0, 0))
        .map(|ip| base::with_prefix(ip.into(), IPV6_PREFIX))
        .find(is_free);
    (free_ipv4, free_ipv6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_avoid_smaller_and_larger_routes_but_not_default_routes() {
        for (routes, expected) in [
            ("0.0.0.0/0 0.0.0.0/1 ::/0", "10.32.0.0/12 fd00:32::/48"),
            ("10.42.0.0/16 fd00:32::1/128", "10.48.0.0/12 fd00:33::/48"),
            ("10.0.0.0/8 fd00::/8", "100.96.0.0/12"),
            ("10.0.0.0/8 100.64.0.0/10 fd00::/8", "198.18.0.0/15"),
        ] {
            let routes = routes
                .split(' ')
                .map(|route| route.parse().unwrap())
                .collect_vec();
            let (v4, v6) = first_free(&routes);
            assert_eq!(v4.iter().chain(&v6).join(" "), expected);
        }
    }
}
