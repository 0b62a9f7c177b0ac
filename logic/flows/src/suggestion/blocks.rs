//! Addresses as `ipBlock`s.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use policy::IpBlock;

/// With more public addresses of one family, a rule allows all of them: they are the Internet's clients, or the servers of a CDN.
pub const MAX_PUBLIC: usize = 32;

/// Contain the public addresses.
const GLOBAL: [(IpAddr, u8); 2] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
    (IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0)), 3),
];
/// RFC 1918, RFC 6598, and the link-local addresses, which include the metadata services of clouds.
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
    /// Whether they contain further addresses. Those of pods are never among them.
    pub is_widened: bool,
}

impl Blocks {
    pub fn outside(pod_cidrs: &[IpNetwork]) -> Self {
        let blocks = [("0.0.0.0/0", true), ("::/0", false)]
            .into_iter()
            .filter_map(|(cidr, is_ipv4)| {
                let except: Vec<_> = pod_cidrs
                    .iter()
                    .filter(|pods| pods.is_ipv4() == is_ipv4)
                    .map(ToString::to_string)
                    .collect();
                (!except.is_empty()).then(|| IpBlock {
                    cidr: cidr.into(),
                    except: Some(except),
                })
            });
        Self {
            blocks: blocks.collect(),
            is_widened: false,
        }
    }

    /// `addresses` are sorted.
    pub fn new(mut addresses: Vec<IpAddr>, pod_cidrs: &[IpNetwork]) -> Self {
        let private = PRIVATE.into_iter();
        let private = private.flat_map(|(address, prefix)| IpNetwork::new(address.into(), prefix));
        let mut excluded: Vec<_> = private.collect();
        for cidr in pod_cidrs {
            if !excluded.iter().any(|known| is_within(*cidr, *known)) {
                excluded.push(*cidr);
            }
        }
        let mut wide = Vec::new();
        for global in GLOBAL
            .into_iter()
            .flat_map(|(address, prefix)| IpNetwork::new(address, prefix))
        {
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

fn is_within(inner: IpNetwork, outer: IpNetwork) -> bool {
    outer.contains(inner.network()) && outer.prefix() <= inner.prefix()
}

/// The fewest CIDRs that contain exactly these addresses.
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

/// The CIDR of which these are the two halves.
fn join(lower: IpNetwork, upper: IpNetwork) -> Option<IpNetwork> {
    let both = IpNetwork::new(lower.ip(), lower.prefix().checked_sub(1)?).ok()?;
    (lower.prefix() == upper.prefix() && both.contains(upper.ip())).then_some(both)
}
