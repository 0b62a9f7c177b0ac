//! `ipMasq`: packets that a pod sends outside its own subnet get the host's address as their
//! source.
//!
//! The base chain in `inet heddle_cni` looks up the source address in `masq4` or `masq6`. A pod's
//! element jumps to the chain for its network and subnet. That chain masquerades everything except
//! packets to the subnet itself and to multicast, broadcast and link-local destinations.

mod reference;

use base::subnet_of;
use cni::{Call, Result, identity};
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Handle, Hook, IpFamily, Key, Op, Type};

use crate::shared::contents::Contents;
use crate::shared::error::Failures;
use crate::shared::interface::check::check_failed;
use crate::shared::rules::{self, JumpEntry, Map, VerdictMaps};
use crate::shared::shared_table::{NAME, TABLE};
use crate::shared::subnet;
use crate::shared::veth::Creator;

const IPV4: &str = "masq4";
const IPV6: &str = "masq6";

const MAPS: VerdictMaps = VerdictMaps {
    table: TABLE,
    base_chain: "postrouting",
    hook: Hook::LATE_SNAT_POSTROUTING,
    first_rules: &[],
    sets: &[],
    maps: &[
        Map {
            name: IPV4,
            key: Type::Ipv4Address,
            rule: |map| Expr::source_vmap(IpFamily::Ipv4, map),
        },
        Map {
            name: IPV6,
            key: Type::Ipv6Address,
            rule: |map| Expr::source_vmap(IpFamily::Ipv6, map),
        },
    ],
    chain_prefix: "masq-",
    rules_per_chain: Some(3),
};

/// Masquerades packets from `addresses`. Each address must carry its subnet's prefix length.
///
/// # Errors
/// Code 4 if another existing pod has one of the addresses.
pub fn add(nft: &mut Handle, call: &Call, addresses: &[IpNetwork]) -> Result<()> {
    MAPS.add(nft, call, &entries(call, addresses))
}

/// Adds the objects that [`add`] would write to `contents`, for a repair.
pub fn describe(contents: &mut Contents, call: &Call, addresses: &[IpNetwork]) {
    MAPS.describe(contents, call, &entries(call, addresses));
}

fn entries(call: &Call, addresses: &[IpNetwork]) -> Vec<JumpEntry> {
    addresses
        .iter()
        .map(|address| entry(&call.conf.name, *address))
        .collect()
}

/// Removes the attachment's masquerading rules, including any that the reference plugin created,
/// whether or not `ipMasq` is still configured.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    // Without `prevResult` we don't know the keys, so all elements are searched by owner.
    let previous = call.conf.prev_result.as_ref();
    let keys: Option<Vec<_>> =
        previous.map(|result| result.ips.iter().map(|ip| key(ip.address)).collect());
    let mut failures = Failures::default();
    failures.record(MAPS.remove(nft, call, keys.as_deref()));
    failures.record(reference::remove(nft, call));
    failures.into_result()
}

/// Removes the masquerading rules of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    let mut failures = Failures::default();
    failures.record(MAPS.gc(nft, call));
    failures.record(reference::gc(nft, call));
    failures.into_result()
}

/// Checks that packets from all `addresses` are masqueraded. `creator` determines whose rules to
/// look for.
///
/// # Errors
/// Code 999 for the first address that is not.
pub fn check(call: &Call, addresses: &[IpNetwork], creator: Creator) -> Result<()> {
    let mut nft = rules::open()?;
    for address in addresses {
        match creator {
            Creator::Heddle => check_element(&mut nft, call, *address)?,
            Creator::Reference => reference::check(&mut nft, call, address.ip())?,
        }
    }
    Ok(())
}

fn check_element(nft: &mut Handle, call: &Call, address: IpNetwork) -> Result<()> {
    let (map, key) = key(address);
    if MAPS.contains(nft, call, map, &key)? {
        return Ok(());
    }
    Err(check_failed(format!(
        "{} is not masqueraded: missing in `nft list map inet {NAME} {map}`",
        address.ip()
    )))
}

/// The map and key for one of the pod's addresses.
fn key(address: IpNetwork) -> (&'static str, Key) {
    let map = if address.is_ipv4() { IPV4 } else { IPV6 };
    (map, Key::from(address.ip()))
}

/// The element for one of a pod's addresses, along with the chain shared by all pods in the same
/// network and subnet.
fn entry(network: &str, address: IpNetwork) -> JumpEntry {
    let subnet = subnet_of(address);
    let (map, key) = key(address);
    // With `br_netfilter`, packets to these destinations pass the chain on their way to other pods
    // of the bridge.
    let family = IpFamily::of(address.ip());
    let multicast = family.choose(subnet::MULTICAST_V4, subnet::MULTICAST_V6);
    let on_link = family.choose(subnet::BROADCAST_V4, subnet::LINK_LOCAL_V6);
    let digest = identity::digest(&format!("{network}\n{subnet}"), 16);
    JumpEntry {
        map,
        key,
        chain: format!("{}{digest}", MAPS.chain_prefix),
        rules: vec![
            Expr::destination(subnet, Op::Equal).then(Expr::return_from_chain()),
            Expr::destination(multicast, Op::Equal).then(Expr::return_from_chain()),
            Expr::destination(on_link, Op::NotEqual).then(Expr::masquerade()),
        ],
    }
}
