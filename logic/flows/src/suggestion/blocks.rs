//! Expresses observed addresses as `ipBlock`s: exactly and with the fewest CIDRs, or as all public
//! addresses if there are too many.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use policy::IpBlock;

/// With more public addresses than this in one family, the rule allows all public addresses. So
/// many are most likely Internet clients or a CDN's servers.
pub const MAX_PUBLIC: usize = 32;

/// For each family, the range that contains the public addresses.
const GLOBAL: [(IpAddr, u8); 2] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
    (IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0)), 3),
];
/// The IPv4 ranges that are not public: RFC 1918, RFC 6598, and the link-local addresses, which
/// include the metadata services of clouds.
const PRIVATE: [([u8; 4], u8); 5] = [
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 168, 0, 0], 16),
];

#[derive(Debug)]
pub struct Blocks {
    pub blocks: Vec<IpBlock>,
    /// Whether the blocks cover more than the observed addresses. Widening never adds pod
    /// addresses.
    pub is_widened: bool,
}

impl Blocks {
    /// All addresses outside of the pod network, for each family that the pod network has.
    pub fn outside(pod_cidrs: &[IpNetwork]) -> Self {
        let (ipv4, ipv6): (Vec<&IpNetwork>, Vec<_>) =
            pod_cidrs.iter().partition(|cidr| cidr.is_ipv4());
        let mut blocks = Vec::new();
        for (everything, pods) in [("0.0.0.0/0", ipv4), ("::/0", ipv6)] {
            if !pods.is_empty() {
                blocks.push(IpBlock {
                    cidr: everything.into(),
                    except: Some(pods.iter().map(ToString::to_string).collect()),
                });
            }
        }
        Self {
            blocks,
            is_widened: false,
        }
    }

    /// The blocks for sorted addresses. More than [`MAX_PUBLIC`] public addresses of a family are
    /// replaced by one block for all public ones.
    pub fn new(mut addresses: Vec<IpAddr>, pod_cidrs: &[IpNetwork]) -> Self {
        let excluded = non_public(pod_cidrs);
        let mut wide = Vec::new();
        for global in networks(GLOBAL) {
            let is_public = |address: &IpAddr| {
                global.contains(*address) && !excluded.iter().any(|cidr| cidr.contains(*address))
            };
            if addresses.iter().copied().filter(is_public).count() > MAX_PUBLIC {
                addresses.retain(|address| !is_public(address));
                let except = excluded.iter().filter(|cidr| is_within(**cidr, global));
                let except: Vec<_> = except.map(ToString::to_string).collect();
                wide.push(IpBlock {
                    cidr: global.to_string(),
                    except: (!except.is_empty()).then_some(except),
                });
            }
        }
        let is_widened = !wide.is_empty();
        let exact = merge(&addresses).into_iter().map(|cidr| IpBlock {
            cidr: cidr.to_string(),
            except: None,
        });
        Self {
            blocks: exact.chain(wide).collect(),
            is_widened,
        }
    }
}

/// The private ranges and the pod network.
fn non_public(pod_cidrs: &[IpNetwork]) -> Vec<IpNetwork> {
    let mut ranges: Vec<IpNetwork> = networks(PRIVATE).collect();
    for cidr in pod_cidrs {
        if !ranges.iter().any(|known| is_within(*cidr, *known)) {
            ranges.push(*cidr);
        }
    }
    ranges
}

/// Converts [`GLOBAL`] or [`PRIVATE`].
fn networks<A: Into<IpAddr>>(
    constants: impl IntoIterator<Item = (A, u8)>,
) -> impl Iterator<Item = IpNetwork> {
    constants
        .into_iter()
        .map(|(address, prefix)| base::with_prefix(address.into(), prefix))
}

fn is_within(inner: IpNetwork, outer: IpNetwork) -> bool {
    outer.contains(inner.network()) && outer.prefix() <= inner.prefix()
}

/// The fewest CIDRs that cover exactly these sorted addresses. Each new CIDR is repeatedly merged
/// with its predecessor while the two are halves of a larger CIDR.
fn merge(addresses: &[IpAddr]) -> Vec<IpNetwork> {
    let mut cidrs: Vec<IpNetwork> = Vec::new();
    for address in addresses {
        let mut cidr = IpNetwork::from(*address);
        while let Some(both) = cidrs.last().and_then(|last| join(*last, cidr)) {
            cidrs.pop();
            cidr = both;
        }
        cidrs.push(cidr);
    }
    cidrs
}

/// The CIDR whose two halves are `lower` and `upper`, if there is one.
fn join(lower: IpNetwork, upper: IpNetwork) -> Option<IpNetwork> {
    let both = base::with_prefix(lower.ip(), lower.prefix().checked_sub(1)?);
    (lower.prefix() == upper.prefix() && both.contains(upper.ip())).then_some(both)
}
