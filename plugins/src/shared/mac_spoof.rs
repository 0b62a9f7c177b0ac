//! `macspoofchk`: drops frames from a pod that do not have the pod's MAC as their source.
//!
//! The rules are in the nftables table `bridge heddle_cni`. The base chain looks up the bridge port
//! in the map `ports`, which jumps to the chain of this port. That chain accepts frames with the
//! pod's source MAC and drops all others.

pub mod reference;

use cni::{Call, Result, identity};
use netlink::Mac;
use netlink::nft::{Expr, Handle, Hook, Key, Type};

use crate::shared::contents::Contents;
use crate::shared::interface::check::check_failed;
use crate::shared::rules::{self, JumpEntry, Map, VerdictMaps};
use crate::shared::shared_table::{BRIDGE_TABLE, NAME};

const PORTS: &str = "ports";

const MAPS: VerdictMaps = VerdictMaps {
    table: BRIDGE_TABLE,
    base_chain: "prerouting",
    hook: Hook::BRIDGE_PREROUTING,
    first_rules: &[],
    sets: &[],
    maps: &[Map {
        name: PORTS,
        key: Type::InterfaceName,
        rule: Expr::input_interface_vmap,
    }],
    // A port's chain is named after the port, and port names start with this prefix.
    chain_prefix: "veth",
    rules_per_chain: Some(2),
};

/// Drops frames from the attachment's port with a source other than `mac`.
pub fn add(nft: &mut Handle, call: &Call, mac: Mac) -> Result<()> {
    MAPS.add(nft, call, &[entry(call, mac)])
}

/// Adds the objects that [`add`] would write to `contents`, for a repair.
pub fn describe(contents: &mut Contents, call: &Call, mac: Mac) {
    MAPS.describe(contents, call, &[entry(call, mac)]);
}

fn entry(call: &Call, mac: Mac) -> JumpEntry {
    let port = identity::host_link_name(&call.attachment);
    JumpEntry {
        map: PORTS,
        key: Key::interface(&port),
        rules: vec![
            Expr::ether_source(mac).then(Expr::return_from_chain()),
            Expr::drop_packet(),
        ],
        chain: port,
    }
}

/// Deletes the rules of the attachment's port.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let key = Key::interface(&identity::host_link_name(&call.attachment));
    MAPS.remove(nft, call, Some(&[(PORTS, key)]))
}

/// Deletes the rules of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    MAPS.gc(nft, call)
}

/// Checks that the rules of the attachment's port exist.
///
/// # Errors
/// Code 999 if they do not.
pub fn check(call: &Call) -> Result<()> {
    let port = identity::host_link_name(&call.attachment);
    let is_checked = MAPS.contains(&mut rules::open()?, call, PORTS, &Key::interface(&port))?;
    if is_checked {
        return Ok(());
    }
    Err(check_failed(format!(
        "the source MAC of frames from {port} is not checked any more: the port is missing in `nft list map bridge {NAME} {PORTS}`"
    )))
}
