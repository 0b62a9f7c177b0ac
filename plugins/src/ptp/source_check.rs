//! `sourceCheck`: drops packets that a pod sends from an address that isn't its own.
//!
//! This is a reverse path check. The host has a route to each of a pod's addresses, and a packet
//! arriving on the pod's host end is dropped unless the route to its source uses that link. The pod
//! is alone on its link, so forged ARP, neighbour and router advertisements can't affect other
//! pods.

use std::net::Ipv6Addr;

use cni::{Call, Result, identity};
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Handle, Hook, Key, Op, Type};

use crate::shared::contents::Contents;
use crate::shared::interface::check::check_failed;
use crate::shared::rules::{JumpEntry, Map, VerdictMaps};
use crate::shared::shared_table::{NAME, TABLE};

const LINKS: &str = "ptp_links";

const MAPS: VerdictMaps = VerdictMaps {
    table: TABLE,
    base_chain: "ptp_sources",
    hook: Hook::RAW_PREROUTING,
    first_rules: &[],
    sets: &[],
    maps: &[Map {
        name: LINKS,
        key: Type::InterfaceName,
        rule: Expr::input_interface_vmap,
    }],
    chain_prefix: "ptp-",
    rules_per_chain: Some(2),
};

/// Adds the source check for the attachment.
pub fn add(nft: &mut Handle, call: &Call) -> Result<()> {
    MAPS.add(nft, call, &[entry(call)])
}

/// Adds the objects that [`add`] would write to `contents`, for a repair.
pub fn describe(contents: &mut Contents, call: &Call) {
    MAPS.describe(contents, call, &[entry(call)]);
}

fn entry(call: &Call) -> JumpEntry {
    // Duplicate address detection uses `::` as its source (RFC 4862, section 5.4.2).
    let unspecified = IpNetwork::from(std::net::IpAddr::from(Ipv6Addr::UNSPECIFIED));
    JumpEntry {
        map: LINKS,
        key: key(call),
        chain: "ptp-source-check".to_owned(),
        rules: vec![
            Expr::source(unspecified, Op::Equal).then(Expr::return_from_chain()),
            Expr::return_route_missing().then(Expr::drop_packet()),
        ],
    }
}

fn key(call: &Call) -> Key {
    Key::interface(&identity::host_link_name(&call.attachment))
}

/// Removes the attachment's source check.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    MAPS.remove(nft, call, Some(&[(LINKS, key(call))]))
}

/// Removes the source checks of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    MAPS.gc(nft, call)
}

/// Verifies that the source check applies to the attachment.
///
/// # Errors
/// Code 999 if it does not.
pub fn check(nft: &mut Handle, call: &Call) -> Result<()> {
    let is_checked = MAPS.contains(nft, call, LINKS, &key(call))?;
    if is_checked {
        return Ok(());
    }
    Err(check_failed(format!(
        "\"sourceCheck\" does not apply to the pod: its link is missing in `nft list map inet {NAME} {LINKS}`"
    )))
}
